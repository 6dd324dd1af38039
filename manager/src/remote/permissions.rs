//! Decides which calls a token role may make, from the table in `api`. Pure.

use skep_proto::token::TokenRole;

pub use crate::api::{CALLS, Permission};

/// Returns the permission that a call requires, or `None` if it is not available remotely.
pub fn permission_of(call: &str) -> Option<Permission> {
    let known = CALLS.iter().find(|(known, _)| *known == call);
    known.map(|(_, may)| *may)
}

/// Whether a call is known to be read-only.
pub fn only_reads(call: &str) -> bool {
    matches!(
        permission_of(call),
        Some(Permission::Read | Permission::ReadOrDeploy)
    )
}

/// Whether a role may make a call, without inspecting its message.
pub fn may(role: &TokenRole, call: &str) -> bool {
    match (permission_of(call), role) {
        (None, _) => false,
        (Some(_), TokenRole::Admin) => true,
        (Some(may), TokenRole::Read) => matches!(may, Permission::Read | Permission::ReadOrDeploy),
        (Some(may), TokenRole::Deploy(_)) => {
            matches!(may, Permission::Deploy | Permission::ReadOrDeploy)
        }
    }
}

/// The call in words: `/skep.v1.Control/ListNodes` is `list nodes`.
pub fn words(call: &str) -> String {
    let name = call.rsplit('/').next().unwrap_or(call);
    let mut words = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.push(letter.to_ascii_lowercase());
    }
    words
}

#[cfg(test)]
mod tests;
