//! `skep audit`.

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::Args;
use jiff::Timestamp;
use prost::Message;
use serde::Serialize;
use skep_client::rpc;
use skep_proto::wire;

use super::client::Client;
use crate::args::objects::ListArgs;
use crate::args::read;
use crate::output::{self, Column, Format, Width, escape};

const DEFAULT_TAIL: u64 = 100;

#[derive(Args, Debug)]
pub(crate) struct AuditArgs {
    /// Show entries since a timestamp, or a relative time such as 24h.
    #[arg(long, value_name = "TIME", value_parser = read::moment)]
    since: Option<u64>,
    /// Show entries before this time.
    #[arg(long, value_name = "TIME", value_parser = read::moment)]
    until: Option<u64>,
    /// Number of entries to show from the end, or all [default: 100, and all with --since].
    #[arg(long, short = 'n', value_name = "ENTRIES", value_parser = read::tail)]
    tail: Option<read::Tail>,
    /// Only callers whose name contains this, such as anna or token:ci.
    #[arg(long, value_name = "TEXT")]
    by: Option<String>,
    /// Only objects whose name contains this.
    #[arg(long, value_name = "TEXT")]
    object: Option<String>,
    /// Only calls that lacked the permission or a valid token.
    #[arg(long)]
    refused: bool,
    /// `table`, `json`, `array`, or a template such as `{{.By}} {{.Action}}`.
    #[arg(long, default_value = "table")]
    format: Format,
}

#[derive(Serialize)]
struct AuditRow {
    time: String,
    node: String,
    by: String,
    action: String,
    result: String,
    object: String,
}

impl From<wire::AuditEntry> for AuditRow {
    fn from(entry: wire::AuditEntry) -> Self {
        Self {
            time: format!(
                "{:.0}",
                Timestamp::from_nanosecond(entry.at_ns.into()).unwrap_or_default()
            ),
            node: entry.node,
            by: entry.by,
            action: entry.action,
            result: entry.result,
            object: entry.object,
        }
    }
}

const COLUMNS: &[Column<AuditRow>] = &[
    ("TIME", |row, _| row.time.clone()),
    ("NODE", |row, _| row.node.clone()),
    ("BY", |row, _| row.by.clone()),
    ("ACTION", |row, _| row.action.clone()),
    ("RESULT", |row, _| row.result.clone()),
    ("OBJECT", |row, _| row.object.clone()),
];

/// The entries arrive newest first and are printed oldest first. Until then they stay encoded, which takes a tenth of the
/// memory of a table.
#[derive(Default)]
struct Pages(Vec<Vec<u8>>);

impl Pages {
    fn push(&mut self, page: &wire::AuditPage) {
        self.0.push(page.encode_to_vec());
    }

    /// Returns the rows of each page, oldest first.
    fn rows(&self) -> impl Iterator<Item = anyhow::Result<Vec<AuditRow>>> {
        self.0.iter().rev().map(|bytes| {
            let entries = wire::AuditPage::decode(&bytes[..])?.entries;
            Ok(entries.into_iter().rev().map(AuditRow::from).collect())
        })
    }

    fn print(&self, format: Format) -> anyhow::Result<()> {
        let list = ListArgs {
            format,
            filter: Vec::new(),
            quiet: false,
            no_trunc: true,
        };
        let print = |rows: &[AuditRow]| output::list(rows, COLUMNS, |row| &row.time, &list);
        match list.format {
            Format::Table if self.0.len() > 1 => self.print_table(),
            Format::Json | Format::Template(_) => self.rows().try_for_each(|rows| print(&rows?)),
            _ => {
                let pages = self.rows().collect::<anyhow::Result<Vec<_>>>()?;
                print(&Vec::from_iter(pages.into_iter().flatten()))
            }
        }
    }

    /// Measures the columns first, so that no more than one page is formatted at a time.
    fn print_table(&self) -> anyhow::Result<()> {
        let cells = |row: &AuditRow| {
            let cells = COLUMNS.iter().map(|(_, cell)| cell(row, Width::Whole));
            Vec::from_iter(cells.map(|cell| escape::inline(&cell).into_owned()))
        };
        let headings = Vec::from_iter(COLUMNS.iter().map(|(heading, _)| (*heading).to_owned()));
        let mut widths = Vec::from_iter(headings.iter().map(String::len));
        for rows in self.rows() {
            for row in rows? {
                for (width, cell) in widths.iter_mut().zip(cells(&row)) {
                    *width = cell.chars().count().max(*width);
                }
            }
        }

        let line = |cells: Vec<String>| {
            let padded = cells.iter().zip(&widths);
            let mut text =
                String::from_iter(padded.map(|(cell, width)| format!("{cell:width$}   ")));
            text.truncate(text.trim_end().len());
            text
        };
        output::line(&line(headings))?;
        for rows in self.rows() {
            let lines = Vec::from_iter(rows?.iter().map(cells).map(line));
            if !lines.is_empty() {
                output::line(&lines.join("\n"))?;
            }
        }
        Ok(())
    }
}

pub(super) async fn run(client: &Client, args: AuditArgs) -> anyhow::Result<ExitCode> {
    let default = args.since.is_none().then_some(DEFAULT_TAIL);
    let is_default = args.tail.is_none();
    let mut left = args.tail.map_or(default, |tail| tail.0).unwrap_or(u64::MAX);
    let mut query = wire::AuditQuery {
        since_ns: args.since.unwrap_or(0),
        before_ns: args.until,
        by: args.by.unwrap_or_default(),
        object: args.object.unwrap_or_default(),
        only_refused: args.refused,
        ..Default::default()
    };

    let mut pages = Pages::default();
    let mut silent = BTreeMap::new();
    while left > 0 {
        query.limit = u32::try_from(left)
            .unwrap_or(u32::MAX)
            .min(wire::AuditQuery::MAX_LIMIT);
        let mut page = client.call(rpc::LIST_AUDIT_ENTRIES, &query).await?;
        let count = page.entries.len() as u64;
        query.before_ns = page.entries.last().map(|entry| entry.at_ns);
        silent.extend(page.silent.drain(..).map(|node| (node.name.clone(), node)));
        pages.push(&page);
        left = left.saturating_sub(count);
        if count < query.limit.into() {
            break;
        }
    }

    pages.print(args.format)?;
    if is_default && left == 0 {
        output::notice("For earlier entries, use --since or --tail.");
    }
    for node in silent.values() {
        let role = if node.is_manager { "manager" } else { "worker" };
        output::notice(&format!(
            "Warning: the entries of {role} {} are missing: {}",
            node.name, node.reason
        ));
    }
    Ok(ExitCode::from(u8::from(
        silent.values().any(|node| node.is_manager),
    )))
}
