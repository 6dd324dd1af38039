//! Describes a service as the options that create it, for `inspect` and diffs. Pure.
//!
//! Every struct is fully destructured, so a new field is a compile error here.

use std::time::Duration;

use skep_proto::spec::{
    CgroupOptions, ContainerSpec, DnsConfig, EndpointMode, FailureAction, HealthCheck, HealthTest,
    Hook, Mode, Namespaces, PortSpec, Privileges, Protocol, PublishMode, PullPolicy,
    RestartCondition, RestartPolicy, STOP_GRACE, Seccomp, ServiceSpec, Swap, TaskSpec, Ulimit,
    UpdateConfig, UpdateOrder,
};
use skep_proto::unit::{bytes_text, cpus_text, duration_text, share_text};

use super::networks::NetworkNames;
use super::values::{device, file, host, mount, network, pair, words};
use crate::commands::docker;

/// An option of `skep service create` without its dashes, and its value (empty for a boolean flag).
///
/// Values without a flag appear as pseudo-options: `platform`, `force`, the hooks, and the `revision` of a secret or config.
pub(crate) type CliOption = (String, String);

/// Returns the options that create this spec: the image, arguments and replica count, and all non-default values.
pub(crate) fn typed(spec: &ServiceSpec, names: &NetworkNames) -> Vec<CliOption> {
    let ServiceSpec {
        name: _,
        labels,
        mode,
        autoscale,
        task,
        ports,
        endpoint,
        update,
        rollback,
        lost_after,
        // They have no effect, and no option.
        echoes: _,
    } = spec;
    let mut options = Options::default();
    options.container(&task.container);
    options.mode(*mode);
    options.each("autoscale", *autoscale);
    options.each("label", labels.iter().map(pair));
    options.each("publish", ports.iter().map(port));
    options.flag("endpoint-mode=dnsrr", *endpoint == EndpointMode::Dnsrr);
    options.time("lost-after", *lost_after, None);
    options.task(task, names);
    options.rollout("update", update);
    options.rollout("rollback", rollback);
    options.0
}

fn hook(hook: &Hook) -> String {
    let Hook {
        command,
        env,
        user,
        workdir,
        privileged,
    } = hook;
    let mut parts = Vec::from_iter(privileged.then(|| "--privileged".to_owned()));
    parts.extend(user.iter().map(|user| format!("--user={user}")));
    parts.extend(workdir.iter().map(|path| format!("--workdir={path}")));
    parts.extend(env.iter().map(|entry| format!("--env={entry}")));
    parts.extend(command.iter().cloned());
    words(&parts).unwrap_or_default()
}

fn ulimit(limit: &Ulimit) -> String {
    format!("{}={}:{}", limit.name, limit.soft, limit.hard)
}

#[derive(Default)]
struct Options(Vec<CliOption>);

impl Options {
    fn put(&mut self, name: &str, value: impl ToString) {
        self.0.push((name.to_owned(), value.to_string()));
    }

    fn each<T: ToString>(&mut self, name: &str, values: impl IntoIterator<Item = T>) {
        values.into_iter().for_each(|value| self.put(name, value));
    }

    /// Adds `option` if `given`. It is a boolean flag, or `name=value` with the only non-default value.
    fn flag(&mut self, option: &str, given: bool) {
        if given {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            self.put(name, value);
        }
    }

    fn time(&mut self, name: &str, value: Option<Duration>, default: Option<Duration>) {
        let value = value.filter(|_| value != default);
        self.each(name, value.map(duration_text));
    }

    fn mode(&mut self, mode: Mode) {
        match mode {
            Mode::Replicated { replicas } => self.put("replicas", replicas),
            Mode::Global => self.put("mode", "global"),
            Mode::GlobalJob => self.put("mode", "global-job"),
            Mode::ReplicatedJob {
                total,
                max_concurrent,
            } => {
                self.put("mode", "replicated-job");
                self.put("replicas", total);
                self.put("max-concurrent", max_concurrent);
            }
        }
    }

