//! The lists of tasks that several commands show.

mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use skep_proto::ids::ServiceId;
use skep_proto::wire;

use super::client::Client;
use super::rows::TaskRow;
use crate::args::objects::{ListArgs, NamingArgs};
use crate::output;

fn rows(list: wire::ListTasksAnswer) -> anyhow::Result<Vec<TaskRow>> {
    let images = list.specs.into_iter().filter_map(|listed| {
        let image = listed.spec?.container?.image?;
        Some(((listed.service, listed.template), image.name))
    });
    let images: BTreeMap<_, _> = images.collect();
    let rows = list.tasks.into_iter().map(|entry| {
        let task = entry.task.as_ref();
        let image = task.and_then(|task| images.get(&(task.service.clone(), task.template)));
        let mut row = TaskRow::read(entry)?;
        if let Some(image) = image {
            row.image.clone_from(image);
        }
        Ok(row)
    });
    rows.collect()
}

/// How a list refers to the service and the node of a task.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Naming {
    Names,
    Ids,
}

impl From<NamingArgs> for Naming {
    fn from(args: NamingArgs) -> Self {
        if args.no_resolve {
            Self::Ids
        } else {
            Self::Names
        }
    }
}

/// Prints the tasks that match `filter`, with each slot's newest task first. Filters match names with either naming.
pub(super) async fn list(
    client: &Client,
    filter: wire::ListTasksRequest,
    args: &ListArgs,
    naming: Naming,
) -> anyhow::Result<ExitCode> {
    let listed = client.list_tasks(filter).await?;
    let tasks = listed.tasks.iter().filter_map(|entry| entry.task.as_ref());
    let services = tasks.map(|task| wire::id(&task.service, "service"));
    let services: Vec<ServiceId> = services.collect::<Result<_, _>>()?;
    let (mut rows, mut args) = (rows(listed)?, args.clone());
    if naming == Naming::Ids {
        let passed = output::filter::pass(&rows, &std::mem::take(&mut args.filter))?;
        let passed = BTreeSet::from_iter(passed.into_iter().map(|row| row.id.clone()));
        for (row, service) in rows.iter_mut().zip(services) {
            row.name = format!("{service}.{}", row.slot);
            row.node.clone_from(&row.node_id);
        }
        rows.retain(|row| passed.contains(&row.id));
    }
    rows.sort_by_cached_key(|row| {
        let number: u32 = row.slot.parse().unwrap_or(u32::MAX);
        let newest_first = std::cmp::Reverse(row.since.clone());
        (row.service.clone(), number, row.slot.clone(), newest_first)
    });
    table::print(rows, &args)?;
    Ok(ExitCode::SUCCESS)
}
