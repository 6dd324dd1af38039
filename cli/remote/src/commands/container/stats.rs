//! `skep container stats`: streams the resource usage of containers.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::process::ExitCode;

use serde::Serialize;
use skep_client::rpc;
use skep_proto::wire;

use super::args::StatsArgs;
use crate::args::objects::ListArgs;
use crate::commands::client::{Client, next_response};
use crate::output::size::{binary, decimal};
use crate::output::{self, Column, Format, ListLayout};

/// The resource usage of a container.
#[derive(Serialize, Debug, Default)]
struct StatsRow {
    id: String,
    name: String,
    /// Percent of one CPU.
    cpu_percent: f64,
    /// Bytes.
    memory: u64,
    /// Bytes: the container's limit, or the machine's memory.
    memory_limit: u64,
    net_received: u64,
    net_sent: u64,
    block_read: u64,
    block_written: u64,
    processes: u64,
}

impl StatsRow {
    fn read(it: wire::ContainerStats) -> Self {
        Self {
            id: it.id,
            name: it.name,
            cpu_percent: it.cpu_percent,
            memory: it.memory,
            memory_limit: it.memory_limit,
            net_received: it.net_received,
            net_sent: it.net_sent,
            block_read: it.block_read,
            block_written: it.block_written,
            processes: it.pids,
        }
    }

    fn cpu(&self) -> String {
        format!("{:.2}%", self.cpu_percent)
    }

    fn memory(&self) -> String {
        format!("{} / {}", binary(self.memory), binary(self.memory_limit))
    }

    #[expect(clippy::cast_precision_loss, reason = "two digits are shown")]
    fn memory_share(&self) -> String {
        let share = self.memory as f64 / self.memory_limit.max(1) as f64 * 100.0;
        format!("{share:.2}%")
    }

    fn net(&self) -> String {
        format!(
            "{} / {}",
            decimal(self.net_received),
            decimal(self.net_sent)
        )
    }

    fn block(&self) -> String {
        format!(
            "{} / {}",
            decimal(self.block_read),
            decimal(self.block_written)
        )
    }
}

const COLUMNS: &[Column<StatsRow>] = &[
    ("CONTAINER ID", |row, width| width.id(&row.id)),
    ("NAME", |row, _| row.name.clone()),
    ("CPU %", |row, _| row.cpu()),
    ("MEM USAGE / LIMIT", |row, _| row.memory()),
    ("MEM %", |row, _| row.memory_share()),
    ("NET I/O", |row, _| row.net()),
    ("BLOCK I/O", |row, _| row.block()),
    ("PIDS", |row, _| row.processes.to_string()),
];

const FIELDS: &[Column<StatsRow>] = &[
    ("CONTAINER", |row, width| width.id(&row.id)),
    ("ID", |row, width| width.id(&row.id)),
    ("CPU PERC", |row, _| row.cpu()),
    ("MEM USAGE", |row, _| row.memory()),
    ("MEM PERC", |row, _| row.memory_share()),
    ("NET IO", |row, _| row.net()),
    ("BLOCK IO", |row, _| row.block()),
];

/// Adds a row of zeros for each container that has none.
async fn add_stopped(client: &Client, rows: &mut Vec<StatsRow>) -> anyhow::Result<()> {
    let mut stopped = client.query(rpc::LIST_CONTAINERS).await?.containers;
    let running = BTreeSet::from_iter(rows.iter().map(|row| &row.id));
    stopped.retain(|it| !running.contains(&it.id));
    rows.extend(stopped.into_iter().map(|it| StatsRow {
        id: it.id,
        name: it.name,
        ..StatsRow::default()
    }));
    Ok(())
}

/// Prints the resource usage of containers until they exit, or once. Unless some are named, `--all` adds the stopped ones.
pub(crate) async fn run(client: &Client, args: StatsArgs) -> anyhow::Result<ExitCode> {
    let all = args.all && args.containers.is_empty();
    let request = wire::ContainerStatsRequest {
        references: args.containers,
        once: args.no_stream,
    };
    let mut answers = client.stream(rpc::STATS, &request).await?;
    let form = ListArgs {
        format: args.format,
        filter: Vec::new(),
        quiet: false,
        no_trunc: args.no_trunc,
    };
    // On a terminal, redraw the table in place.
    let for_programs = matches!(form.format, Format::Json | Format::Array);
    let stays = io::stdout().is_terminal() && !args.no_stream && !for_programs;
    while let Some(response) = next_response(&mut answers).await? {
        let rows = response.containers.into_iter().map(StatsRow::read);
        let mut rows: Vec<StatsRow> = rows.collect();
        if all {
            add_stopped(client, &mut rows).await?;
        }
        if stays {
            output::clear()?;
        }
        let layout = ListLayout {
            columns: COLUMNS,
            fields: FIELDS,
        };
        output::list(&rows, layout, |row| &row.id, &form)?;
    }
    Ok(ExitCode::SUCCESS)
}
