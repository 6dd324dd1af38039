//! `skep task why`.

use std::process::ExitCode;

use anyhow::Context;
use serde::Serialize;
use skep_client::rpc;
use skep_proto::wire;

use super::args::WhyArgs;
use crate::commands::client::Client;
use crate::commands::rows::TaskRow;
use crate::output::{self, Column, Format, Width};

/// The explanation of why a task is not running, for JSON output.
#[derive(Serialize, Debug)]
struct WhyOutput {
    /// The task.
    #[serde(flatten)]
    task: TaskRow,
    /// The reason, in one sentence.
    reason: String,
    /// For a pending task: every node, with the reasons why it rejects the task.
    nodes: Vec<RefusalRow>,
    /// The changes that together would let it be scheduled.
    changes: Vec<String>,
}

/// A node and the reasons why it rejects the task.
#[derive(Serialize, Debug)]
struct RefusalRow {
    node: String,
    refused_by: Vec<String>,
}

const COLUMNS: &[Column<RefusalRow>] = &[
    ("NODE", |row, _| row.node.clone()),
    ("REFUSED BY", |row, _| {
        if row.refused_by.is_empty() {
            "nothing".to_owned()
        } else {
            row.refused_by.join("; ")
        }
    }),
];

/// Explains why a task is not running.
pub(super) async fn run(client: &Client, args: WhyArgs) -> anyhow::Result<ExitCode> {
    let message = wire::GetRequest {
        reference: args.task,
        read: None,
    };
    let response = client.call(rpc::WHY_TASK, &message).await?;
    let nodes = response.nodes.into_iter().map(|node| RefusalRow {
        node: node.name,
        refused_by: node.refused_by,
    });
    let detail = WhyOutput {
        task: TaskRow::read(response.task.context("the response has no task")?)?,
        reason: response.reason,
        nodes: nodes.collect(),
        changes: response.changes,
    };
    if args.format == Format::Table {
        show(&detail)?;
    } else {
        output::objects(&[detail], args.format)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn show(detail: &WhyOutput) -> anyhow::Result<()> {
    let (task, reason) = (&detail.task, &detail.reason);
    let state = format!("is {}", task.state);
    output::line(&match reason.strip_prefix(&format!("it {state}")) {
        Some(rest) => format!("{} {state}{rest}", task.name),
        None => format!("{} {state}: {reason}", task.name),
    })?;
    if !detail.nodes.is_empty() {
        output::line("")?;
        output::line(&output::table(&detail.nodes, COLUMNS, Width::Whole))?;
    }
    if !detail.changes.is_empty() {
        output::line("\nThe smallest change that would place it:")?;
    }
    for change in &detail.changes {
        output::line(&format!("  {change}"))?;
    }
    Ok(())
}
