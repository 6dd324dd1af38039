//! The rules for tasks that run without their data. They read the records of the copies, so it does not matter how a task
//! has come to its node. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::option::VolumeLoss;
use skep_proto::service::Service;
use skep_proto::task::Task;

use super::kind;
use super::report::{Report, Subject, node_reference, task_name, time_between};
use super::slots::SlotTasks;
use crate::state::{State, VolumeUser, slot_volumes};

/// By then the node has said whether a new copy is a share.
const CHECK_GRACE: Duration = Duration::from_secs(5);
/// The copies whose age one problem states.
const MAX_COPIES: usize = 5;

pub(super) fn examine(report: &mut Report<'_>, service: &Service, slots: &[SlotTasks<'_>]) {
    left_data(report, service, slots);
    if service.spec.options().on_volume_loss != Some(VolumeLoss::Empty) {
        apart_from_writer(report, service, slots);
    }
}

/// Says how old the other copies and the last backup of a waiting task's data are, as the end of a sentence.
pub(super) fn ages(report: &Report<'_>, service: &Service, task: &Task) -> String {
    let (state, wall) = (report.state, report.facts.wall);
    let mut parts = BTreeSet::new();
    for volume in slot_volumes::owned(
        state,
        service,
        (service.template, &service.spec.task),
        task.slot,
    ) {
        let copies = state
            .volume(&volume.name)
            .into_iter()
            .flat_map(|record| &record.copies);
        for (node, copy) in copies.filter(|(_, copy)| copy.outdated) {
            let age = copy.last_use.map_or_else(
                || "of unknown age".to_owned(),
                |at| format!("{} old", time_between(at, wall)),
            );
            parts.insert(format!("; the copy on {} is {age}", state.host(*node)));
        }
    }

    let record = state.backup_records().get(&service.spec.name);
    let backup = record.and_then(|record| record.last_success);
    let backup = backup.map(|at| format!("; the last backup is {} old", time_between(at, wall)));
    parts.into_iter().take(MAX_COPIES).chain(backup).collect()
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
    let mut cause = format!(
        "{user} went on without the data of its {} {volume}",
        if volume.starts_with('/') {
            "bind mount"
        } else {
            "volume"
        }
    );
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
                missed_writer(state, service, task, name)?,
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

/// Returns the slot of another service whose data a task lacks. Unlike a warning, a problem leaves out what may be intended.
fn missed_writer<'a>(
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
    volume.usable(own.node).filter(|copy| !copy.directory)?;

    let sources = volume.data_elsewhere(own.node, &service.spec.name, own.writable);
    sources.into_iter().find_map(|source| {
        let (user, other) = source.writer?;
        state
            .service(other.service)
            .filter(|writer| writer.id != service.id)?;
        // Two services that each have one writer may use the same name for different data.
        let is_expected = !own.writable || other.exclusive && !own.exclusive;
        let is_directory = volume
            .usable(source.node)
            .is_some_and(|copy| copy.directory);
        (is_expected && !is_directory).then_some((user, source.node))
    })
}
