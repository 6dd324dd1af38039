//! Describes the settings of a service, and how they differ between revisions. Pure.
//!
//! A value that may be a secret is compared, and never shown.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use skep_proto::conceal;
use skep_proto::spec::{Mode, Mount, MountSource, ServiceSpec};
use skep_proto::unit::duration_text;

use crate::views;

#[derive(PartialEq)]
enum Value {
    Shown(String),
    Hidden(String),
}

fn source(mount: &Mount) -> String {
    match &mount.source {
        MountSource::Bind { path, .. } => format!("bind {path}"),
        MountSource::Volume(volume) => {
            format!("volume {}", volume.name.as_deref().unwrap_or("(anonymous)"))
        }
        MountSource::Tmpfs { .. } => "tmpfs".to_owned(),
    }
}

pub(crate) fn mounts(spec: &ServiceSpec) -> Vec<views::Mount> {
    let rows = spec.task.container.mounts.iter().map(|mount| views::Mount {
        target: mount.target.clone(),
        source: source(mount),
        read_only: mount.read_only,
        in_backups: mount.can_be_backed_up()
            && (mount.is_anonymous() || spec.backed_up_mounts().any(|saved| saved == mount))
            && !spec.options().backup.excludes(&mount.target),
    });
    rows.collect()
}

/// Returns the limits and reservations that are set.
pub(crate) fn resources(spec: &ServiceSpec) -> Vec<(&'static str, String)> {
    let cpus = |nanos: u64| (nanos > 0).then(|| (nanos as f64 / 1e9).to_string());
    let memory = |bytes: u64| (bytes > 0).then(|| format!("{} MiB", bytes.div_ceil(1 << 20)));
    let task = &spec.task;
    let all = [
        ("CPU limit", task.limits.nano_cpus.and_then(cpus)),
        ("Memory limit", task.limits.memory.and_then(memory)),
        (
            "Process limit",
            task.limits.pids.map(|count| count.to_string()),
        ),
        ("CPU reservation", cpus(task.reservations.nano_cpus)),
        ("Memory reservation", memory(task.reservations.memory)),
    ];
    all.into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .collect()
}

fn values(spec: &ServiceSpec) -> BTreeMap<String, Value> {
    let task = &spec.task;
    let container = &task.container;
    let mut all = hidden_values(spec);

    let mut show = |name: &str, value: String| all.insert(name.to_owned(), Value::Shown(value));
    let digest = container
        .image
        .digest
        .map(|digest| format!("@{:.19}", digest.to_string()));
    show(
        "Image",
        format!("{}{}", container.image.name, digest.unwrap_or_default()),
    );
    show("Mode", mode(spec));
    show("Forced updates", task.force.to_string());
    for (name, value) in resources(spec) {
        show(name, value);
    }
    for mount in &container.mounts {
        let access = if mount.read_only { ", read-only" } else { "" };
        show(&format!("Mount {}", mount.target), source(mount) + access);
    }
    for (name, value) in policies(spec).into_iter().chain(container_settings(spec)) {
        if !value.is_empty() {
            show(&name, value);
        }
    }
    for (name, value) in &spec.labels {
        let is_public = conceal::label(name, value) == *value;
        let kind = if is_public {
            Value::Shown
        } else {
            Value::Hidden
        };
        all.insert(format!("Label {name}"), kind(value.clone()));
    }
    all
}

/// Returns the name of a variant as flags spell it: `StartFirst` is `start-first`.
fn word(variant: impl Debug) -> String {
    let mut word = String::new();
    for letter in format!("{variant:?}").chars() {
        if letter.is_uppercase() && !word.is_empty() {
            word.push('-');
        }
        word.push(letter.to_ascii_lowercase());
    }
    word
}

