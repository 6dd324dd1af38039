//! Lists tasks, in pages that hold each spec once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::Message;
use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::limits::{REQUEST, TASK_LIST, TASK_PAGE, task_size};
use skep_proto::task::{Task, TaskState};
use skep_proto::wire::{self, WireId};
use tonic::Status;

use super::show;
use crate::access::Access;
use crate::plan::stop::{Conditions, Guard};
use crate::rpc::{errors, limits, resolve};
use crate::state::State;

/// A page ends at this size. With its last task and spec it still fits the default message limit of gRPC clients.
pub(super) const PAGE_BYTES: usize = REQUEST.max / 2;

/// The tasks that `request` selects: one page, or all of them for a client that asks for no pages.
pub(super) fn list(
    state: &State,
    request: &wire::ListTasksRequest,
    conditions: Conditions<'_>,
) -> Result<wire::ListTasksAnswer, Status> {
    let guard = Guard::new(state, conditions);
    let tasks = selected(state, request)?;
    match usize::try_from(request.page_size).unwrap_or(usize::MAX) {
        0 => whole(state, guard, &tasks),
        size => Ok(page(state, guard, &tasks, size.min(TASK_PAGE.max))),
    }
}

/// Ascending by ID, starting after the page token.
fn selected<'a>(
    state: &'a State,
    request: &wire::ListTasksRequest,
) -> Result<Vec<&'a Arc<Task>>, Status> {
    limits::filters("services", &request.services)?;
    limits::filters("nodes", &request.nodes)?;
    let (mut services, mut nodes) = (BTreeSet::new(), BTreeSet::new());
    let access = Access::current(state)?;
    for reference in &request.services {
        services.insert(access.service(reference)?.id);
    }
    for reference in &request.nodes {
        nodes.insert(resolve::node(state, reference)?.id);
    }
    let token = Some(&request.page_token).filter(|it| !it.is_empty());
    let after = token.map(|it| wire::id::<TaskId>(it, "page_token"));
    let after = after.transpose().map_err(|it| errors::malformed(&it))?;
    let mut tasks: Vec<&Arc<Task>> = if !services.is_empty() {
        services.iter().flat_map(|id| state.tasks_of(*id)).collect()
    } else if !nodes.is_empty() {
        nodes.iter().flat_map(|id| state.tasks_on(*id)).collect()
    } else {
        state.tasks_unordered().collect()
    };
    tasks.retain(|it| {
        Some(it.id) > after
            && access.sees_task(it)
            && (nodes.is_empty() || it.node.is_some_and(|node| nodes.contains(&node)))
            && !(request.only_live && (it.status.state.ended() || it.desired > TaskState::Running))
    });
    tasks.sort_unstable_by_key(|it| it.id);
    Ok(tasks)
}

fn page(
    state: &State,
    mut guard: Guard<'_>,
    tasks: &[&Arc<Task>],
    size: usize,
) -> wire::ListTasksAnswer {
    let mut page = wire::ListTasksAnswer::default();
    let (mut bytes, mut listed) = (0, BTreeSet::new());
    let mut last = None;
    for task in tasks {
        if page.tasks.len() >= size || bytes >= PAGE_BYTES {
            page.next_page_token = last.map(TaskId::to_bytes).unwrap_or_default();
            break;
        }
        if listed.insert((task.service, task.template))
            && let Some(spec) = state.template(task.service, task.template)
        {
            let spec = wire::ListedTaskSpec {
                service: task.service.to_bytes(),
                template: task.template,
                spec: Some(wire::TaskSpec::from(&**spec)),
            };
            bytes += spec.encoded_len();
            page.specs.push(spec);
        }
        let entry = show::watched(state, &mut guard, task);
        bytes += entry.encoded_len();
        page.tasks.push(entry);
        last = Some(task.id);
    }
    page
}

/// Every task with its own copy of the spec. The size is checked before the copies are made.
fn whole(
    state: &State,
    mut guard: Guard<'_>,
    tasks: &[&Arc<Task>],
) -> Result<wire::ListTasksAnswer, Status> {
    let mut sizes: BTreeMap<(ServiceId, u64), usize> = BTreeMap::new();
    let each = tasks.iter().map(|task| {
        let spec = || state.template(task.service, task.template);
        let size = sizes.entry((task.service, task.template));
        *size.or_insert_with(|| spec().map_or(0, |spec| task_size(spec)))
    });
    TASK_LIST.check("tasks", each.sum()).map_err(|error| {
        Status::resource_exhausted(format!("{error}; upgrade the client, or set page_size"))
    })?;
    Ok(wire::ListTasksAnswer {
        tasks: tasks
            .iter()
            .map(|it| show::task(state, &mut guard, it))
            .collect(),
        ..Default::default()
    })
}
