//! `skep service stats`.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use skep_client::rpc;
use skep_proto::wire;

use crate::args::objects::ListArgs;
use crate::commands::client::Client;
use crate::output::size::binary;
use crate::output::{self, Column};

const INTERVAL: Duration = Duration::from_secs(2);

#[derive(Args, Debug)]
pub(crate) struct StatsArgs {
    /// Services, slots or tasks [default: all services].
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Print one sample, also on a terminal.
    #[arg(long)]
    no_stream: bool,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Serialize)]
struct StatsRow {
    id: String,
    name: String,
    service: String,
    node: String,
    cpus: f64,
    cpu_limit: Option<f64>,
    memory: u64,
    memory_limit: Option<u64>,
    processes: u64,
}

impl From<wire::TaskStats> for StatsRow {
    fn from(task: wire::TaskStats) -> Self {
        Self {
            id: task.id,
            name: task.name,
            service: task.service,
            node: task.node,
            cpus: task.cpu_percent / 100.0,
            cpu_limit: task.nano_cpus_limit.map(|nanos| nanos as f64 / 1e9),
            memory: task.memory,
            memory_limit: task.memory_limit,
            processes: task.pids,
        }
    }
}

const COLUMNS: &[Column<StatsRow>] = &[
    ("ID", |row, width| width.id(&row.id)),
    ("NAME", |row, _| row.name.clone()),
    ("NODE", |row, _| row.node.clone()),
    ("CPU", |row, _| match row.cpu_limit {
        Some(limit) => format!(
            "{:.2} / {limit} ({:.0}%)",
            row.cpus,
            row.cpus / limit * 100.0
        ),
        None => format!("{:.2}", row.cpus),
    }),
    ("MEMORY", |row, _| match row.memory_limit {
        Some(limit) => format!(
            "{} / {} ({}%)",
            binary(row.memory),
            binary(limit),
            row.memory.saturating_mul(100) / limit.max(1)
        ),
        None => binary(row.memory),
    }),
    ("PIDS", |row, _| row.processes.to_string()),
];

pub(super) async fn run(client: &Client, args: StatsArgs) -> anyhow::Result<ExitCode> {
    let request = wire::GetTaskStatsRequest {
        references: args.services,
    };
    let redraws = output::is_terminal_table(&args.list) && !args.no_stream && !args.list.quiet;
    loop {
        let response = client.call(rpc::GET_TASK_STATS, &request).await?;
        let rows = Vec::from_iter(response.tasks.into_iter().map(StatsRow::from));
        if redraws {
            output::clear()?;
        }
        output::list(&rows, COLUMNS, |row| &row.id, &args.list)?;
        for node in &response.silent_nodes {
            output::notice(&format!(
                "Warning: the tasks on node {node} are missing: it does not answer"
            ));
        }

        if !redraws {
            return Ok(ExitCode::from(u8::from(!response.silent_nodes.is_empty())));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
