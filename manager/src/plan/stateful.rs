//! Keeps tasks with a local volume with their data: they wait longer for their node, and return to it. Pure.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::expand::{self, TemplateContext};
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Slot, Task, TaskState};

use super::{Liveness, SessionState, filter};
use crate::state::{FAILURES_KEPT, State};

/// How long the node of a task may be silent before the task is replaced; `None` for as soon as the node is down.
pub(super) fn lost_after(state: &State, task: &Task) -> Option<Duration> {
    let own = state.service(task.service)?.spec.lost_after;
    own.or_else(|| {
        let stateful = state.template(task.service, task.template)?.is_stateful();
        state
            .cluster()?
            .spec
            .stateful_lost_after
            .filter(|_| stateful)
    })
}

/// Whether a node may have a local volume of this spec.
pub(super) fn may_have_data(spec: &TaskSpec, node: &Node) -> bool {
    let mut names = spec.container.local_volumes().map(|(name, _)| name);
    let volumes = &node.description.volumes;
    names.any(|name| volumes.iter().any(|it| it == name || name.contains("{{")))
}

/// Where a pending task goes for the sake of its volume.
pub(super) enum Home<'a> {
    /// To this node.
    Node(&'a Node),
    /// Nowhere yet: the node with the volume is coming up or has a disk fault, or its predecessor is still stopping there.
    Busy(filter::Unfit),
    /// To any node.
    Anywhere,
}

pub(super) fn home<'a>(
    (state, seen): (&'a State, &Liveness),
    service: &Service,
    spec: &TaskSpec,
    task: &Task,
) -> Home<'a> {
    let Some(node) = holder(state, service, spec, task) else {
        return Home::Anywhere;
    };
    let Some(unfit) =
        filter::unfit(state, service, spec, node).or_else(|| filter::former(state, task, node.id))
    else {
        return Home::Node(node);
    };
    // The disk recovers, or the node is soon marked down.
    if unfit == filter::Unfit::DiskFault {
        return Home::Busy(unfit);
    }
    // A rebooted node may report its failed task before it counts as up.
    let session = seen.nodes.get(&node.id).map(|it| it.session);
    if unfit == filter::Unfit::NotUp && session == Some(SessionState::Opening) {
        return Home::Busy(unfit);
    }
    let stops = |it: &Arc<Task>| {
        it.node == Some(node.id) && it.desired > TaskState::Running && !it.status.state.ended()
    };
    let passes = unfit == filter::Unfit::Former
        || Some(unfit) == filter::occupied(state, service, spec, node);
    match passes && state.tasks_in(task.service, task.slot).any(stops) {
        true => Home::Busy(filter::Unfit::Former),
        false => Home::Anywhere,
    }
}

/// Returns the node with the data of a task's slot.
fn holder<'a>(
    state: &'a State,
    service: &Service,
    spec: &TaskSpec,
    task: &Task,
) -> Option<&'a Node> {
    let ((written, _), Slot::Replica(number)) = (spec.container.local_volumes().next()?, task.slot)
    else {
        return None;
    };
    let templated = written.contains("{{");
    let name = match templated {
        true => {
            let context = TemplateContext::sample_in(&service.spec, number);
            let container = context.container(&spec.container).ok()?;
            container.local_volumes().next()?.0.to_owned()
        }
        false => written.to_owned(),
    };
    let has = |node: &Node| node.description.volumes.binary_search(&name).is_ok();
    let history = || {
        state
            .tasks_in(task.service, task.slot)
            .filter(|it| it.node.is_some())
    };
    let ran = history()
        .filter(|it| state.times(it.id).running.is_some() || it.status.exit_code.is_some());
    let last = ran
        .max_by_key(|it| (it.created, it.id))
        .and_then(|it| state.node(it.node?));
    // Replicas that share a name each have their own volume, so only the history tells which is the slot's.
    let own_name = service.spec.mode.replicas() == Some(1) || expand::may_name_slot(written);
    let node = match last.filter(|node| templated || has(node)) {
        Some(node) => node,
        None if own_name => {
            let holders = state.nodes().filter(|node| has(node));
            holders.min_by_key(|node| filter::unfit(state, service, spec, node).is_some())?
        }
        None => return None,
    };
    // A program that crashes stays with its data, but a node that cannot start it at all is given up.
    let newest = history().max_by_key(|it| (it.created, it.id));
    let rejected = newest.is_some_and(|it| it.status.state == TaskState::Rejected);
    let broken = rejected && state.failures(service.id, node.id).len() >= FAILURES_KEPT;
    (!broken).then_some(&**node)
}
