//! Lists what a service spec uses outside its stack. Pure.
//!
//! Only what is named here as harmless is free. Every struct is taken apart without `..`, so a new field does not compile
//! until it has a rule, and a new `skep.*` label is refused.

use std::collections::BTreeSet;

use skep_proto::file::{File, FileKind};
use skep_proto::network::Predefined;
use skep_proto::spec::{
    CgroupOptions, ContainerSpec, IpcMode, Mount, MountSource, Namespaces, NetworkUse, PidMode,
    Privileges, Propagation, STACK_LABEL, Seccomp, ServiceSpec, TaskSpec, UsernsMode, VolumeUse,
};
use skep_proto::{glob, secret_env};

use super::reach::{Kind, Reach};
use super::{Access, Labels, stack_of};
use crate::plan::routes::{dependencies, requested};

/// The service options that act only on their service. The names in routes and affinities are checked separately.
const OPTIONS: &[&str] = &[
    "affinity",
    "backup",
    "backup-drill",
    "backup-drill-command",
    "backup-dump",
    "backup-dump-mount",
    "backup-exclude",
    "backup-keep",
    "backup-load",
    "backup-load-tolerance",
    "backup-max-pause",
    "backup-timezone",
    "image-port",
    "max-run-time",
    "on-volume-loss",
    "placement-strategy",
    "route",
    "route-drain",
    "schedule",
    "schedule-deadline",
    "schedule-overlap",
    "schedule-timezone",
    "spare-image",
    "stack.platform",
    "standby",
    "standby-failover",
    "update-max-error-rate",
    "update-min-requests",
    "volume-writers",
];
/// The labels that skep or a proxy acts on.
const RESERVED_LABELS: [&str; 3] = ["skep.", "traefik.", "com.docker.swarm."];
/// The others connect from the node's network, or write to its journal.
const LOG_DRIVERS: [&str; 4] = ["", "json-file", "local", "none"];
const ULIMITS: [&str; 4] = ["nofile", "nproc", "stack", "fsize"];
/// Containers have these by default. Hardened files drop all, and add some of them again.
const CAPABILITIES: [&str; 8] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "NET_BIND_SERVICE",
    "SETGID",
    "SETUID",
];

impl Access<'_> {
    pub(super) fn reach_of(&self, spec: &ServiceSpec) -> BTreeSet<Reach> {
        let mut survey = Survey {
            access: *self,
            spec,
            found: BTreeSet::new(),
        };
        survey.service();
        survey.found
    }
}

struct Survey<'a> {
    access: Access<'a>,
    spec: &'a ServiceSpec,
    found: BTreeSet<Reach>,
}

