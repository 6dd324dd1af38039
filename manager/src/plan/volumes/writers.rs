//! Limits who writes to a copy of a volume: the order of updates, placement, and refusals. Pure.
//!
//! The node has the last word, because only it knows what still runs.

use std::path::Path;
use std::sync::Arc;

use skep_proto::backup::is_bind;
use skep_proto::level::Feature;
use skep_proto::node::Node;
use skep_proto::option::{VOLUME_WRITERS, VolumeWriters};
use skep_proto::service::{Service, Update};
use skep_proto::spec::{Mode, Mount, MountSource, STACK_LABEL, UpdateOrder};
use skep_proto::task::Slot;
use skep_proto::template::may_name_slot;

use super::Conflict;
use crate::plan::suitability::{self, Unfit};
use crate::plan::volume_home::{Subject, described, is_live, is_sole};
use crate::state::{State, slot_volumes};

/// Whether a mount's source may hold what a slot of the service has written. A bind mount that was only read does not.
fn is_written(state: &State, service: &Service, source: &str) -> bool {
    if !is_bind(source) || !state.has(Feature::SlotData) || source.contains("{{") {
        return true;
    }
    state.volume(source).is_some_and(|volume| {
        let mut mounts = volume
            .mounts
            .iter()
            .filter(|((user, _), _)| *user.service == service.spec.name);
        volume
            .users
            .keys()
            .any(|user| *user.service == service.spec.name)
            || mounts.any(|(_, mount)| !mount.is_unwritten)
    })
}

/// Returns data that keeps the updates of a service from starting the new task first. A single writer need not have written yet:
/// Redis, for one, first does so when it stops.
pub(in crate::plan) fn forbids_overlap(state: &State, service: &Service) -> Option<String> {
    let spec = &*service.spec;
    if spec.options().volume_writers == Some(VolumeWriters::Many) {
        return None;
    }

    // Each task of a global service has the local volumes and directories of its node to itself.
    let is_own = |mount: &&Mount| {
        let is_local = !matches!(&mount.source, MountSource::Volume(volume) if !volume.is_local() && !volume.binds_directory());
        mount.data_source().is_some_and(|source| {
            is_sole(service)
                || spec.is_per_slot(source)
                || spec.mode == Mode::Global && is_local && is_written(state, service, source)
        })
    };
    let mut written = spec
        .task
        .container
        .mounts
        .iter()
        .filter(|mount| !mount.read_only);
    if let Some(source) = written.find(is_own).and_then(Mount::data_source) {
        return Some(described(source));
    }

    let live = state
        .tasks_of(service.id)
        .take_while(|_| state.uses_anonymous_volumes(service));
    let mut kept = live.filter(|task| is_live(task)).flat_map(|task| {
        let mut volumes = slot_volumes::anonymous(state, service, &spec.task, task.slot);
        volumes.retain(|volume| volume.exclusive);
        volumes.extend(slot_volumes::owned_by_task(state, task));
        volumes
    });
    kept.find_map(|volume| Some(format!("the volume at {}", volume.anonymous?)))
}

/// Says that a start-first order is overridden.
pub(super) fn order_warning(state: &State, service: &Service) -> Option<String> {
    let spec = &*service.spec;
    let starts_first = [spec.update.order, spec.rollback.order].contains(&UpdateOrder::StartFirst);
    let data = starts_first.then(|| forbids_overlap(state, service))??;
    Some(format!(
        "{} is updated stop-first instead of start-first, so that two tasks never write to {data}. If its program allows \
         that, use --{} many (x-skep.{} in a stack)",
        spec.name, VOLUME_WRITERS.flag, VOLUME_WRITERS.key
    ))
}

/// Returns the number of tasks that a service may run at once.
fn max_replicas(service: &Service) -> Option<u32> {
    let spec = &service.spec;
    Some(
        spec.mode
            .replicas()?
            .max(spec.autoscale.map_or(0, |autoscale| autoscale.max)),
    )
}

