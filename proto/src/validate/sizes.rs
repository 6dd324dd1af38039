//! Checks the sizes and counts of a spec against the limits. Pure.
//!
//! A stored object may be above a limit that is newer than it is. It can still be changed, as long as what is above
//! the limit does not grow.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Invalid;
use crate::constraint::{Constraint, Key};
use crate::limits::{
    ALIAS, ARGUMENT, ARGUMENTS, CONSTRAINTS, DURATION, DYNAMIC_PORTS, ENTRIES, IMAGE, LABEL_KEY,
    LABELS, LABELS_SIZE, Limit, NAME, NETWORKS, NODE_RESOURCES, NODE_ROUTES, NODE_VOLUMES,
    PORT_BACKENDS, PORTS, SPEC, TEXT, spec_size,
};
use crate::node::NodeDescription;
use crate::spec::{
    ContainerSpec, FileUse, HealthTest, Mode, Mount, MountSource, PublishMode, ServiceSpec,
    TaskSpec,
};

type Map = BTreeMap<String, String>;

/// Checks the sizes and counts of a service spec that is new or replaces `old`.
///
/// # Errors
/// Names the first field that is past its limit.
pub fn service_sizes(spec: &ServiceSpec, old: Option<&ServiceSpec>) -> Result<(), Invalid> {
    Sizes::of(spec).check(old.map(Sizes::of).as_ref())
}

/// Checks labels that are new or replace `old`.
///
/// # Errors
/// Names the limit that they are past.
pub fn labels(field: &'static str, labels: &Map, old: Option<&Map>) -> Result<(), Invalid> {
    labels_within(LABELS_SIZE, field, labels, old)
}

/// Checks what a node reports of itself, which is new or replaces `old`.
///
/// # Errors
/// Names the first field that is past its limit.
pub fn node_description(
    new: &NodeDescription,
    old: Option<&NodeDescription>,
) -> Result<(), Invalid> {
    let of = |it: &NodeDescription| {
        let mut sizes = Sizes::default();
        sizes.texts("node", [&it.hostname, &it.os, &it.arch, &it.engine]);
        sizes.labels("--label", LABELS_SIZE, &it.labels);
        sizes.add("routes", NODE_ROUTES, it.routes.len());
        sizes.add("--node-generic-resource", ENTRIES, it.generic.len());
        sizes.texts("--node-generic-resource", it.generic.keys());
        let names = it.generic.keys().map(String::len);
        sizes.add("--node-generic-resource", NODE_RESOURCES, names.sum());
        sizes
    };
    of(new).check(old.map(of).as_ref())
}

/// Checks the names of all named volumes of a node.
///
/// # Errors
/// Names the limit.
pub fn node_volumes<'a>(names: impl IntoIterator<Item = &'a String>) -> Result<(), Invalid> {
    NODE_VOLUMES.check("volumes", names.into_iter().map(|it| it.len() + 8).sum())
}

/// Checks the options and labels of a volume that is created by hand.
///
/// # Errors
/// Names the first field that is past its limit.
pub fn volume_sizes(options: &Map, labels: &Map) -> Result<(), Invalid> {
    let mut sizes = Sizes::default();
    sizes.map("--opt", options);
    sizes.labels("--label", LABELS_SIZE, labels);
    sizes.check(None)
}

/// Checks a duration.
///
/// # Errors
/// Names the field and the limit.
pub fn duration(field: &'static str, value: Duration) -> Result<(), Invalid> {
    DURATION.check(field, seconds(value))
}

fn seconds(duration: Duration) -> usize {
    usize::try_from(duration.as_secs()).unwrap_or(usize::MAX)
}

pub(super) fn labels_within(
    size: Limit,
    field: &'static str,
    labels: &Map,
    old: Option<&Map>,
) -> Result<(), Invalid> {
    let of = |labels| {
        let mut sizes = Sizes::default();
        sizes.labels(field, size, labels);
        sizes
    };
    of(labels).check(old.map(of).as_ref())
}

