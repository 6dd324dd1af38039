//! Task events, only for the state transitions that matter to users. Pure.

use std::fmt::Display;

use skep_proto::event::{Action, EventKind};
use skep_proto::task::{Task, TaskState};

use super::{PendingEvent, State};

impl State {
    pub(super) fn task_notes(&self, old: Option<&Task>, new: Option<&Task>) -> Vec<PendingEvent> {
        let Some(new) = new else {
            // Its final state already had an event, unless it was never assigned to a node.
            let unplaced = old.filter(|old| old.node.is_none() && !old.status.state.ended());
            return unplaced
                .map(|old| note(self.described(old), Action::Remove, old))
                .into_iter()
                .collect();
        };
        let was = old.map(|old| old.status.state);
        let is = new.status.state;
        let mut actions = Vec::new();
        if old.is_none() {
            actions.push(Action::New);
        }
        if new.node.is_some() && old.is_none_or(|old| old.node.is_none()) {
            actions.push(Action::Assigned);
        }
        if was != Some(is) {
            actions.extend(action_for(is));
        }
        // The reason of such a task names the tasks that it displaces.
        let may_displace = is == TaskState::Pending
            && !new.status.error.is_empty()
            && self.placement(new.service).is_some_and(|it| it.preempts);
        if (is_blocked(new) || may_displace)
            && old.is_none_or(|old| old.status.error != new.status.error)
        {
            actions.push(Action::Update);
        }
        if actions.is_empty() {
            return Vec::new();
        }
        let described = std::iter::repeat_n(self.described(new), actions.len());
        described
            .zip(actions)
            .map(|(it, action)| note(it, action, new))
            .collect()
    }

    /// Returns an event with the task's service, node and image.
    fn described(&self, task: &Task) -> PendingEvent {
        let service = self.services.get(&task.service);
        let owner: &dyn Display = service.map_or(&task.service, |it| &it.spec.name);
        let name = format_args!("{owner}.{}", task.slot);
        let mut note = PendingEvent::new(EventKind::Task, Action::New, task.id, name)
            .with("service", owner)
            .with("service.id", task.service)
            .with("slot", task.slot);
        if let Some(service) = service {
            note = note.labels(&service.spec.labels);
        }
        if let Some(spec) = service.and_then(|it| it.templates.get(&task.template)) {
            note = note.attr("image", &spec.container.image.name);
        }
        let Some(id) = task.node else { return note };
        let hostname = self.nodes.get(&id).map(|it| &*it.description.hostname);
        note.with("node.id", id)
            .attr("node", hostname.unwrap_or_default())
    }
}

/// Whether a task cannot get as far as the scheduler, for a reason that its error gives.
fn is_blocked(task: &Task) -> bool {
    task.status.state == TaskState::New && !task.status.error.is_empty()
}

fn note(described: PendingEvent, action: Action, task: &Task) -> PendingEvent {
    let (note, status) = (
        PendingEvent {
            action,
            ..described
        },
        &task.status,
    );
    let reason = if status.error.is_empty() {
        &status.message
    } else {
        &status.error
    };
    if !status.state.ended() {
        // A notice about a running task, for example that its volume is new and empty.
        return match action {
            Action::Running => note.attr("note", &status.message),
            Action::Update => note.attr("reason", reason),
            _ => note,
        };
    }
    let code = status.exit_code.map(|code| code.to_string());
    note.attr("exitCode", code.unwrap_or_default())
        .attr("reason", reason)
}

fn action_for(state: TaskState) -> Option<Action> {
    match state {
        TaskState::Running => Some(Action::Running),
        TaskState::Complete => Some(Action::Complete),
        TaskState::Shutdown => Some(Action::Shutdown),
        TaskState::Failed => Some(Action::Failed),
        TaskState::Rejected => Some(Action::Rejected),
        TaskState::Orphaned => Some(Action::Orphaned),
        _ => None,
    }
}
