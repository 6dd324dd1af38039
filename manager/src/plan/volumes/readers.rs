//! Sends the tasks that read another service's data to the node on which it is written. Pure.

use std::path::Path;

use skep_proto::backup::is_bind;
use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::option::{ON_VOLUME_LOSS, VolumeLoss};
use skep_proto::service::Service;
use skep_proto::spec::Mount;
use skep_proto::task::{Slot, Task};

use super::wait::{Placement, Wait};
use super::{Conflict, Subject, described};
use crate::plan::draft::Draft;
use crate::plan::{filter, nodes, stop};
use crate::state::State;

/// Returns the source of a mount with the nodes of its writers, if the service expects their data there.
///
/// Replicas often mount a volume writable although they only read it. So they also expect the data of a single writer.
fn writers_of<'a>(
    state: &State,
    service: &Service,
    mount: &'a Mount,
) -> Option<(&'a str, Vec<NodeId>)> {
    let source = mount.data_source()?;
    // A directory is also written through one that it is in.
    let mut names = Path::new(source).ancestors().filter_map(Path::to_str);
    names.find_map(|name| writers_of_name(state, service, mount, name))
}

fn writers_of_name<'a>(
    state: &State,
    service: &Service,
    mount: &Mount,
    name: &'a str,
) -> Option<(&'a str, Vec<NodeId>)> {
    let volume = state.volume(name)?;
    let has_single_writer = || {
        let mounted = volume
            .mounts
            .iter()
            .map(|((user, _), mount)| (user, &mount.binding));
        let mut all = mounted.chain(&volume.users);
        all.any(|(user, binding)| {
            binding.writable && binding.exclusive && *user.service != service.spec.name
        })
    };
    let is_reader =
        mount.read_only || !is_bind(name) && !service.spec.is_per_slot(name) && has_single_writer();

    let nodes = is_reader.then(|| volume.writer_nodes(state, &service.spec.name, is_bind(name)))?;
    (!nodes.is_empty()).then_some((name, nodes))
}

/// Returns the first data that the tasks of a service follow, with its nodes.
fn followed<'a>(state: &State, service: &'a Service) -> Option<(&'a str, Vec<NodeId>)> {
    let mounts = service.spec.task.container.mounts.iter();
    let mut read = mounts.filter_map(|mount| writers_of(state, service, mount));
    read.find(|(_, nodes)| state.can_follow(service, nodes))
}

impl Subject<'_> {
    /// Returns the nodes of the writers, if this slot follows them for a volume.
    pub(super) fn writer_of(&self, name: &str) -> Option<Vec<NodeId>> {
        let (_, nodes) =
            followed(self.state, self.service).filter(|(source, _)| *source == name)?;
        (!self.state.has_own_data(self.service, self.user.slot)).then_some(nodes)
    }
}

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
        nodes::stop_guarded(draft, tasks);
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