/// Refuses a change that gives a second writer to data that has had one: by more replicas, or from another stack.
pub(super) fn check_added(
    state: &State,
    old: Option<&Service>,
    new: &Service,
) -> Result<(), Conflict> {
    let spec = &*new.spec;
    // With `one`, the scheduler keeps a second writer off each copy.
    if spec.options().volume_writers.is_some() {
        return Ok(());
    }
    let wrote = |service: &Service, source: &str| {
        service
            .spec
            .task
            .container
            .written_sources()
            .any(|known| known == source)
    };
    let grows = max_replicas(new) > Some(1) && old.is_none_or(|old| max_replicas(old) <= Some(1));

    for mount in spec
        .task
        .container
        .mounts
        .iter()
        .filter(|mount| !mount.read_only)
    {
        let Some(source) = mount.data_source().filter(|source| !may_name_slot(source)) else {
            continue;
        };
        let is_kept = old.is_some_and(|old| wrote(old, source));
        if grows && has_had_one_writer(state, old.filter(|_| is_kept), new, source) {
            return Err(Conflict::MoreReplicas {
                service: spec.name.clone(),
                data: described(source),
            });
        }
        let mut names = std::iter::once(source).chain(other_names(state, mount));
        if !is_kept && let Some(other) = names.find_map(|name| other_stack(state, new, mount, name))
        {
            return Err(Conflict::OtherStack {
                service: spec.name.clone(),
                mounted: source.to_owned(),
                other,
            });
        }
    }
    Ok(())
}

/// Returns the directory of the node that a mount binds, by its path or through a volume.
fn directory_of(mount: &Mount) -> Option<&Path> {
    match &mount.source {
        MountSource::Volume(volume) if volume.binds_directory() => {
            volume.options.get("device").map(Path::new)
        }
        _ => mount.data_path().map(Path::new),
    }
}

/// Returns the other sources under which services mount the directory of `mount`.
fn other_names<'a>(state: &'a State, mount: &'a Mount) -> impl Iterator<Item = &'a str> {
    let services = state
        .services()
        .take_while(|_| directory_of(mount).is_some());
    let mounts = services.flat_map(|service| &service.spec.task.container.mounts);
    let same = mounts.filter(|other| directory_of(other) == directory_of(mount));
    same.filter_map(Mount::data_source)
        .filter(|name| Some(*name) != mount.data_source())
}

/// Whether one slot of a service has written to a source, and no other. `old` is the service if it has that mount already.
fn has_had_one_writer(state: &State, old: Option<&Service>, new: &Service, source: &str) -> bool {
    if old.is_some_and(|old| {
        old.history
            .iter()
            .any(|revision| revision.spec.mode.replicas() > Some(1))
    }) {
        return false;
    }
    match state.volume(source) {
        Some(volume) => {
            let own = volume
                .users
                .iter()
                .filter(|(user, binding)| *user.service == new.spec.name && binding.writable);
            matches!(Vec::from_iter(own)[..], [(_, binding)] if binding.exclusive)
                || old.is_some_and(|old| {
                    volume.copies.values().any(|copy| copy.shared) && has_run(state, old)
                })
        }
        // A volume with the options of a share has no record.
        None => !is_bind(source) && old.is_some_and(|old| has_run(state, old)),
    }
}

fn has_run(state: &State, service: &Service) -> bool {
    slot_volumes::last_run(state, service.id, Slot::Replica(1)).is_some()
}

