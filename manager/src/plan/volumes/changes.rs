//! Checks a new spec of a service against the nodes that have its data. Pure.

use std::collections::BTreeSet;
use std::path::Path;

use skep_proto::backup::is_bind;
use skep_proto::service::Service;
use skep_proto::spec::{Mode, MountSource};
use skep_proto::task::Slot;

use super::conflict::Conflict;
use crate::plan::suitability;
use crate::plan::volume_home::{Policy, Subject};
use crate::plan::volume_obstacles::obstacle;
use crate::state::{State, VolumeUser, slot_volumes};

/// Warnings of one kind for one service.
const MAX_WARNINGS: usize = 3;
/// Slots that are examined for warnings, which replicas mostly share.
const MAX_SLOTS: u32 = 100;

/// Returns the slots that have or will have a task. A service that is scaled to 0 keeps the data of its first.
fn slots(state: &State, service: &Service, limit: u32) -> impl Iterator<Item = Slot> + use<> {
    let has_mounts = !service.spec.task.container.mounts.is_empty();
    let count = match service.spec.mode {
        _ if !(has_mounts || state.uses_anonymous_volumes(service)) => 0,
        Mode::Replicated { replicas } => replicas.max(1),
        Mode::ReplicatedJob { .. } => 1,
        Mode::Global | Mode::GlobalJob => 0,
    };
    (1..=count.min(limit)).map(Slot::Replica)
}

/// Checks that a new service adds no writer to data that has one, and can run where the data that it reads is written.
///
/// # Errors
/// Fails with the reason and the remedy.
pub fn check_new(state: &State, new: &Service) -> Result<(), Conflict> {
    check_sharing(state, None, new)
}

fn check_sharing(state: &State, old: Option<&Service>, new: &Service) -> Result<(), Conflict> {
    super::writers::check_added(state, old, new)?;
    super::readers::check(state, old, new)
}

/// Checks that the tasks of `new`, a revision of `old`, can run on the nodes that have their data.
///
/// # Errors
/// Fails with the reason and the remedy.
pub fn check_update(state: &State, old: &Service, new: &Service) -> Result<(), String> {
    super::writers::check_update(state, old, new)?;
    check_sharing(state, Some(old), new).map_err(|conflict| conflict.to_string())?;
    if old.spec.same_tasks(&new.spec) {
        return Ok(());
    }
    crate::plan::volume_plugins::check_update(state, old, new)?;
    let found = slots(state, new, u32::MAX).find_map(|slot| {
        replaced_data(state, old, new, slot).or_else(|| obstacle(state, new, slot, &old.spec.task))
    });
    found.map_or(Ok(()), Err)
}

/// Says that a slot would get a new, empty volume at the target where it has its data.
fn replaced_data(state: &State, old: &Service, new: &Service, slot: Slot) -> Option<String> {
    let before = Subject::of_slot(state, old, slot)?;
    Subject::of_slot(state, new, slot).filter(|after| after.policy() == Policy::Wait)?;

    for (name, _, binding) in before.own_bindings() {
        let Some(node) = state.node(binding.node) else {
            continue;
        };
        let source_in = |service, mount| slot_volumes::source_of(service, slot, node, mount);
        let volume = before.volumes.iter().find(|volume| volume.name == *name)?;
        let mut mounts = old.spec.task.container.mounts.iter();
        let mount = mounts.find(|mount| source_in(old, mount).as_ref() == Some(name));
        let target = volume
            .anonymous
            .as_ref()
            .or(mount.map(|mount| &mount.target));
        if !(volume.writable && volume.is_awaited()) {
            continue;
        }

        // Nobody knows what is in a directory or on a share. A volume that exists is one that a user has prepared.
        let mut mounts = new.spec.task.container.mounts.iter();
        let replacement = mounts.find(|mount| {
            target.is_some_and(|target| Path::new(target) == Path::new(&mount.target))
                && matches!(&mount.source, MountSource::Volume(volume) if volume.is_local())
        });
        let is_new = |other: &String| {
            state
                .volume(other)
                .is_none_or(|record| record.copies.is_empty())
        };
        if let Some(other) = replacement
            .and_then(|mount| source_in(new, mount))
            .filter(is_new)
        {
            let data = crate::plan::volume_home::described(name);
            let host = &node.description.hostname;
            let copy = if is_bind(name) {
                format!("tar -C {name} -c .")
            } else {
                format!("skep volume backup {name}")
            };
            return Some(format!(
                "{} has its data in {data}, and would start on the new, empty volume {other}. To keep the data, scale the \
                 service to 0, and run on {host}: {copy} | skep volume restore {other}. To start empty, run: skep volume \
                 create {other}",
                before.user
            ));
        }
    }
    None
}

