//! Sends the tasks that read another service's data to the node on which it is written. Pure.

use skep_proto::backup::is_bind;
use skep_proto::node::Node;
use skep_proto::option::{ON_VOLUME_LOSS, VolumeLoss};
use skep_proto::service::Service;
use skep_proto::task::{Slot, Task};

use super::Conflict;
use crate::plan::draft::Draft;
use crate::plan::volume_home::described;
use crate::plan::volume_home::followers::{followed, writers_of};
use crate::plan::volume_wait::{Placement, Wait};
use crate::plan::{filter, stop, task_edits};
use crate::state::State;

/// Places a pending task that has no data of its own. Returns `None` if it follows no writer.
pub(super) fn place(state: &State, task: &Task) -> Option<Placement> {
    let service = state.service(task.service)?;
    let spec = state.template(task.service, task.template)?;
    let (name, writers) = followed(state, service)?;

    let unfit = |node: &Node| {
        filter::unfit_with_data(state, service, spec, node)
            .or_else(|| filter::unfit_for_task(state, task, node))
    };
    let nodes = || writers.iter().filter_map(|id| state.node(*id));
    let fit = nodes().filter(|node| unfit(node).is_none());
    if let Some(node) = fit.min_by_key(|node| state.spread_of(service.id, node.id)) {
        return Some(Placement::Node(node.id));
    }

    let data = described(name);
    let reason = match nodes().find_map(|node| Some((node, unfit(node)?))) {
        Some((node, unfit)) => format!(
            "waiting for {}, where {data} is written: {}",
            node.description.hostname,
            unfit.text()
        ),
        None => format!("{data} was written on a node that has been removed"),
    };
    Some(Placement::Wait(Wait {
        volume: name.to_owned(),
        reason,
        advice: vec![format!(
            "to start without that data: skep service update --{} empty {}",
            ON_VOLUME_LOSS.flag, service.spec.name
        )],
        node: nodes().next().map(|node| node.id),
        until: None,
    }))
}

/// Stops the stray readers that cannot run beside their replacements, as a drain would. The others stop once those run.
pub(in crate::plan) fn stop_strays(draft: &mut Draft<'_>) {
    let strays = draft.state.strays();
    let tasks = Vec::from_iter(
        strays
            .filter(|task| stop::stops_first(&draft.state, task))
            .cloned(),
    );
    if !tasks.is_empty() {
        task_edits::stop_guarded(draft, tasks);
    }
}

/// Refuses a replicated service that would newly read a named volume, and cannot run where that is written.
///
/// Each node has its own directory for a bind mount, which may well be the one that is meant.
pub(super) fn check(state: &State, old: Option<&Service>, new: &Service) -> Result<(), Conflict> {
    let conflict = |service: &Service| {
        let spec = &service.spec;
        spec.mode
            .replicas()
            .filter(|_| spec.options().on_volume_loss != Some(VolumeLoss::Empty))?;
        let read = spec
            .task
            .container
            .mounts
            .iter()
            .filter(|mount| mount.read_only);
        let mut read = read.filter_map(|mount| writers_of(state, service, mount));
        let (name, nodes) =
            read.find(|(name, nodes)| !is_bind(name) && !state.can_follow(service, nodes))?;
        Some((name.to_owned(), *nodes.first()?))
    };
    let Some((name, node)) = conflict(new).filter(|_| old.and_then(conflict).is_none()) else {
        return Ok(());
    };
    if state.has_own_data(new, Slot::Replica(1)) {
        return Ok(());
    }
    Err(Conflict::ReaderElsewhere {
        service: new.spec.name.clone(),
        volume: name,
        host: state.host(node).to_string(),
    })
}
