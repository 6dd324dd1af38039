//! The lists of `service ls` and `stack services`.

use std::collections::BTreeMap;

use skep_client::Code;
use skep_proto::wire;

use crate::args::objects::ListArgs;
use crate::commands::client::Client;
use crate::commands::rows::ServiceRow;
use crate::output::{self, Column, Format, ListLayout};

const ID: Column<ServiceRow> = ("ID", |row, width| width.id(&row.id));
const NAME: Column<ServiceRow> = ("NAME", |row, _| row.name.clone());
const MODE: Column<ServiceRow> = ("MODE", |row, _| row.mode.clone());
const REPLICAS: Column<ServiceRow> = ("REPLICAS", |row, _| replicas(row));
const STATUS: Column<ServiceRow> = ("STATUS", |row, _| row.status.clone());
const IMAGE: Column<ServiceRow> = ("IMAGE", |row, _| row.image.clone());
const PORTS: Column<ServiceRow> = ("PORTS", |row, _| output::ports::joined(&row.ports));

/// Scripts count the columns in a pipe.
const PIPE_COLUMNS: &[Column<ServiceRow>] = &[ID, NAME, MODE, REPLICAS, IMAGE, PORTS];
const TERMINAL_COLUMNS: &[Column<ServiceRow>] = &[ID, NAME, MODE, REPLICAS, STATUS, IMAGE, PORTS];

fn replicas(row: &ServiceRow) -> String {
    let mut now = format!("{}/{}", row.running, row.desired);
    if row.update == "canary" {
        now.push_str(" (canary)");
    }
    match (row.completed, row.total) {
        (None, _) => now,
        (Some(done), Some(total)) => format!("{now} ({done}/{total} completed)"),
        (Some(done), None) => format!("{now} ({done} completed)"),
    }
}

/// Prints services in the order of their names.
pub(in crate::commands) async fn print(
    client: &Client,
    entries: Vec<wire::ServiceEntry>,
    args: &ListArgs,
) -> anyhow::Result<()> {
    let is_for_terminal = output::is_terminal_table(args);
    let shows_status = !args.quiet && (is_for_terminal || args.format != Format::Table);
    let is_filtered = args
        .filter
        .iter()
        .any(|filter| filter.starts_with("status="));
    let mut statuses = if shows_status || is_filtered {
        statuses(client).await
    } else {
        BTreeMap::new()
    };

    let mut rows = Vec::new();
    for entry in entries {
        let mut row = ServiceRow::read(entry)?;
        row.status = statuses
            .remove(&row.id)
            .unwrap_or_else(|| "unknown".to_owned());
        rows.push(row);
    }
    rows.sort_by(|one, other| one.name.cmp(&other.name));

    let columns = if is_for_terminal {
        TERMINAL_COLUMNS
    } else {
        PIPE_COLUMNS
    };
    output::list(&rows, ListLayout::from(columns), |row| &row.id, args)
}

/// Returns the statuses by service ID. The list is of use without them, as with a stack token.
async fn statuses(client: &Client) -> BTreeMap<String, String> {
    match client.cluster_status(true).await {
        Ok(response) if response.has_quorum => return response.service_statuses,
        Err(error) if error.code != Code::PermissionDenied => {
            output::notice(&format!("Warning: the statuses are not known: {error}"));
        }
        _ => {}
    }
    BTreeMap::new()
}
