//! The rules for tasks that run without their data. They read the records of the copies, so it does not matter how a task
//! has come to its node. Pure.

use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::option::VolumeLoss;
use skep_proto::service::Service;
use skep_proto::task::Task;

use super::kind;
use super::report::{Report, Subject, node_reference};
use super::services::task_name;
use super::slots::SlotTasks;
use crate::state::volumes::Binding;
use crate::state::{State, VolumeUser};

/// By then the node has said whether a new copy is a share.
const CHECK_GRACE: Duration = Duration::from_secs(5);

pub(super) fn examine(report: &mut Report<'_>, service: &Service, slots: &[SlotTasks<'_>]) {
    left_data(report, service, slots);
    if VolumeLoss::of(&service.spec.labels) != Some(VolumeLoss::Empty) {
        apart_from_writer(report, service, slots);
    }
}

/// Reports a slot that went on with an empty volume. Both remedies give up data, so neither is the problem's command.
fn left_data(report: &mut Report<'_>, service: &Service, slots: &[SlotTasks<'_>]) {
    let state = report.state;
    let tasks = slots.iter().filter_map(|slot| slot.current);
    let mut mounted = tasks.flat_map(|task| {
        state
            .volumes_of(task.id)
            .iter()
            .map(move |name| (task.slot, name))
    });
    let found = mounted.find_map(|(slot, name)| {
        let user = VolumeUser::new(&service.spec.name, slot);
        let binding = state
            .volume(name)?
            .users
            .get(&user)
            .filter(|binding| binding.lacks_data)?;
        Some((user, name, binding))
    });
    let Some((user, volume, binding)) = found else {
        return;
    };

    let choose = |node| {
        let node = node_reference(state, state.node(node)?);
        Some(format!(
            "skep volume use {volume} --service {user} --node {node}"
        ))
    };
    let mut cause = format!("{user} went on without the data of its volume {volume}");
    let mut advice = Vec::new();
    if let Some(host) = state.data_left_by(&user, volume) {
        cause += &format!(", which is on {host}");
        advice.extend(
            binding
                .previous
                .and_then(choose)
                .map(|command| format!("to return to that data: {command}")),
        );
    }
    advice.extend(choose(binding.node).map(|command| format!("to accept the loss: {command}")));
    advice.push("to see the copies".to_owned());
    report
        .add(kind::DATA_LEFT_BEHIND, Subject::Service(service), &cause)
        .advise(&advice.join("; "), "skep volume ls --cluster");
}

/// Reports a task whose node has created a volume for it, while the data of that name is on another node.
fn apart_from_writer(report: &mut Report<'_>, service: &Service, slots: &[SlotTasks<'_>]) {
    let state = report.state;
    let found = slots.iter().find_map(|slot| {
        let task = slot.current?;
        let since = state.times(task.id).running?;
        let mut volumes = state.volumes_of(task.id).iter();
        volumes.find_map(|name| {
            Some((
                task,
                since,
                name,
                distant_writer(state, service, task, name)?,
            ))
        })
    });
    let Some((task, since, volume, (writer, node))) = found else {
        return;
    };
    if !report.has_come(since.after(CHECK_GRACE)) {
        return;
    }

    let cause = format!(
        "{} has its own copy of volume {volume}, without the data that {writer} writes on {}",
        task_name(service, task),
        state.host(node)
    );
    let host = state.host(node);
    let constraint = if state
        .node(node)
        .is_some_and(|node| node_reference(state, node) == host)
    {
        format!("node.hostname=={host}")
    } else {
        format!("node.id=={node}")
    };
    let mut advice = format!("add the constraint {constraint} to the service");
    // An update would not take a replica away from its copy.
    if let Some(node) = state.node(node).filter(|_| !service.spec.mode.is_global()) {
        advice = format!(
            "run this for each such slot: skep volume use {volume} --service {} --node {}; then {advice}",
            task_name(service, task),
            node_reference(state, node)
        );
    }
    advice += ". If separate copies are intended, set --on-volume-loss empty. To see the copies";
    report
        .add(kind::VOLUME_WITHOUT_DATA, Subject::Service(service), &cause)
        .since(since)
        .advise(&advice, "skep volume ls --cluster");
}

/// Returns the slot of another service whose data a task expects in a volume, if no such slot is on the task's node.
fn distant_writer<'a>(
    state: &'a State,
    service: &Service,
    task: &Task,
    name: &str,
) -> Option<(&'a VolumeUser, NodeId)> {
    let volume = state.volume(name)?;
    let own = volume
        .mounts
        .get(&(VolumeUser::new(&service.spec.name, task.slot), task.id))?
        .binding;
    // Users may have other means to keep a directory in sync.
    let is_local = |node: NodeId| {
        volume
            .usable(node)
            .is_some_and(|copy| !(copy.shared || copy.directory))
    };
    let is_local_or_lost = |node: NodeId| is_local(node) || volume.usable(node).is_none();
    // Two services that each have one writer may use the same name for different data.
    let is_source = |other: &Binding| {
        other.writable
            && other.service != service.id
            && (!own.writable || other.exclusive && !own.exclusive)
    };

    let mounted = volume.mounts.values().map(|mount| &mount.binding);
    if !is_local(own.node)
        || volume
            .users
            .values()
            .chain(mounted)
            .any(|other| other.node == own.node && is_source(other))
    {
        return None;
    }
    let (user, source) = volume.users.iter().find(|(_, other)| {
        is_source(other) && is_local_or_lost(other.node) && state.service(other.service).is_some()
    })?;
    Some((user, source.node))
}
