//! The status that is reported for a task. Pure.

use skep_proto::assignment::{AssignedFile, AssignedTask};
use skep_proto::file::FileId;
use skep_proto::task::{TaskState, TaskStatus};

use super::local::{Action, Cause, Ending, HealthState, Local, Mounts, Stage, pending_files};

pub(super) fn status(task: &AssignedTask, local: &Local, next: Action) -> TaskStatus {
    let of = |state, message: &str| TaskStatus {
        message: message.into(),
        ..TaskStatus::of(state, local.since)
    };
    match &local.stage {
        Stage::Absent if next == Action::Cancel => of(TaskState::Accepted, "stopping"),
        Stage::Absent => TaskStatus {
            error: (local.lacking.as_ref()).map_or_else(String::new, |it| it.reason.clone()),
            ..of(TaskState::Preparing, "fetching the image")
        },
        Stage::Fetched => of(TaskState::Preparing, "attaching networks"),
        Stage::Attached if next == Action::Rest && task.desired == TaskState::Running => {
            of(TaskState::Preparing, "waiting for its secrets and configs")
        }
        Stage::Attached if next == Action::Rest => of(TaskState::Ready, "waiting to be started"),
        Stage::Attached => of(TaskState::Preparing, "creating the container"),
        Stage::Created if next == Action::Give => {
            of(TaskState::Preparing, "mounting its secrets and configs")
        }
        Stage::Created
            if task.desired <= TaskState::Running && waits_for(task, local).is_some() =>
        {
            TaskStatus {
                error: waits_for(task, local).unwrap_or_default(),
                ..of(TaskState::Preparing, "waiting for its secrets and configs")
            }
        }
        Stage::Created if next == Action::Start && task.spec.fenced => {
            of(TaskState::Starting, "waiting for its lease")
        }
        Stage::Created if next == Action::Start => of(TaskState::Starting, "starting"),
        Stage::Created => of(TaskState::Ready, "waiting to be started"),
        Stage::Running { pid } if next == Action::PostStart => TaskStatus {
            pid: Some(*pid),
            ..of(TaskState::Starting, "running post_start")
        },
        Stage::Running { pid } => TaskStatus {
            pid: Some(*pid),
            ..running(local)
        },
        Stage::Ended(_) if local.mounts != Mounts::Released => unmounting(local),
        Stage::Ended(ending) | Stage::Removed(ending) => ended(local, ending),
    }
}

/// A task with a health check is starting until its first success.
fn running(local: &Local) -> TaskStatus {
    let state = match local.health.is_well() {
        true => TaskState::Running,
        false => TaskState::Starting,
    };
    let (message, error) = match (&local.unwell, &local.health) {
        (Some(reason), _) => ("stopping", reason.clone()),
        _ if local.stopped.is_some() => ("stopping", String::new()),
        (None, HealthState::By(health)) if !health.is_well() => {
            let error = match health.last() {
                "" => String::new(),
                last => format!("not healthy yet; the last check: {last}"),
            };
            ("waiting for its health check", error)
        }
        _ => (local.note.as_str(), String::new()),
    };
    TaskStatus {
        message: message.to_owned(),
        error,
        ..TaskStatus::of(state, local.since)
    }
}

/// A task that was told to stop is shut down, whatever its exit code; one that exited by itself is complete or failed.
fn ended(local: &Local, ending: &Ending) -> TaskStatus {
    let was_stopped = local.stopped.is_some() || local.killed || local.has_begun_pre_stop;
    let requested = was_stopped && local.unwell.is_none();
    let (state, exit_code) = match ending.cause {
        Cause::Exited(code) if requested => (TaskState::Shutdown, Some(code)),
        Cause::Exited(code) if local.unwell.is_some() => (TaskState::Failed, Some(code)),
        Cause::Exited(0) => (TaskState::Complete, Some(0)),
        Cause::Exited(code) => (TaskState::Failed, Some(code)),
        Cause::Cancelled => (TaskState::Shutdown, None),
        Cause::CouldNotBegin => (TaskState::Rejected, None),
        Cause::Lost => (TaskState::Failed, None),
    };
    let error = match (&*ending.error, ending.cause) {
        _ if local.unwell.is_some() => local.unwell.clone().unwrap_or_default(),
        ("", Cause::Exited(code)) if state == TaskState::Failed => {
            format!("exited with code {code}")
        }
        ("", Cause::Lost) => "its supervisor is gone; how it ended is not known".to_owned(),
        (error, _) => error.to_owned(),
    };
    TaskStatus {
        exit_code,
        error,
        ..TaskStatus::of(state, local.since)
    }
}

/// A task is reported as ended only once its volumes are unmounted: that report lets its replacement mount them.
fn unmounting(local: &Local) -> TaskStatus {
    let error = match &local.mounts {
        Mounts::Stuck { reason, .. } => reason.clone(),
        Mounts::Released | Mounts::Held => String::new(),
    };
    TaskStatus {
        message: "unmounting its volumes".to_owned(),
        error,
        ..running(local)
    }
}

/// Describes the first secret or config that the task is waiting for, by name.
fn waits_for(task: &AssignedTask, local: &Local) -> Option<String> {
    let missing = |it: &&AssignedFile| !local.contents.contains(&(it.file, it.revision));
    let file = pending_files(task, local).find(missing)?.file;
    let container = &task.spec.container;
    let secrets = container.secrets.iter();
    let secrets = secrets.map(|used| (FileId::from(used.id), &used.name));
    let configs = container.configs.iter();
    let mut all = secrets.chain(configs.map(|used| (FileId::from(used.id), &used.name)));
    let name = all.find(|(id, _)| *id == file).map(|(_, name)| name);
    Some(format!(
        "waiting for a manager to send {} \"{}\"",
        file.kind(),
        name.map_or("", String::as_str)
    ))
}
