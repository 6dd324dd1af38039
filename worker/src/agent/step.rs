//! Decides the next action for one task. Pure.
//!
//! `step` takes a task's desired state and its actual state on this node, and returns one action and the status to
//! report. The driver performs the action, records the result in [`Local`] and calls again; it never decides. The
//! function is deterministic, so a restarted daemon resumes where it was: it rebuilds [`Local`] from its database and
//! from the supervisors that are still running.

mod local;
mod status;

use std::collections::BTreeSet;

use skep_proto::assignment::{AssignedFile, AssignedTask};
use skep_proto::secret_env;
use skep_proto::spec::STOP_GRACE;
use skep_proto::task::{TaskState, TaskStatus};

pub use crate::node::clock::Moment;
pub use local::{
    Action, Cause, Ending, HealthState, Local, Mounts, PullBackoff, Stage, pending_files,
};
use status::status;

/// What to do and what to report.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// The next action.
    pub action: Action,
    /// The current status. The driver sends it if it differs from the last acknowledged one; `None` if managers no
    /// longer know the task.
    pub status: Option<TaskStatus>,
}

/// Returns the next step for a task. `task` is `None` if no assignment names it, in which case it is removed from this
/// node.
pub fn step(task: Option<&AssignedTask>, local: &Local, now: Moment) -> Step {
    let action = unmount(local, now).unwrap_or_else(|| match task {
        None => unwanted(local, now),
        Some(task) if task.desired > TaskState::Running => stop(task, local, now),
        Some(task) => go(task, local, now),
    });
    Step {
        action,
        status: task.map(|task| status(task, local, action)),
    }
}

/// Advances a task one stage at a time, up to its desired state.
fn go(task: &AssignedTask, local: &Local, now: Moment) -> Action {
    match local.stage {
        Stage::Absent => match &local.lacking {
            Some(lacking) if lacking.waits(task, now) => Action::Wait(lacking.again),
            _ => Action::FetchImage,
        },
        Stage::Fetched => Action::Attach,
        Stage::Attached if task.desired < TaskState::Running && uses_node(task) => Action::Rest,
        Stage::Attached if awaits_variables(task, local) => Action::Rest,
        Stage::Attached => Action::Create,
        Stage::Running { .. } if local.unwell.is_some() => end(task, local, now),
        Stage::Running { .. } if lacks_post_start(task, local) => Action::PostStart,
        Stage::Running { .. } if can_mount_files(task, local) && now < local.give_again => {
            no_later(test(local, now), local.give_again)
        }
        Stage::Created | Stage::Running { .. } if can_mount_files(task, local) => Action::Give,
        Stage::Running { .. } => test(local, now),
        Stage::Created if pending_files(task, local).next().is_some() => Action::Rest,
        Stage::Created if task.desired >= TaskState::Running => Action::Start,
        Stage::Created | Stage::Ended(_) | Stage::Removed(_) => Action::Rest,
    }
}

fn lacks_post_start(task: &AssignedTask, local: &Local) -> bool {
    !local.has_run_post_start && !task.spec.container.post_start.is_empty()
}

/// Whether [`Action::Attach`] also creates the container. A sysctl may name an interface or override a setting of the
/// attachment, so it has to come afterwards.
pub(super) fn creates_while_attaching(task: &AssignedTask, local: &Local) -> bool {
    task.desired == TaskState::Running
        && task.spec.container.sysctls.is_empty()
        && !awaits_variables(task, local)
}

/// Whether it is too early to fix the environment: a content is missing, or may still be rotated before the start.
fn awaits_variables(task: &AssignedTask, local: &Local) -> bool {
    let here = |it: &AssignedFile| local.contents.contains(&(it.file, it.revision));
    secret_env::variables(&task.spec.container).next().is_some()
        && (task.desired < TaskState::Running || !task.files.iter().all(here))
}

/// Whether its container mounts something of the node. Such a container is created only when it is to start: the task
/// it replaces may still have the disk, and files and devices may change during a restart delay.
fn uses_node(task: &AssignedTask) -> bool {
    let privileges = &task.spec.container.privileges;
    let takes_over = task
        .data
        .as_ref()
        .is_some_and(|data| !data.volumes.is_empty());
    Mounts::of(task) == Mounts::Held
        || takes_over
        || privileges.privileged
        || !privileges.devices.is_empty()
}