fn text_of(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

fn list_of(values: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(values.into_iter().map(|value| value.to_string())).join(", ")
}

/// Where tasks run, and how they are replaced. A setting that is not set is empty.
fn policies(spec: &ServiceSpec) -> Vec<(String, String)> {
    let task = &spec.task;
    let restart = &spec.task.restart;
    let ports = spec.ports.iter().map(|port| {
        let address = text_of(port.address.map(|address| format!("{address}:")));
        let protocol = word(port.protocol);
        let mode = word(port.mode);
        format!(
            "{address}{}:{}/{protocol} ({mode})",
            text_of(port.published),
            port.target
        )
    });
    let named = [
        ("Ports", list_of(ports)),
        ("Endpoint mode", word(spec.endpoint)),
        ("Constraints", list_of(&task.constraints)),
        ("Spread", list_of(&task.spread)),
        ("Replicas per node", text_of(task.max_per_node)),
        ("Restart condition", word(restart.condition)),
        ("Restart delay", duration_text(restart.delay)),
        ("Restart attempts", text_of(restart.max_attempts)),
        ("Restart window", duration_text(restart.window)),
        ("Lost after", text_of(spec.lost_after.map(duration_text))),
        (
            "Log driver",
            text_of(task.log.as_ref().map(|driver| &driver.name)),
        ),
    ];
    let mut all = Vec::from(named.map(|(name, value)| (name.to_owned(), value)));
    for (kind, config) in [("Update", &spec.update), ("Rollback", &spec.rollback)] {
        let named = [
            ("parallelism", config.parallelism.to_string()),
            ("delay", duration_text(config.delay)),
            ("failure action", word(config.failure_action)),
            ("monitor", duration_text(config.monitor)),
            (
                "failure ratio",
                (f64::from(config.max_failure_millionths) / 1e6).to_string(),
            ),
            ("order", word(config.order)),
            (
                "deadline",
                text_of(config.progress_deadline.map(duration_text)),
            ),
        ];
        all.extend(named.map(|(name, value)| (format!("{kind} {name}"), value)));
    }
    all
}

fn container_settings(spec: &ServiceSpec) -> Vec<(String, String)> {
    let container = &spec.task.container;
    let health = container.health.clone().unwrap_or_default();
    let time = |time: Option<Duration>| text_of(time.map(duration_text));
    let named = [
        ("Health interval", time(health.interval)),
        ("Health timeout", time(health.timeout)),
        ("Health retries", text_of(health.retries)),
        ("Health start period", time(health.start_period)),
        ("Health start interval", time(health.start_interval)),
        ("Stop grace period", duration_text(container.stop_grace)),
        ("Read-only", container.read_only.to_string()),
    ];
    named.map(|(name, value)| (name.to_owned(), value)).into()
}

fn hidden_values(spec: &ServiceSpec) -> BTreeMap<String, Value> {
    let task = &spec.task;
    let container = &task.container;
    let mut all = BTreeMap::new();

    let mut hide = |name: &str, value: &dyn Debug| {
        all.insert(name.to_owned(), Value::Hidden(format!("{value:?}")))
    };
    for variable in &container.env {
        let name = variable.split('=').next().unwrap_or_default();
        hide(&format!("Variable {name}"), variable);
    }
    for secret in &container.secrets {
        hide(&format!("Secret {}", secret.name), secret);
    }
    for config in &container.configs {
        hide(&format!("Config {}", config.name), config);
    }
    let command = (&container.entrypoint, &container.args, &container.workdir);
    hide("Command", &command);
    hide("User", &(&container.user, &container.groups));
    hide("Container labels", &container.labels);
    hide(
        "Health command",
        &container
            .health
            .as_ref()
            .and_then(|health| health.test.as_ref()),
    );
    hide(
        "Privileges",
        &(&container.privileges, &container.namespaces),
    );
    hide(
        "Host names or DNS",
        &(&container.hostname, &container.hosts, &container.dns),
    );
    hide(
        "Stop signal or init",
        &(container.stop_signal, container.init),
    );
    hide("Hooks", &(&container.post_start, &container.pre_stop));
    hide(
        "Kernel settings",
        &(
            &container.sysctls,
            &container.ulimits,
            &container.cgroup,
            container.shm_size,
        ),
    );
    hide("Networks", &task.networks);
    hide("Generic resources", &task.generic);
    hide("Fencing", &task.fenced);
    hide(
        "Log options",
        &task
            .log
            .as_ref()
            .map(|driver| &driver.options)
            .filter(|options| !options.is_empty()),
    );
    all
}

/// Returns a line for each setting that differs.
pub(crate) fn changes(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let [before, after] = [old, new].map(values);
    let mut lines = Vec::new();
    for name in BTreeSet::from_iter(before.keys().chain(after.keys())) {
        lines.push(match (before.get(name), after.get(name)) {
            (old, new) if old == new => continue,
            (Some(Value::Shown(old)), Some(Value::Shown(new))) => {
                format!("{name}: {old} \u{2192} {new}")
            }
            (None, Some(Value::Shown(new))) => format!("{name} added: {new}"),
            (Some(Value::Shown(old)), None) => format!("{name} removed: {old}"),
            (None, _) => format!("{name} added"),
            (_, None) => format!("{name} removed"),
            _ => format!("{name} changed"),
        });
    }
    if lines.is_empty() && old != new {
        lines.push("Other settings changed".to_owned());
    }
    lines
}

/// Describes how many tasks a service runs.
pub(crate) fn mode(spec: &ServiceSpec) -> String {
    match (spec.mode, spec.autoscale) {
        (_, Some(settings)) => format!("autoscaled ({settings})"),
        (Mode::Replicated { replicas }, _) => format!("replicated ({replicas})"),
        (Mode::Global, _) => "global".to_owned(),
        (Mode::ReplicatedJob { .. }, _) => "replicated job".to_owned(),
        (Mode::GlobalJob, _) => "global job".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::{ContainerSpec, TaskSpec};

    use super::*;

    #[test]
    fn a_difference_names_variables_and_shows_none_of_their_values() {
        let mut old = ServiceSpec::new("web", TaskSpec::new(ContainerSpec::new("web:1")));
        old.task.container.env = vec!["A=hunter1".into(), "B=hunter1".into()];
        let mut new = ServiceSpec::new("web", TaskSpec::new(ContainerSpec::new("web:2")));
        new.task.container.env = vec!["A=hunter2".into()];
        new.task.container.args = vec!["-phunter2".into()];
        new.task.limits.memory = Some(64 << 20);
        new.update.order = skep_proto::spec::UpdateOrder::StartFirst;
        old.update.order = skep_proto::spec::UpdateOrder::StopFirst;
        new.labels
            .insert("skep.backup-dump".into(), "dump -phunter2".into());
        assert_eq!(
            changes(&old, &new),
            [
                "Command changed",
                "Image: web:1 \u{2192} web:2",
                "Label skep.backup-dump added",
                "Memory limit added: 64 MiB",
                "Update order: stop-first \u{2192} start-first",
                "Variable A changed",
                "Variable B removed"
            ]
        );
        assert!(changes(&new, &new).is_empty());
    }
}
