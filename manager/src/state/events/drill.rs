//! Drill events. A drill that a manager refuses changes no state and has no event. Pure.

use skep_proto::drill::{Drill, UndoReport};
use skep_proto::event::{Action, EventKind};

use super::PendingEvent;

pub(super) fn notes(old: Option<&Drill>, new: Option<&Drill>) -> Vec<PendingEvent> {
    let Some(new) = new else { return Vec::new() };
    let mut notes = Vec::new();
    if old.is_none() {
        notes.push(note(Action::Start, new).attr("services", new.services.len()));
    }
    let before = old.and_then(|old| old.obeyed.as_ref());
    if let Some(now) = &new.obeyed {
        let undone = now.undone.as_ref();
        if before.is_none() && undone.is_none() {
            notes.push(note(Action::Accept, new));
        }
        let known = before.is_some_and(|before| before.undone.is_some());
        if let Some(undone) = undone.filter(|_| !known) {
            notes.push(undo_event(new, undone));
        }
    }
    if let Some(end) = new
        .end
        .as_ref()
        .filter(|_| old.is_none_or(|old| old.end.is_none()))
    {
        notes.push(note(Action::End, new).attr("verdict", &end.verdict));
    }
    notes
}

fn note(action: Action, drill: &Drill) -> PendingEvent {
    PendingEvent::new(EventKind::Drill, action, drill.id, &drill.target)
        .attr("kind", drill.kind.name(drill.lasts))
        .attr("node.id", drill.node)
        .attr(
            "task.id",
            drill.task.map_or_else(String::new, |task| task.to_string()),
        )
}

/// Returns the event for the node's final report: the fault was undone, or why it was never injected.
fn undo_event(drill: &Drill, undone: &UndoReport) -> PendingEvent {
    let elapsed = undone.undone_after.saturating_sub(undone.failed_after);
    let never = elapsed.is_zero() && !undone.error.is_empty();
    let action = if never {
        Action::Rejected
    } else {
        Action::Undo
    };
    note(action, drill)
        .attr("lasted", format!("{elapsed:?}"))
        .attr("error", &undone.error)
}