    fn rollout(&mut self, of: &str, config: &UpdateConfig) {
        let UpdateConfig {
            parallelism,
            delay,
            failure_action,
            monitor,
            max_failure_millionths,
            order,
            progress_deadline,
        } = config;
        let usual = UpdateConfig::default();
        let called = |option: &str| format!("{of}-{option}");
        let other = Some(*parallelism).filter(|it| *it != usual.parallelism);
        self.each(&called("parallelism"), other);
        self.time(&called("delay"), Some(*delay), Some(usual.delay));
        match failure_action {
            FailureAction::Auto => {}
            FailureAction::Pause => self.put(&called("failure-action"), "pause"),
            FailureAction::Continue => self.put(&called("failure-action"), "continue"),
            FailureAction::Rollback => self.put(&called("failure-action"), "rollback"),
        }
        self.time(&called("monitor"), Some(*monitor), Some(usual.monitor));
        let ratio = Some(*max_failure_millionths).filter(|it| *it != 0);
        self.each(&called("max-failure-ratio"), ratio.map(share_text));
        let start_first = *order == UpdateOrder::StartFirst;
        self.flag(&called("order=start-first"), start_first);
        self.time(&called("progress-deadline"), *progress_deadline, None);
    }

    fn task(&mut self, task: &TaskSpec, names: &NetworkNames) {
        let TaskSpec {
            container: _,
            limits,
            reservations,
            restart,
            constraints,
            networks,
            spread,
            max_per_node,
            platforms,
            generic,
            log,
            force,
            fenced,
        } = task;
        self.flag("on-partition=stop", *fenced);
        self.each("network", networks.iter().map(|used| network(used, names)));
        self.each("constraint", constraints);
        let preferences = spread.iter().map(|key| format!("spread={key}"));
        self.each("placement-pref", preferences);
        self.each("replicas-max-per-node", *max_per_node);
        self.each("limit-cpu", limits.nano_cpus.map(cpus_text));
        self.each("limit-memory", limits.memory.map(bytes_text));
        self.each("limit-pids", limits.pids);
        let reserved = |amount: u64| Some(amount).filter(|amount| *amount > 0);
        let (cpus, memory) = (
            reserved(reservations.nano_cpus),
            reserved(reservations.memory),
        );
        self.each("reserve-cpu", cpus.map(cpus_text));
        self.each("reserve-memory", memory.map(bytes_text));
        self.each("generic-resource", generic.iter().map(pair));
        self.restart(restart);
        if let Some(log) = log {
            self.put("log-driver", &log.name);
            self.each("log-opt", log.options.iter().map(pair));
        }
        self.each("platform", platforms);
        self.each("force", Some(*force).filter(|times| *times > 0));
    }

    fn restart(&mut self, restart: &RestartPolicy) {
        let RestartPolicy {
            condition,
            delay,
            max_attempts,
            window,
        } = restart;
        let usual = RestartPolicy::default();
        match condition {
            RestartCondition::Any => {}
            RestartCondition::OnFailure => self.put("restart-condition", "on-failure"),
            RestartCondition::None => self.put("restart-condition", "none"),
        }
        self.time("restart-delay", Some(*delay), Some(usual.delay));
        self.each("restart-max-attempts", *max_attempts);
        self.time("restart-window", Some(*window), Some(usual.window));
    }

    fn container(&mut self, container: &ContainerSpec) {
        let ContainerSpec {
            image,
            pull,
            entrypoint,
            args,
            env,
            labels,
            hostname,
            user,
            groups,
            workdir,
            tty,
            read_only,
            init,
            stop_signal,
            stop_grace,
            health,
            mounts,
            secrets,
            configs,
            hosts,
            dns,
            privileges,
            sysctls,
            ulimits,
            oom_score_adj,
            shm_size,
            cgroup,
            namespaces,
            post_start,
            pre_stop,
        } = container;
        self.put("image", docker::image(image));
        self.each("args", words(args));
        self.each("entrypoint", words(entrypoint));
        self.flag("pull=always", *pull == PullPolicy::Always);
        self.flag("pull=never", *pull == PullPolicy::Never);
        self.each("env", env);
        self.each("container-label", labels.iter().map(pair));
        self.each("hostname", hostname);
        self.each("user", user);
        self.each("group", groups);
        self.each("workdir", workdir);
        self.flag("tty", *tty);
        self.flag("read-only", *read_only);
        self.flag("init", *init);
        self.each("stop-signal", stop_signal.map(docker::signal));
        self.time("stop-grace-period", Some(*stop_grace), Some(STOP_GRACE));
        self.each("post-start", post_start.iter().map(hook));
        self.each("pre-stop", pre_stop.iter().map(hook));
        health.iter().for_each(|check| self.health(check));
        self.each("mount", mounts.iter().map(mount));
        self.each("secret", secrets.iter().map(file));
        self.each("config", configs.iter().map(file));
        let secrets = secrets.iter().map(|it| (&it.name, it.revision));
        let configs = configs.iter().map(|it| (&it.name, it.revision));
        for (name, revision) in secrets.chain(configs) {
            self.each(&format!("revision of {name}"), revision);
        }
        self.each("host", hosts.iter().map(host));
        self.dns(dns);
        self.privileges(privileges);
        self.each("sysctl", sysctls.iter().map(pair));
        self.each("ulimit", ulimits.iter().map(ulimit));
        let score = Some(*oom_score_adj).filter(|score| *score != 0);
        self.each("oom-score-adj", score);
        self.each("shm-size", shm_size.map(bytes_text));
        self.isolation(cgroup, namespaces);
    }