/// Returns what the user should know about the volumes of a service that is created or whose tasks are replaced.
pub(crate) fn warnings(state: &State, service: &Service) -> Vec<String> {
    let subjects =
        slots(state, service, MAX_SLOTS).filter_map(|slot| Subject::of_slot(state, service, slot));
    let subjects: Vec<Subject<'_>> = subjects.collect();
    let surprises = subjects
        .iter()
        .filter_map(Subject::surprise)
        .take(MAX_WARNINGS);
    let unreported = subjects.iter().find_map(Subject::unreported);
    let general = [
        unreported,
        super::writers::order_warning(state, service),
        empty_namesake(state, service),
    ];
    general.into_iter().flatten().chain(surprises).collect()
}

/// Warns that a task may create an empty volume under a name that has data on another node. A slot that follows the
/// data gets its warning from [`Subject::surprise`].
pub(crate) fn empty_namesake(state: &State, service: &Service) -> Option<String> {
    let spec = &service.spec.task;
    let newest = Slot::Replica(service.spec.mode.replicas().unwrap_or(1).max(1));
    let subject = Subject::of_slot(state, service, newest)?;
    let is_global = service.spec.mode.is_global();
    if subject.policy() == Policy::Empty || !is_global && subject.is_sticky() {
        return None;
    }

    let mut shared_names = subject
        .volumes
        .iter()
        .filter(|volume| is_global || !subject.follows(volume));
    shared_names.find_map(|volume| {
        let name = &volume.name;
        // Readers go to the writer if they can, and each node has its own directory for a bind mount.
        let record = state.volume(name).filter(|_| !is_bind(name) && subject.writer_of(name).is_none())?;
        let mut suitable = state.nodes().filter(|node| suitability::unsuitable(spec, node).is_none());
        let source = suitable.find_map(|node| {
            let sources = record.data_elsewhere(node.id, &service.spec.name, volume.writable);
            sources.into_iter().find(|source| record.usable(source.node).is_some())
        })?;
        let host = state.host(source.node);
        Some(format!(
            "volume {name} has its data on {host}, and a task of {} on another node gets an empty volume of that name. \
             To prevent that, add the constraint node.hostname=={host}",
            service.spec.name
        ))
    })
}

/// Names the copies on which the slots of a service have left data behind.
pub(crate) fn left_behind(state: &State, service: &Service) -> Vec<String> {
    let mut found = BTreeSet::new();
    for slot in slots(state, service, MAX_SLOTS) {
        let user = VolumeUser::new(&service.spec.name, slot);
        found.extend(state.newer_volume_of(service, slot).map(|newer| {
            format!("{user} used {newer} after the backup that the managers were restored from; its newest data is there")
        }));
        for volume in
            slot_volumes::owned(state, service, (service.template, &service.spec.task), slot)
        {
            found.extend(state.data_left_by(&user, &volume.name).map(|host| {
                let name = &volume.name;
                if is_bind(name) {
                    return format!(
                        "{user} has left its earlier data in {name} on {host}; go back to it with: skep volume use {name} \
                         --service {user} --node {host}"
                    );
                }
                format!(
                    "{user} has left its earlier data in volume {name} on {host}; go back to it with: skep volume use \
                     {name} --service {user} --node {host}, or remove it with: skep volume rm {name} --node {host}"
                )
            }));
        }
    }
    found.into_iter().take(MAX_WARNINGS).collect()
}

/// Returns a warning if the tasks of a new image get the anonymous volumes that earlier tasks have written to. Managers do not
/// know whether the image has any files there.
pub(crate) fn hidden_image_files(state: &State, old: &Service, new: &Service) -> Option<String> {
    if old.spec.task.container.image == new.spec.task.container.image
        || !state.uses_anonymous_volumes(new)
    {
        return None;
    }
    // Only its tasks name the slots of a global service.
    let used = state.tasks_of(old.id).map(|task| task.slot);
    let volumes = BTreeSet::from_iter(slots(state, new, MAX_SLOTS).chain(used))
        .into_iter()
        .flat_map(|slot| slot_volumes::owned(state, new, (new.template, &new.spec.task), slot));
    let targets = BTreeSet::from_iter(volumes.filter_map(|volume| volume.anonymous));
    targets.first()?;
    Some(format!(
        "{} keeps its anonymous volume at {}, so any files that the new image has there are not used; if that is code, and the \
         volume has no data that you need, set --on-volume-loss empty",
        new.spec.name,
        Vec::from_iter(targets).join(" and ")
    ))
}