impl Survey<'_> {
    fn setting(&mut self, is_harmless: bool, name: &str, value: &dyn std::fmt::Debug) {
        if !is_harmless {
            self.found
                .insert(Reach::new(Kind::Setting, name).with(value));
        }
    }

    fn service(&mut self) {
        let ServiceSpec {
            labels,
            task,
            ports,
            name: _,
            mode: _,
            autoscale: _,
            endpoint: _,
            update: _,
            rollback: _,
            lost_after: _,
            echoes: _,
        } = self.spec;
        self.labels(labels, |key| {
            key.strip_prefix("skep.")
                .is_some_and(|option| OPTIONS.contains(&option))
        });
        self.task(task);
        self.routes();

        // A port that the managers choose is nobody else's.
        for port in ports {
            let reach = port
                .published
                .map(|number| Reach::new(Kind::Port, number.to_string()));
            self.found
                .extend(reach.map(|reach| reach.with((port.protocol, port.mode, port.address))));
        }
        for rule in &labels.options().placement.affinity {
            if !self.access.owns_name(&rule.service) {
                self.found
                    .insert(Reach::new(Kind::Service, rule.service.clone()));
            }
        }
    }

    fn labels(&mut self, labels: &Labels, is_harmless: fn(&str) -> bool) {
        for (key, value) in labels {
            let is_reserved = RESERVED_LABELS
                .iter()
                .any(|prefix| key.to_ascii_lowercase().starts_with(prefix));
            let names_other_stack = key == STACK_LABEL && Some(value) != stack_of(self.spec);
            if is_reserved && !is_harmless(key) || names_other_stack {
                self.found.insert(Reach::new(Kind::Label, key).with(value));
            }
        }
    }

    fn routes(&mut self) {
        let access = self.access;
        let state = access.state;
        for route in requested(state, self.spec) {
            // Any path would take a part of that site.
            let mut others = access
                .other_services()
                .flat_map(|other| requested(state, &other.spec));
            let is_shared = others.any(|other| glob::matches(&other.host, &route.host));
            let host = Reach::new(Kind::Host, &route.host).needing_name(is_shared);
            self.found
                .insert(host.with(is_shared.then(|| (route.url(), route.exact))));

            for name in route.secrets() {
                let file = state.file_named(FileKind::Secret, name);
                self.file(FileKind::Secret, name, file.map(AsRef::as_ref));
            }
            for name in dependencies::addresses(&route).map(|address| &address.service) {
                let has_own = state
                    .services_called(name)
                    .into_iter()
                    .any(|other| stack_of(&other.spec) == stack_of(self.spec));
                if !has_own && !access.owns_name(name) {
                    self.found.insert(Reach::new(Kind::Service, name));
                }
            }
        }
    }

    fn file(&mut self, kind: FileKind, name: &str, file: Option<&File>) {
        if !file.map_or_else(
            || self.access.owns_name(name),
            |file| self.access.owns_file(file),
        ) {
            self.found.insert(Reach::new(
                kind.into(),
                file.map_or(name, |file| &file.spec.name),
            ));
        }
    }

    fn task(&mut self, task: &TaskSpec) {
        let TaskSpec {
            container,
            networks,
            generic,
            log,
            limits: _,
            reservations: _,
            restart: _,
            constraints: _,
            spread: _,
            max_per_node: _,
            platforms: _,
            force: _,
            fenced: _,
        } = task;
        self.container(container);
        for used in networks {
            self.network(used);
        }
        self.setting(generic.is_empty(), "generic_resources", generic);
        self.setting(
            log.as_ref()
                .is_none_or(|log| LOG_DRIVERS.contains(&log.name.as_str())),
            "logging",
            log,
        );
    }

    fn network(&mut self, used: &NetworkUse) {
        let NetworkUse {
            network: id,
            aliases,
        } = used;
        let Some(network) = self.access.state.network(*id) else {
            let name = Predefined::of(*id)
                .map_or_else(|| id.to_string(), |network| network.name().to_owned());
            if name != "none" {
                self.found
                    .insert(Reach::new(Kind::Network, name).needing_name(true));
            }
            return;
        };
        if self.access.owns(&network.spec.labels) {
            return;
        }

        self.found
            .insert(Reach::new(Kind::Network, &network.spec.name));
        for name in aliases.iter().chain(&self.spec.task.container.hostname) {
            if self.access.takes_name(network, name) {
                self.found.insert(Reach::new(Kind::Alias, name).with(id));
            }
        }
    }

    fn container(&mut self, container: &ContainerSpec) {
        let ContainerSpec {
            image,
            labels,
            mounts,
            secrets,
            configs,
            dns,
            privileges,
            sysctls,
            ulimits,
            oom_score_adj,
            cgroup,
            namespaces,
            post_start,
            pre_stop,
            pull: _,
            entrypoint: _,
            args: _,
            env: _,
            hostname: _,
            user: _,
            groups: _,
            workdir: _,
            tty: _,
            read_only: _,
            init: _,
            stop_signal: _,
            stop_grace: _,
            health: _,
            hosts: _,
            shm_size: _,
        } = container;
        self.found.extend(self.access.image_reach(image));
        self.labels(labels, |key| key.starts_with(secret_env::LABEL));
        for mount in mounts {
            self.mount(mount);
        }

        let secrets = secrets.iter().map(|used| (used.id.into(), &used.name));
        for (id, name) in secrets.chain(configs.iter().map(|used| (used.id.into(), &used.name))) {
            let file = self.access.state.file(id);
            self.file(id.kind(), name, file.map(AsRef::as_ref));
        }

        self.privileges(privileges);
        let mut hooks = post_start.iter().chain(pre_stop);
        self.setting(!hooks.any(|hook| hook.privileged), "privileged", &());
        self.isolation(cgroup, namespaces);
        self.setting(
            !dns.servers.iter().any(|server| server.is_loopback()),
            "dns",
            &dns.servers,
        );
        self.setting(
            sysctls.keys().all(|name| name.starts_with("net.")),
            "sysctls",
            sysctls,
        );
        self.setting(
            ulimits
                .iter()
                .all(|limit| ULIMITS.contains(&limit.name.as_str())),
            "ulimits",
            ulimits,
        );
        self.setting(*oom_score_adj >= 0, "oom_score_adj", oom_score_adj);
    }

    fn mount(&mut self, mount: &Mount) {
        let Mount {
            source,
            read_only,
            target: _,
        } = mount;
        // A template can read labels, which a token may change.
        let inputs = |text: &str| {
            text.contains("{{")
                .then_some((&self.spec.name, &self.spec.labels))
        };
        match source {
            MountSource::Bind {
                path,
                propagation,
                recursive,
            } => {
                let reach = Reach::new(Kind::Bind, path).with((read_only, recursive, inputs(path)));
                self.found.insert(reach);
                self.setting(
                    matches!(propagation, Propagation::Private | Propagation::Rprivate),
                    "propagation",
                    source,
                );
            }
            MountSource::Volume(VolumeUse {
                name,
                subpath,
                driver,
                options,
                labels,
                no_copy: _,
                sticky: _,
            }) => {
                let option_inputs = options.values().find_map(|value| inputs(value));
                if let Some(name) = name
                    .as_ref()
                    .filter(|name| !self.access.owns_volume(self.spec, name))
                {
                    let reach =
                        Reach::new(Kind::Volume, name).with((read_only, subpath, inputs(name)));
                    self.found.insert(reach);
                }
                let is_plain =
                    options.is_empty() && driver.as_deref().is_none_or(|driver| driver == "local");
                self.setting(
                    is_plain,
                    "driver_opts",
                    &(name, driver, options, subpath, read_only, option_inputs),
                );
                self.labels(labels, |_| false);
            }
            MountSource::Tmpfs {
                options,
                size: _,
                mode: _,
            } => {
                self.setting(
                    options.iter().all(|option| option != "dev"),
                    "tmpfs",
                    options,
                );
            }
        }
    }

    fn privileges(&mut self, privileges: &Privileges) {
        let Privileges {
            cap_add,
            privileged,
            seccomp,
            devices,
            cap_drop: _,
            no_new_privileges: _,
        } = privileges;
        for name in cap_add {
            let name = name.to_ascii_uppercase();
            let name = name.trim_start_matches("CAP_");
            self.setting(
                CAPABILITIES.contains(&name),
                &format!("cap_add:{name}"),
                &(),
            );
        }
        for device in devices {
            self.setting(
                false,
                &format!("devices:{}", device.source),
                &device.permissions,
            );
        }
        self.setting(!privileged, "privileged", &());
        self.setting(*seccomp == Seccomp::Docker, "security_opt", seccomp);
    }

    fn isolation(&mut self, cgroup: &CgroupOptions, namespaces: &Namespaces) {
        let CgroupOptions {
            oom_kill_disable,
            cpu_shares: _,
            cpu_period: _,
            cpu_quota: _,
            cpuset_cpus: _,
            cpuset_mems: _,
            swap: _,
            swappiness: _,
            blkio_weight: _,
            disks: _,
        } = cgroup;
        self.setting(!oom_kill_disable, "oom_kill_disable", &());

        let Namespaces { pid, ipc, user } = namespaces;
        self.setting(*pid == PidMode::Private, "pid", pid);
        self.setting(
            matches!(ipc, IpcMode::Private | IpcMode::Shareable | IpcMode::None),
            "ipc",
            ipc,
        );
        self.setting(
            matches!(user, UsernsMode::Default | UsernsMode::Remap),
            "userns_mode",
            user,
        );
    }
}