    fn isolation(&mut self, cgroup: &CgroupOptions, namespaces: &Namespaces) {
        let CgroupOptions {
            cpu_shares,
            cpu_period,
            cpu_quota,
            cpuset_cpus,
            cpuset_mems,
            swap,
            swappiness,
            oom_kill_disable,
            blkio_weight,
            disks,
        } = cgroup;
        let Namespaces { pid, ipc, user } = namespaces;
        for (name, value, default) in [
            ("cpu-shares", cpu_shares.to_string(), "0"),
            ("cpu-period", cpu_period.to_string(), "0"),
            ("cpu-quota", cpu_quota.to_string(), "0"),
            ("cpuset-cpus", cpuset_cpus.clone(), ""),
            ("cpuset-mems", cpuset_mems.clone(), ""),
            ("blkio-weight", blkio_weight.to_string(), "0"),
            ("pid", pid.to_string(), ""),
            ("ipc", ipc.to_string(), "private"),
            ("userns", user.to_string(), ""),
        ] {
            self.each(name, Some(value).filter(|it| it != default));
        }
        let swap = swap.map(|it| match it {
            Swap::Bytes(bytes) => bytes_text(bytes),
            Swap::Unlimited => "-1".to_owned(),
        });
        self.each("memory-swap", swap);
        self.each("memory-swappiness", *swappiness);
        self.flag("oom-kill-disable", *oom_kill_disable);
        for ((control, path), value) in disks {
            self.put(
                control.flag().trim_start_matches('-'),
                format!("{path}:{value}"),
            );
        }
    }

    fn health(&mut self, check: &HealthCheck) {
        let HealthCheck {
            test,
            interval,
            timeout,
            retries,
            start_period,
            start_interval,
        } = check;
        match test {
            None => {}
            Some(HealthTest::None) => self.flag("no-healthcheck", true),
            Some(HealthTest::Shell(line)) => self.put("health-cmd", line),
            Some(HealthTest::Command(program)) => self.each("health-cmd", words(program)),
        }
        self.time("health-interval", *interval, None);
        self.time("health-timeout", *timeout, None);
        self.each("health-retries", *retries);
        self.time("health-start-period", *start_period, None);
        self.time("health-start-interval", *start_interval, None);
    }

    fn dns(&mut self, dns: &DnsConfig) {
        let DnsConfig {
            servers,
            search,
            options,
        } = dns;
        self.each("dns", servers);
        self.each("dns-search", search);
        self.each("dns-option", options);
    }

    fn privileges(&mut self, privileges: &Privileges) {
        let Privileges {
            cap_add,
            cap_drop,
            privileged,
            no_new_privileges,
            seccomp,
            devices,
        } = privileges;
        self.each("cap-add", cap_add);
        self.each("cap-drop", cap_drop);
        self.flag("privileged", *privileged);
        self.flag("security-opt=no-new-privileges", *no_new_privileges);
        let unconfined = *seccomp == Seccomp::Unconfined;
        self.flag("security-opt=seccomp=unconfined", unconfined);
        self.each("device", devices.iter().map(device));
    }
}

fn port(port: &PortSpec) -> String {
    let protocol = match port.protocol {
        Protocol::Tcp => "",
        Protocol::Udp => "/udp",
    };
    let (target, published) = (port.target, port.published);
    match (port.mode, port.address) {
        (PublishMode::Ingress, None) => {
            let published = published.map_or_else(String::new, |port| format!("{port}:"));
            format!("{published}{target}{protocol}")
        }
        (mode, address) => {
            let mode = if mode == PublishMode::Host {
                ",mode=host"
            } else {
                ""
            };
            let address = address.map_or_else(String::new, |address| format!(",host_ip={address}"));
            let published = published.map_or_else(String::new, |port| format!(",published={port}"));
            let protocol = protocol.replace('/', ",protocol=");
            format!("target={target}{published}{protocol}{mode}{address}")
        }
    }
}
