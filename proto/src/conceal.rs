//! Hides the values that may hold a password, for output that a user has not asked to see them in. Pure.
//!
//! `inspect` shows everything. Plans, histories, events, the dashboard and the read-only socket use this module.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::option::{self, ROUTE};
use crate::spec::{Hook, MountSource, PLATFORM_LABEL, ServiceSpec, profiles};
pub use crate::text::HIDDEN;
use crate::{route, secret_env};

/// The options whose value is a shell command.
const COMMANDS: [&str; 3] = [
    "skep.backup-dump",
    "skep.backup-load",
    "skep.backup-drill-command",
];
/// The labels with which skep names what a container or a job belongs to.
const IDENTITIES: [&str; 11] = [
    "skep.debugged-task",
    "skep.image",
    "skep.node.id",
    "skep.run-client",
    "skep.run-of",
    "skep.service",
    "skep.service.name",
    "skep.task",
    "skep.task.name",
    crate::option::IMAGE_PORT_LABEL,
    PLATFORM_LABEL,
];
/// Parts of the names of other programs' labels that hold a credential or a command.
const SENSITIVE_WORDS: [&str; 9] = [
    "auth", "command", "cred", "header", "key", "pass", "pwd", "secret", "token",
];

fn is_own(name: &str) -> bool {
    let start = name.get(.."skep.".len());
    start.is_some_and(|start| start.eq_ignore_ascii_case("skep."))
}

/// Returns the value of a label, hidden if the label is one of skep's own that may hold a password. Other programs read
/// their labels from the read-only socket, so those stay.
pub fn own_label<'a>(name: &str, value: &'a str) -> Cow<'a, str> {
    if !is_own(name) {
        return value.into();
    }
    if name == ROUTE.label {
        return route::concealed(value).into();
    }

    // A label that is not known may be a misspelled command.
    let is_option = option::ALL.iter().any(|option| option.label == name);
    let is_harmless = is_option && !COMMANDS.contains(&name)
        || IDENTITIES.contains(&name)
        || profiles::LABELS.contains(&name)
        || name.starts_with(secret_env::LABEL);
    if is_harmless { value } else { HIDDEN }.into()
}

/// Returns the value of any label as a person may see it.
pub fn label<'a>(name: &str, value: &'a str) -> Cow<'a, str> {
    if is_own(name) {
        return own_label(name, value);
    }
    let name = name.to_ascii_lowercase();
    // The login, the path or the query of a URL may be the secret.
    let is_sensitive =
        value.contains("://") || SENSITIVE_WORDS.iter().any(|word| name.contains(word));
    if is_sensitive { HIDDEN } else { value }.into()
}

/// Applies [`label`] to each.
pub fn labels(labels: &mut BTreeMap<String, String>) {
    for (name, value) in labels {
        *value = label(name, value).into_owned();
    }
}

/// Applies [`own_label`] to each.
pub fn own_labels(labels: &mut BTreeMap<String, String>) {
    for (name, value) in labels {
        *value = own_label(name, value).into_owned();
    }
}

/// Returns a spec with the same entries, but without the values of its variables, sensitive labels and driver options.
/// Its hooks are empty. Its other commands stay, because a caller names those in its own way.
pub fn settings(spec: &ServiceSpec) -> ServiceSpec {
    let hide = |options: &mut BTreeMap<String, String>| {
        options
            .values_mut()
            .for_each(|value| HIDDEN.clone_into(value));
    };

    let mut spec = spec.clone();
    labels(&mut spec.labels);
    if let Some(log) = &mut spec.task.log {
        hide(&mut log.options);
    }

    let container = &mut spec.task.container;
    labels(&mut container.labels);
    for variable in &mut container.env {
        variable.truncate(variable.find('=').unwrap_or(variable.len()));
    }
    for hook in container
        .post_start
        .iter_mut()
        .chain(&mut container.pre_stop)
    {
        *hook = Hook::default();
    }
    for mount in &mut container.mounts {
        if let MountSource::Volume(volume) = &mut mount.source {
            hide(&mut volume.options);
            labels(&mut volume.labels);
        }
    }
    spec
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_of_each_option_that_is_a_command_is_hidden() {
        let commands = option::ALL
            .iter()
            .filter(|option| option.value_name == "COMMAND");
        let commands = Vec::from_iter(commands.map(|option| option.label));
        assert_eq!(commands, COMMANDS);
    }

    #[test]
    fn a_label_is_shown_unless_it_may_hold_a_password() {
        let route = "https://a.test,port=80,request-header=\"X-Key: sesame, too\",auth=users";
        let shown_route = "https://a.test,port=80,request-header=(hidden),auth=users";
        let users = "traefik.http.middlewares.staff.basicauth.users";
        for (name, value, for_people, for_programs) in [
            ("tier", "front", "front", "front"),
            ("skep.schedule", "@daily", "@daily", "@daily"),
            ("skep.backup-dump", "dump -psesame", HIDDEN, HIDDEN),
            ("SKEP.backup-dmup", "dump -psesame", HIDDEN, HIDDEN),
            ("skep.route", route, shown_route, shown_route),
            ("skep.route", "https://me:sesame@a.test", HIDDEN, HIDDEN),
            (users, "ann:hash", HIDDEN, "ann:hash"),
            (
                "ping",
                "https://a.test/sesame",
                HIDDEN,
                "https://a.test/sesame",
            ),
            ("db", "pg://me:sesame@db", HIDDEN, "pg://me:sesame@db"),
        ] {
            assert_eq!(label(name, value), for_people);
            assert_eq!(own_label(name, value), for_programs);
        }
    }
}