/// A task that has ended releases its mounts before anything else.
fn unmount(local: &Local, now: Moment) -> Option<Action> {
    if !matches!(local.stage, Stage::Ended(_)) {
        return None;
    }
    match local.mounts {
        Mounts::Released => None,
        Mounts::Stuck { again, .. } if now < again => Some(Action::Wait(again)),
        Mounts::Held | Mounts::Stuck { .. } => Some(Action::Unmount),
    }
}

/// Returns whether there are files to mount and all their content is available. A template may include any of the
/// others.
fn can_mount_files(task: &AssignedTask, local: &Local) -> bool {
    let here = |it: &AssignedFile| local.contents.contains(&(it.file, it.revision));
    let templates = task.files.iter().any(|it| it.template);
    let all_here = match templates {
        true => task.files.iter().all(here),
        false => pending_files(task, local).all(here),
    };
    all_here && pending_files(task, local).next().is_some()
}

/// Returns the distinct signals, ascending, for a running container's pending file updates. A file mounted for the
/// first time sends no signal.
pub fn signals(task: &AssignedTask, local: &Local) -> BTreeSet<i32> {
    let signals = pending_files(task, local).filter_map(|it| {
        let shown = *local.files.get(&it.file)?;
        let (since, signal) = it.signal?;
        (since > shown).then_some(signal)
    });
    signals.collect()
}

/// Schedules the health checks of a task that is and should be running.
fn test(local: &Local, now: Moment) -> Action {
    match &local.health {
        HealthState::Unknown(_) => Action::LearnCheck,
        HealthState::Never => Action::Rest,
        HealthState::By(health) if now >= health.next() => Action::Test,
        HealthState::By(health) => Action::Wait(health.next()),
    }
}

/// Limits an action's wait to `latest`.
fn no_later(action: Action, latest: Moment) -> Action {
    match action {
        Action::Rest => Action::Wait(latest),
        Action::Wait(until) => Action::Wait(until.min(latest)),
        action => action,
    }
}

/// Runs the hooks, sends the stop signal, waits for the grace period, then kills.
fn end(task: &AssignedTask, local: &Local, now: Moment) -> Action {
    let container = &task.spec.container;
    match local.stopped {
        None if !local.has_begun_pre_stop && !container.pre_stop.is_empty() => Action::PreStop,
        None => Action::SignalStop(container.stop_signal),
        Some(at) => kill_after(at.after(container.stop_grace), local, now),
    }
}

/// Shuts a task down: signal, grace period, kill. An ended task is kept until it is to be removed.
fn stop(task: &AssignedTask, local: &Local, now: Moment) -> Action {
    match local.stage {
        Stage::Absent | Stage::Fetched | Stage::Attached | Stage::Created => Action::Cancel,
        // A task that is being stopped for being unhealthy does not wait for the drain.
        Stage::Running { .. } if !task.drained && local.unwell.is_none() => Action::Rest,
        Stage::Running { .. } if unsettled(task, local) => Action::Settle,
        Stage::Running { .. } => end(task, local, now),
        Stage::Ended(_) if task.desired == TaskState::Remove => Action::Remove,
        Stage::Ended(_) | Stage::Removed(_) => Action::Rest,
    }
}

/// Returns whether the task may have unaccepted connections. It stops listening on its stop signal, and the kernel then
/// resets those that are still queued.
fn unsettled(task: &AssignedTask, local: &Local) -> bool {
    let started = local.settled || local.stopped.is_some() || local.unwell.is_some();
    !started && !task.attachments.is_empty()
}

fn kill_after(grace_ends: Moment, local: &Local, now: Moment) -> Action {
    if local.killed {
        Action::Rest
    } else if now >= grace_ends {
        Action::Kill
    } else {
        Action::Wait(grace_ends)
    }
}

/// No assignment names it: it is stopped with the signal and grace period stored with its container, then removed.
fn unwanted(local: &Local, now: Moment) -> Action {
    match local.stage {
        Stage::Running { .. } => match local.stopped {
            None => Action::SignalStop(None),
            Some(at) => kill_after(at.after(local.grace.unwrap_or(STOP_GRACE)), local, now),
        },
        Stage::Fetched | Stage::Attached | Stage::Created => Action::Cancel,
        Stage::Ended(_) => Action::Remove,
        Stage::Absent | Stage::Removed(_) => Action::Forget,
    }
}

#[cfg(test)]
mod tests;
