//! Keeps a deploy from blanking a value only because a variable is not set, as in a shell that lacks a password. Pure.

use std::collections::BTreeMap;
use std::fmt;

use skep_proto::spec::{Mount, MountSource, ServiceSpec};

use super::desired::{Blank, DesiredFile, DesiredService, DesiredStack};
use super::location::ComposeError;

/// Where a spec holds a value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Field<'a> {
    Variable(&'a str),
    Label(&'a str),
    Key(&'static str),
    /// The source of the mount with this target.
    Mount(&'a str),
}

impl fmt::Display for Field<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Variable(name) => write!(f, "the variable {name}"),
            Self::Label(name) => write!(f, "the label {name}"),
            Self::Key(key) => write!(f, "the {key}"),
            Self::Mount(target) => write!(f, "the mount {target}"),
        }
    }
}

/// Refuses to replace a value of `old` by one that lacks a variable.
pub(super) fn check_service(
    blanks: &[Blank],
    old: &ServiceSpec,
    new: &ServiceSpec,
) -> Result<(), ComposeError> {
    if blanks.is_empty() {
        return Ok(());
    }

    let after = values(new);
    for (field, before) in values(old) {
        let value = after.get(&field).map_or("", String::as_str);
        if !before.is_empty()
            && before != value
            && let Some(blank) = blanks
                .iter()
                .find(|blank| blank.is_source(field, value, new))
        {
            return Err(blank.refusal(&format!("{field} of service {}", new.name)));
        }
    }
    Ok(())
}

/// Refuses to take a service off data whose name lacks `COMPOSE_PROJECT_NAME`, which is empty for `docker stack`.
pub(super) fn check_named_data(
    desired: &DesiredStack,
    service: &DesiredService,
    old: &ServiceSpec,
) -> Result<(), ComposeError> {
    let written = service.spec.task.container.mounts.iter();
    for mount in written.filter(|mount| desired.uses_name && !mount.read_only) {
        let mut earlier = old.task.container.mounts.iter();
        let earlier = earlier.find(|earlier| earlier.target == mount.target);
        let count = |source: &str| source.matches(&desired.stack).count();
        if let Some((before, after)) = earlier
            .and_then(Mount::data_source)
            .zip(mount.data_source())
            && count(after) > count(before)
        {
            return Err(ComposeError::new(
                &service.at,
                format!(
                    "service {} has its data in {before}, but would mount {after}, because COMPOSE_PROJECT_NAME is now the \
                     stack's name; write the name that you want without that variable",
                    old.name
                ),
            ));
        }
    }
    Ok(())
}

/// The same as [`check_service`] for a secret or config whose content changes.
pub(super) fn check_file(blanks: &[Blank], file: &DesiredFile) -> Result<(), ComposeError> {
    let is_source = |blank: &&Blank| {
        blank.key == "content" && file.content.as_deref() == Some(blank.text.as_bytes())
    };
    match blanks.iter().find(is_source) {
        Some(blank) => Err(blank.refusal(&format!("the content of {}", file.name))),
        None => Ok(()),
    }
}

fn values(spec: &ServiceSpec) -> BTreeMap<Field<'_>, String> {
    let container = &spec.task.container;
    let mut values = BTreeMap::from([
        (Field::Key("command"), container.args.join(" ")),
        (Field::Key("entrypoint"), container.entrypoint.join(" ")),
        (
            Field::Key("user"),
            container.user.clone().unwrap_or_default(),
        ),
        (
            Field::Key("hostname"),
            container.hostname.clone().unwrap_or_default(),
        ),
    ]);

    for (name, value) in container
        .env
        .iter()
        .filter_map(|entry| entry.split_once('='))
    {
        values.insert(Field::Variable(name), value.to_owned());
    }
    for (name, value) in container.labels.iter().chain(spec.labels.iter()) {
        values.insert(Field::Label(name), value.clone());
    }
    for mount in &container.mounts {
        if let MountSource::Bind { path, .. } = &mount.source {
            values.insert(Field::Mount(&mount.target), path.clone());
        }
    }
    values
}

/// A command loses its quotes and spaces when it is split into words.
fn bare(text: &str) -> String {
    text.replace(
        |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '\\'),
        "",
    )
}

impl Blank {
    /// Whether `value` in a field of `spec` comes from here.
    fn is_source(&self, field: Field<'_>, value: &str, spec: &ServiceSpec) -> bool {
        let container = &spec.task.container;
        match field {
            Field::Variable(name) | Field::Label(name) => {
                self.key == name && self.text == value || self.text == format!("{name}={value}")
            }
            Field::Key(key) => {
                let mut words = container.args.iter().chain(&container.entrypoint);
                self.key == key
                    && (bare(&self.text) == bare(value) || words.any(|word| *word == self.text))
            }
            Field::Mount(target) => {
                self.key == "source" && self.text == value
                    || self.text.starts_with(&format!("{value}:{target}"))
            }
        }
    }

    fn refusal(&self, what: &str) -> ComposeError {
        let name = &self.variable;
        ComposeError::new(
            &self.at,
            format!(
                "variable {name} is not set, which would change {what}; set it, or write ${{{name}:-}} if it may be empty"
            ),
        )
    }
}
