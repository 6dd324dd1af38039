//! Token events, which never include the token's secret. Pure.

use skep_proto::event::{Action, EventKind};
use skep_proto::token::{StoredToken, TokenRole};

use super::PendingEvent;

pub(super) fn notes(old: Option<&StoredToken>, new: Option<&StoredToken>) -> Vec<PendingEvent> {
    let note = |action, it: &StoredToken| {
        let (token, spec) = (&it.token, &it.token.spec);
        let note = PendingEvent::new(EventKind::Token, action, token.id, &spec.name);
        let note = note.attr("role", spec.role.word());
        match &spec.role {
            TokenRole::Admin | TokenRole::Read => note,
            TokenRole::Deploy(bounds) => {
                let services: Vec<&str> = bounds.services.iter().map(String::as_str).collect();
                note.attr("services", services.join(","))
            }
        }
    };
    match (old, new) {
        (None, Some(new)) => vec![note(Action::Create, new)],
        (Some(old), None) => vec![note(Action::Remove, old)],
        (Some(_), Some(new)) => vec![note(Action::Update, new)],
        (None, None) => Vec::new(),
    }
}
