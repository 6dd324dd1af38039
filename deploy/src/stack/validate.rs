//! Checks the services of a stack by the manager's rules, and names the key that breaks one. Pure.

use skep_proto::ids::{ConfigId, NetworkId, SecretId};
use skep_proto::spec::{FileUse, NetworkUse, ServiceSpec};
use skep_proto::validate;

use super::compose::tree::Node;
use super::desired::{DesiredService, DesiredStack, ServiceKeys};
use super::location::ComposeError;

/// The keys that can set what an option of `service create` sets. An option that starts with one of these has its keys
/// too; the first match counts.
const KEYS: &[(&str, &[&str])] = &[
    ("IMAGE", &["image"]),
    ("ARGS", &["command", "entrypoint"]),
    ("--affinity", &["x-skep.affinity"]),
    ("--autoscale", &["x-skep.autoscale"]),
    ("--lost-after", &["x-skep.lost_after"]),
    ("--on-partition", &["x-skep.on_partition"]),
    ("--cap-add", &["cap_add"]),
    ("--cap-drop", &["cap_drop"]),
    ("--config", &["configs"]),
    ("--constraint", &["deploy.placement.constraints"]),
    ("--container-label", &["labels"]),
    ("--blkio", &["blkio_config"]),
    ("--cpu-period", &["cpu_period"]),
    ("--cpu-quota", &["cpu_quota"]),
    ("--cpu-shares", &["cpu_shares"]),
    ("--cpuset-cpus", &["cpuset"]),
    ("--device-", &["blkio_config"]),
    ("--device", &["devices"]),
    ("--dns-option", &["dns_opt"]),
    ("--dns-search", &["dns_search"]),
    ("--dns", &["dns"]),
    ("--endpoint-mode", &["deploy.endpoint_mode"]),
    ("--entrypoint", &["entrypoint", "command"]),
    ("--env", &["environment"]),
    (
        "--generic-resource",
        &["deploy.resources.reservations.generic_resources"],
    ),
    ("--group", &["group_add"]),
    ("--health-cmd", &["healthcheck.test"]),
    ("--health-interval", &["healthcheck.interval"]),
    ("--health-timeout", &["healthcheck.timeout"]),
    ("--health", &["healthcheck"]),
    ("--hostname", &["hostname"]),
    ("--host", &["extra_hosts"]),
    ("--label", &["deploy.labels"]),
    ("--limit-cpu", &["deploy.resources.limits.cpus", "cpus"]),
    (
        "--limit-memory",
        &["deploy.resources.limits.memory", "mem_limit"],
    ),
    ("--log", &["logging"]),
    ("--memory-swappiness", &["mem_swappiness"]),
    ("--memory-swap", &["memswap_limit"]),
    ("--mode", &["deploy.mode"]),
    ("--mount", &["volumes", "tmpfs"]),
    ("--network", &["networks"]),
    ("--placement-pref", &["deploy.placement.preferences"]),
    ("--publish", &["ports"]),
    ("--replicas", &["deploy.replicas", "scale"]),
    ("--restart", &["deploy.restart_policy"]),
    ("--rollback", &["deploy.rollback_config"]),
    ("--secret", &["secrets"]),
    ("--shm-size", &["shm_size"]),
    ("--stop-grace-period", &["stop_grace_period"]),
    ("--sysctl", &["sysctls"]),
    ("--ulimit", &["ulimits"]),
    ("--update", &["deploy.update_config"]),
    ("--userns", &["userns_mode"]),
    ("--user", &["user"]),
    ("--workdir", &["working_dir"]),
    ("post_start", &["post_start"]),
    ("pre_stop", &["pre_stop"]),
];

impl ServiceKeys {
    pub(super) fn of(service: &str, node: Option<&Node>) -> Self {
        let keys = KEYS.iter().flat_map(|(_, keys)| *keys);
        let located = keys.filter_map(|key| {
            let value = key.split('.').try_fold(node?, Node::get)?;
            Some((*key, value.at.clone()))
        });
        Self {
            service: service.to_owned(),
            locations: located.collect(),
        }
    }
}

impl DesiredService {
    /// Returns the error about what `option` of `service create` would set, located at its key.
    pub(super) fn refusal(&self, option: &str, reason: &str) -> ComposeError {
        let keys = KEYS.iter().find(|(name, _)| option.starts_with(name));
        let mut keys = keys.into_iter().flat_map(|(_, keys)| *keys);
        let service = &self.keys.service;
        match keys.find_map(|key| self.keys.locations.get_key_value(key)) {
            Some((key, at)) => ComposeError::new(at, format!("services.{service}.{key}: {reason}")),
            None => ComposeError::new(&self.at, format!("services.{service}: {reason}")),
        }
    }

    /// Checks the service as a replacement for `old`.
    pub(super) fn validate(&self, old: Option<&ServiceSpec>) -> Result<(), ComposeError> {
        validate::changed_service(&self.with_any_ids(), old)
            .map_err(|error| self.refusal(error.field, &error.reason.replace('\n', "\\n")))
    }

    /// Returns the whole spec, with made-up ids for what it refers to.
    pub(super) fn with_any_ids(&self) -> ServiceSpec {
        let mut spec = self.spec.clone();
        let networks = (1..)
            .zip(&self.networks)
            .map(|(id, (_, aliases))| NetworkUse {
                network: NetworkId::new(id),
                aliases: aliases.clone(),
            });
        spec.task.networks = networks.collect();
        let container = &mut spec.task.container;
        container.secrets = numbered(&self.secrets, SecretId::new);
        container.configs = numbered(&self.configs, ConfigId::new);
        spec
    }
}

fn numbered<I>(uses: &[FileUse<String>], id: fn(u128) -> I) -> Vec<FileUse<I>> {
    let each = (1..).zip(uses).map(|(number, used)| FileUse {
        id: id(number),
        name: used.name.clone(),
        target: used.target.clone(),
        uid: used.uid,
        gid: used.gid,
        mode: used.mode,
        revision: None,
    });
    each.collect()
}

impl DesiredStack {
    /// Checks the services as new ones. Converting leaves out the limits, which an existing service may be above.
    ///
    /// # Errors
    /// Fails with the first invalid key and its location.
    pub fn validate_as_new(&self) -> Result<(), ComposeError> {
        self.services
            .iter()
            .try_for_each(|service| service.validate(None))
    }
}
