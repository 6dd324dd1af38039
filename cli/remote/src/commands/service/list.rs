//! The lists of `service ls` and `stack services`.

use std::collections::BTreeMap;

use serde::Serialize;
use skep_client::Code;
use skep_proto::wire;

use crate::args::objects::ListArgs;
use crate::commands::client::Client;
use crate::commands::rows::ServiceRow;
use crate::output::{self, Column, Format, ListLayout};

/// A service in a list. [`ServiceRow`] is released and cannot grow.
#[derive(Serialize, Debug)]
struct Row {
    #[serde(flatten)]
    service: ServiceRow,
    /// The name of its worst problem, or a word such as `running`.
    status: String,
}

const ID: Column<Row> = ("ID", |row, width| width.id(&row.service.id));
const NAME: Column<Row> = ("NAME", |row, _| row.service.name.clone());
const MODE: Column<Row> = ("MODE", |row, _| row.service.mode.clone());
const REPLICAS: Column<Row> = ("REPLICAS", |row, _| replicas(&row.service));
const STATUS: Column<Row> = ("STATUS", |row, _| row.status.clone());
const IMAGE: Column<Row> = ("IMAGE", |row, _| row.service.image.clone());
const PORTS: Column<Row> = ("PORTS", |row, _| output::ports::joined(&row.service.ports));

/// Scripts count the columns in a pipe.
const RELEASED_COLUMNS: &[Column<Row>] = &[ID, NAME, MODE, REPLICAS, IMAGE, PORTS];
const TERMINAL_COLUMNS: &[Column<Row>] = &[ID, NAME, MODE, REPLICAS, STATUS, IMAGE, PORTS];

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
        let service = ServiceRow::read(entry)?;
        let status = statuses
            .remove(&service.id)
            .unwrap_or_else(|| "unknown".to_owned());
        rows.push(Row { service, status });
    }
    rows.sort_by(|one, other| one.service.name.cmp(&other.service.name));

    let columns = if is_for_terminal {
        TERMINAL_COLUMNS
    } else {
        RELEASED_COLUMNS
    };
    output::list(
        &rows,
        ListLayout::from(columns),
        |row| &row.service.id,
        args,
    )
}

/// Returns the statuses by service ID. The list is of use without them, as from a manager of an older release or with a stack token.
async fn statuses(client: &Client) -> BTreeMap<String, String> {
    match client.api().cluster_status(true).await {
        Ok(response) if response.has_quorum => return response.service_statuses,
        Err(error) if !matches!(error.code, Code::Unimplemented | Code::PermissionDenied) => {
            output::notice(&format!("Warning: the statuses are not known: {error}"));
        }
        _ => {}
    }
    BTreeMap::new()
}