/// Returns a slot outside the stack of `service` that is the only writer of a copy which `service` could get.
fn other_stack(state: &State, service: &Service, mount: &Mount, source: &str) -> Option<String> {
    let stack = service.spec.labels.get(STACK_LABEL)?;
    // A stack labels the volumes that it declares, and not the external ones.
    if matches!(&mount.source, MountSource::Volume(volume) if !volume.labels.contains_key(STACK_LABEL))
    {
        return None;
    }
    let is_foreign = |other: &Service| {
        other.spec.labels.get(STACK_LABEL) != Some(stack)
            && other.spec.name != service.spec.name
            && other.spec.is_single_writer(&other.spec.task)
            && other
                .spec
                .task
                .container
                .written_sources()
                .any(|known| known == source)
    };
    let Some(volume) = state.volume(source) else {
        let mut others = state
            .services()
            .filter(|other| other.removed.is_none() && !is_bind(source));
        return others
            .find(|other| is_foreign(other) && has_run(state, other))
            .map(|other| other.spec.name.clone());
    };

    let (user, _) = volume.users.iter().find(|(user, binding)| {
        let is_shared = volume
            .copies
            .get(&binding.node)
            .is_some_and(|copy| copy.shared);
        let suits = |node: &Arc<Node>| suitability::unsuitable(&service.spec.task, node).is_none();
        state
            .service_named(&user.service)
            .is_some_and(|other| is_foreign(other))
            && (is_shared || state.node(binding.node).is_some_and(suits))
    })?;
    Some(user.to_string())
}

/// Says that `--volume-writers one` does not protect a volume that the nodes of a global service share.
pub(crate) fn writer_on_each_node(state: &State, service: &Service) -> Option<String> {
    let spec = &*service.spec;
    if !spec.mode.is_global() || !is_sole(service) {
        return None;
    }
    let is_reported_shared = |name: &str| {
        let record = state.volume(name);
        record.is_some_and(|record| record.copies.values().any(|copy| copy.shared))
    };
    let mut volumes = spec.task.container.written_volumes();
    let (volume, _) =
        volumes.find(|(name, volume)| !volume.is_local() || is_reported_shared(name))?;
    Some(format!(
        "{} is global, so --{} one allows one writer on each node. If the nodes share volume {volume}, their tasks write \
         to it at once; use a replicated service instead",
        spec.name, VOLUME_WRITERS.flag
    ))
}

/// Refuses a change after which the next task, or the job before it, would wait for another writer for good.
pub(super) fn check_update(state: &State, old: &Service, new: &Service) -> Result<(), String> {
    let (name, flag) = (&new.spec.name, VOLUME_WRITERS.flag);
    let (is_new_sole, replaces_tasks) = (is_sole(new), !old.spec.same_tasks(&new.spec));
    let becomes_sole = is_new_sole && !is_sole(old);

    let job = |service: &Service| service.unfinished().and_then(Update::waits_for);
    if is_new_sole && job(new).is_some() && (becomes_sole || replaces_tasks || job(old).is_none()) {
        return Err(format!(
            "the job of --before-update would write to the volumes of {name} beside its task, which --{flag} one forbids"
        ));
    }
    let starts_first = old
        .unfinished()
        .is_some_and(|update| update.config.order == UpdateOrder::StartFirst);
    if becomes_sole && starts_first && !replaces_tasks {
        return Err(format!(
            "{name} is in a start-first update; set --{flag} one when that has finished, or roll it back first"
        ));
    }

    if !(becomes_sole || replaces_tasks)
        || new.spec.task.container.written_volumes().next().is_none()
    {
        return Ok(());
    }
    for task in state.tasks_of(old.id).filter(|task| is_live(task)) {
        let subject = Subject::of_slot(state, new, task.slot).zip(task.node);
        if let Some(Unfit::SecondWriter(volume, writer)) =
            subject.and_then(|(subject, node)| subject.second_writer(node))
        {
            return Err(format!(
                "{name}.{} and {writer} would both write to volume {volume}, which --{flag} one forbids; stop {writer}, \
                 or mount the volume read-only",
                task.slot
            ));
        }
    }
    Ok(())
}

/// Returns the ways to end a wait for the one writer of a volume.
pub(in crate::plan) fn end_second_writer(volume: &str, writer: &str) -> String {
    format!(
        "stop {writer}, mount {volume} read-only, or remove the limit with --{} auto",
        VOLUME_WRITERS.flag
    )
}
