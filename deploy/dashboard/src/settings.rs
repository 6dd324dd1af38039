//! Describes the settings of a service, and how they differ between revisions. Pure.
//!
//! A value that may be a secret is compared, and never shown.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use skep_proto::conceal;
use skep_proto::spec::{Mode, Mount, MountSource, ServiceSpec};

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
    hide("Health check", &container.health);
    hide(
        "Privileges",
        &(
            &container.privileges,
            &container.namespaces,
            container.read_only,
        ),
    );
    hide(
        "Host names or DNS",
        &(&container.hostname, &container.hosts, &container.dns),
    );
    hide(
        "Stop settings",
        &(container.stop_signal, container.stop_grace, container.init),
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
    hide("Networks", &(&task.networks, spec.endpoint));
    hide("Ports", &spec.ports);
    hide(
        "Placement",
        &(
            &task.constraints,
            &task.spread,
            task.max_per_node,
            &task.generic,
        ),
    );
    hide(
        "Restart policy",
        &(&task.restart, task.fenced, spec.lost_after),
    );
    hide("Update settings", &(&spec.update, &spec.rollback));
    hide("Log driver", &task.log);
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
        new.labels
            .insert("skep.backup-dump".into(), "dump -phunter2".into());
        assert_eq!(
            changes(&old, &new),
            [
                "Command changed",
                "Image: web:1 \u{2192} web:2",
                "Label skep.backup-dump added",
                "Memory limit added: 64 MiB",
                "Variable A changed",
                "Variable B removed"
            ]
        );
        assert!(changes(&new, &new).is_empty());
    }
}