/// The largest value of each field that is past a limit, in the order of measuring.
#[derive(Default)]
struct Sizes(Vec<(&'static str, Limit, usize)>);

impl Sizes {
    fn of(spec: &ServiceSpec) -> Self {
        let mut sizes = Self::default();
        sizes.add("--name", NAME, spec.name.len());
        sizes.labels("--label", LABELS_SIZE, &spec.labels);
        sizes.ports(spec);
        sizes.durations(spec);
        sizes.task(&spec.task);
        sizes.container(&spec.task.container);
        let whole = "the service (--env, --label, --publish and all other options)";
        sizes.add(whole, SPEC, spec_size(spec));
        sizes
    }

    fn check(&self, old: Option<&Self>) -> Result<(), Invalid> {
        self.0.iter().try_for_each(|(field, limit, value)| {
            let mut before = old.into_iter().flat_map(|old| &old.0);
            if before.any(|it| (it.0, it.1) == (*field, *limit) && it.2 >= *value) {
                return Ok(());
            }
            limit.check(field, *value)
        })
    }

    fn add(&mut self, field: &'static str, limit: Limit, value: usize) {
        if value <= limit.max {
            return;
        }
        match self.0.iter_mut().find(|it| (it.0, it.1) == (field, limit)) {
            Some(known) => known.2 = known.2.max(value),
            None => self.0.push((field, limit, value)),
        }
    }

    fn texts<'a>(&mut self, field: &'static str, texts: impl IntoIterator<Item = &'a String>) {
        for text in texts {
            self.add(field, TEXT, text.len());
        }
    }

    fn list(&mut self, field: &'static str, list: &[String]) {
        self.add(field, ENTRIES, list.len());
        self.texts(field, list);
    }

    fn map(&mut self, field: &'static str, map: &Map) {
        self.add(field, ENTRIES, map.len());
        self.texts(field, map.keys().chain(map.values()));
    }

    fn arguments(&mut self, field: &'static str, words: &[String]) {
        self.add(field, ARGUMENTS, words.len());
        for word in words {
            self.add(field, ARGUMENT, word.len());
        }
    }

    fn labels(&mut self, field: &'static str, size: Limit, labels: &Map) {
        self.add(field, LABELS, labels.len());
        for key in labels.keys() {
            self.add(field, LABEL_KEY, key.len());
        }
        let bytes = labels.iter().map(|(key, value)| key.len() + value.len());
        self.add(field, size, bytes.sum());
    }

    fn durations(&mut self, spec: &ServiceSpec) {
        let (update, rollback, restart) = (&spec.update, &spec.rollback, &spec.task.restart);
        let health = spec.task.container.health.clone().unwrap_or_default();
        for (field, duration) in [
            ("--update-delay", Some(update.delay)),
            ("--update-monitor", Some(update.monitor)),
            ("--update-progress-deadline", update.progress_deadline),
            ("--rollback-delay", Some(rollback.delay)),
            ("--rollback-monitor", Some(rollback.monitor)),
            ("--rollback-progress-deadline", rollback.progress_deadline),
            ("--restart-delay", Some(restart.delay)),
            ("--restart-window", Some(restart.window)),
            ("--stop-grace-period", Some(spec.task.container.stop_grace)),
            ("--lost-after", spec.lost_after),
            ("--health-interval", health.interval),
            ("--health-timeout", health.timeout),
            ("--health-start-period", health.start_period),
            ("--health-start-interval", health.start_interval),
        ] {
            self.add(field, DURATION, seconds(duration.unwrap_or_default()));
        }
    }

    fn ports(&mut self, spec: &ServiceSpec) {
        self.add("--publish", PORTS, spec.ports.len());
        let dynamic = spec.ports.iter().filter(|it| it.published.is_none());
        self.add("--publish", DYNAMIC_PORTS, dynamic.count());
        let ingress = spec.ports.iter();
        let ingress = ingress.filter(|it| it.mode == PublishMode::Ingress);
        let tasks = match spec.mode {
            Mode::Replicated { replicas } => replicas,
            Mode::ReplicatedJob {
                total,
                max_concurrent,
            } => total.min(max_concurrent),
            Mode::Global | Mode::GlobalJob => 1,
        };
        let backends = ingress.count().saturating_mul(tasks as usize);
        self.add("--publish and --replicas", PORT_BACKENDS, backends);
    }

    fn task(&mut self, spec: &TaskSpec) {
        let constraints = self.constraints(&spec.constraints);
        self.add("--constraint", CONSTRAINTS, constraints);
        for key in &spec.spread {
            self.texts("--placement-pref", label_of(key));
        }
        self.add("--network", NETWORKS, spec.networks.len());
        for used in &spec.networks {
            self.add("--network alias", ENTRIES, used.aliases.len());
            for alias in &used.aliases {
                self.add("--network alias", ALIAS, alias.len());
            }
        }
        self.add("--generic-resource", ENTRIES, spec.generic.len());
        self.texts("--generic-resource", spec.generic.keys());
        // The size of a spec leaves them out.
        let platforms = spec.platforms.iter().map(|it| it.os.len() + it.arch.len());
        self.add("platforms", ENTRIES, spec.platforms.len());
        self.add("platforms", TEXT, platforms.sum());
        if let Some(log) = &spec.log {
            self.texts("--log-driver", [&log.name]);
            self.map("--log-opt", &log.options);
        }
    }

    /// Returns their number, alternatives included.
    fn constraints(&mut self, constraints: &[Constraint]) -> usize {
        let each = constraints.iter().map(|it| {
            self.texts("--constraint", label_of(&it.key));
            self.texts("--constraint", [&it.value]);
            1 + self.constraints(&it.or)
        });
        each.sum()
    }

    fn container(&mut self, spec: &ContainerSpec) {
        self.add("IMAGE", IMAGE, spec.image.name.len());
        self.arguments("--entrypoint", &spec.entrypoint);
        self.arguments("ARGS", &spec.args);
        self.arguments("--env", &spec.env);
        match spec.health.as_ref().and_then(|it| it.test.as_ref()) {
            Some(HealthTest::Command(words)) => self.arguments("--health-cmd", words),
            Some(HealthTest::Shell(line)) => self.add("--health-cmd", ARGUMENT, line.len()),
            Some(HealthTest::None) | None => {}
        }
        for (key, hook) in spec.hooks() {
            self.arguments(key, &hook.command);
            self.arguments(key, &hook.env);
            self.texts(key, hook.user.iter().chain(&hook.workdir));
        }
        self.labels("--container-label", LABELS_SIZE, &spec.labels);
        self.texts("--hostname", &spec.hostname);
        self.texts("--user", &spec.user);
        self.texts("--workdir", &spec.workdir);
        self.list("--group", &spec.groups);
        self.add("--mount", ENTRIES, spec.mounts.len());
        spec.mounts.iter().for_each(|mount| self.mount(mount));
        self.files("--secret", &spec.secrets);
        self.files("--config", &spec.configs);
        self.add("--host", ENTRIES, spec.hosts.len());
        self.texts("--host", spec.hosts.iter().map(|(name, _)| name));
        self.add("--dns", ENTRIES, spec.dns.servers.len());
        self.list("--dns-search", &spec.dns.search);
        self.list("--dns-option", &spec.dns.options);
        self.list("--cap-add", &spec.privileges.cap_add);
        self.list("--cap-drop", &spec.privileges.cap_drop);
        self.add("--device", ENTRIES, spec.privileges.devices.len());
        for it in &spec.privileges.devices {
            self.texts("--device", [&it.source, &it.target, &it.permissions]);
        }
        self.map("--sysctl", &spec.sysctls);
        self.add("--ulimit", ENTRIES, spec.ulimits.len());
        self.texts("--ulimit", spec.ulimits.iter().map(|it| &it.name));
        self.texts("--cpuset-cpus", [&spec.cgroup.cpuset_cpus]);
        self.texts("--cpuset-mems", [&spec.cgroup.cpuset_mems]);
        self.add("block I/O options", ENTRIES, spec.cgroup.disks.len());
        self.texts(
            "block I/O options",
            spec.cgroup.disks.keys().map(|(_, path)| path),
        );
        self.texts("--pid", [&spec.namespaces.pid.to_string()]);
        self.texts("--ipc", [&spec.namespaces.ipc.to_string()]);
    }

    fn mount(&mut self, mount: &Mount) {
        self.texts("--mount", [&mount.target]);
        match &mount.source {
            MountSource::Bind { path, .. } => self.texts("--mount", [path]),
            MountSource::Volume(it) => {
                let named = [&it.name, &it.subpath, &it.driver];
                self.texts("--mount", named.into_iter().flatten());
                self.map("--mount volume-opt", &it.options);
                self.labels("--mount volume-label", LABELS_SIZE, &it.labels);
            }
            MountSource::Tmpfs { options, .. } => self.list("--mount tmpfs-options", options),
        }
    }

    fn files<I>(&mut self, field: &'static str, files: &[FileUse<I>]) {
        self.add(field, ENTRIES, files.len());
        for used in files {
            self.texts(field, [&used.name, &used.target]);
        }
    }
}

fn label_of(key: &Key) -> Option<&String> {
    match key {
        Key::Label(name) | Key::EngineLabel(name) => Some(name),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_input_adds_no_line_to_an_error() {
        let error = crate::validate::name("--name", "a\nb")
            .unwrap_err()
            .to_string();
        assert!(error.contains("a\\nb") && !error.contains('\n'), "{error}");
    }

    #[test]
    fn node_reports_are_limited() {
        let with = |labels: usize| NodeDescription {
            labels: (0..labels)
                .map(|it| (it.to_string(), String::new()))
                .collect(),
            ..NodeDescription::default()
        };
        let over = with(LABELS.max + 1);
        assert_eq!(node_description(&with(LABELS.max), None), Ok(()));
        assert_eq!(node_description(&over, None).unwrap_err().field, "--label");
        assert_eq!(node_description(&over, Some(&over)), Ok(()));
        let names = (0..=NODE_RESOURCES.max / TEXT.max).map(|it| (format!("{it:0$}", TEXT.max), 1));
        let many = NodeDescription {
            generic: names.collect(),
            ..NodeDescription::default()
        };
        let refused = node_description(&many, None).unwrap_err();
        assert!(refused.reason.starts_with(NODE_RESOURCES.what), "{refused}");
        assert!(volume_sizes(&Map::new(), &over.labels).is_err());
        let names = vec!["x".repeat(120); NODE_VOLUMES.max / 128 + 1];
        assert_eq!(node_volumes(&names[1..]), Ok(()));
        assert!(node_volumes(&names).is_err());
    }

    #[test]
    fn a_stored_spec_above_a_limit_can_change_but_not_grow() {
        let with = |variables: usize, replicas| {
            let mut spec = ServiceSpec::new("web", TaskSpec::new(ContainerSpec::new("web")));
            spec.task.container.env = vec!["A=1".to_owned(); variables];
            spec.mode = Mode::Replicated { replicas };
            spec
        };
        let stored = with(ARGUMENTS.max + 10, 1);
        let check = |new| service_sizes(&new, Some(&stored)).map_err(|it| it.field);
        assert!(service_sizes(&stored, None).is_err());
        assert_eq!(check(with(ARGUMENTS.max + 10, 500)), Ok(()));
        assert_eq!(check(with(ARGUMENTS.max + 5, 1)), Ok(()));
        assert_eq!(check(with(ARGUMENTS.max + 11, 1)), Err("--env"));
    }
}
