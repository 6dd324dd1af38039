//! Imports a service: mode, placement, resources, networks and ports. Pure.

use skep_docker::model::{self, NetworkUse, ServiceSpec, Unread, given, to_json};
use skep_proto::spec::Swap;
use skep_proto::unit;

use super::container::container;
use super::draft::{Draft, duration};
use super::nodes::Nodes;
use super::shared::Shared;

/// Fields that need no note: a node always creates a missing directory, and a custom profile has its own note.
const NOT_NOTED: [&str; 2] = ["CreateMountpoint", "Profile"];

/// Returns the networks that a service is attached to.
pub fn networks_of(spec: &ServiceSpec) -> Vec<NetworkUse> {
    let legacy = spec.networks.iter().flatten();
    spec.task.networks.iter().chain(legacy).cloned().collect()
}

/// Imports a service. Returns `false` if skep cannot run it at all.
pub fn service(
    draft: &mut Draft<'_>,
    spec: ServiceSpec,
    mut unread: Unread,
    shared: &mut Shared<'_>,
    nodes: &Nodes,
) -> bool {
    let (used, task) = (networks_of(&spec), spec.task);
    if !matches!(task.runtime.as_str(), "" | "container") {
        let reason = "its runtime is not a container; the whole service is left out";
        draft.lose("", reason);
        return false;
    }
    if !container(draft, task.container.unwrap_or_default(), shared) {
        return false;
    }
    mode(draft, spec.mode);
    draft.put_labels(&["deploy", "labels"], spec.labels);
    resources(draft, task.resources);
    restart(draft, task.restart.unwrap_or_default());
    placement(draft, task.placement, nodes);
    update(draft, "update_config", spec.update.unwrap_or_default());
    update(draft, "rollback_config", spec.rollback.unwrap_or_default());
    if let Some(log) = task.log {
        let options = log.options.iter();
        let options = options.map(|(name, value)| (name.as_str(), draft.text(value)));
        let driver = log.name.and_then(given);
        let mut entries = vec![("options", draft.map(options))];
        entries.extend(driver.map(|name| ("driver", draft.text(name))));
        draft.put(&["logging"], draft.map(entries));
    }
    networks(draft, used, shared);
    endpoint(draft, spec.endpoint);
    unread.fields.retain(|it| !NOT_NOTED.contains(&&*it.key));
    draft.lose_unread(unread);
    true
}

fn mode(draft: &mut Draft<'_>, mode: model::Mode) {
    let replicas = mode.replicated.map(|it| it.replicas.unwrap_or(1));
    draft.put_plain(&["deploy", "replicas"], replicas);
    for (global, word) in [(mode.global, "global"), (mode.global_job, "global-job")] {
        draft.put_text(&["deploy", "mode"], global.map(|_| word.to_owned()));
    }
    if let Some(job) = mode.replicated_job {
        let at_once = job.max_concurrent.and_then(given).unwrap_or(1);
        let total = job.total.and_then(given).unwrap_or(at_once);
        let entries = [
            ("mode", draft.text("replicated-job")),
            ("replicas", draft.plain(total)),
        ];
        draft.put(&["deploy"], draft.map(entries));
        if at_once < total {
            let reason = format!(
                "a compose file cannot limit how many of the {total} tasks run at once; the limit was {at_once} \
                 (skep service update --max-concurrent {at_once})"
            );
            draft.lose("deploy", &reason);
        }
    }
}

fn resources(draft: &mut Draft<'_>, mut it: model::TaskResources) {
    let path = |kind, key| ["deploy", "resources", kind, key];
    let (limits, reserved) = (
        std::mem::take(&mut it.limits),
        std::mem::take(&mut it.reservations),
    );
    let amounts = |draft: &mut Draft<'_>, kind, cpus, memory: u64| {
        draft.put_text(&path(kind, "cpus"), given(cpus).map(unit::cpus_text));
        draft.put_plain(&path(kind, "memory"), given(memory));
    };
    amounts(draft, "limits", limits.nano_cpus, limits.memory);
    // Compose counts the memory too.
    let swap = it.swap.take_if(|_| limits.memory > 0);
    let total = swap.map(|it| Swap::from_number(it).plus(limits.memory));
    draft.put_plain(&["memswap_limit"], total);
    draft.put_plain(&path("limits", "pids"), limits.pids.filter(|it| *it > 0));
    amounts(draft, "reservations", reserved.nano_cpus, reserved.memory);
    for mut generic in reserved.generic.into_iter().flatten() {
        if let Some(amount) = generic.discrete.take() {
            let (kind, value) = (draft.text(amount.kind), draft.plain(amount.value));
            let amount = draft.map([("kind", kind), ("value", value)]);
            let item = draft.map([("discrete_resource_spec", amount)]);
            draft.push(&path("reservations", "generic_resources"), item);
        }
        draft.lose_rest("Reservations.GenericResources.", to_json(&generic));
    }
    let swappiness = it.swappiness.take().filter(|it| *it >= 0);
    draft.put_plain(&["mem_swappiness"], swappiness);
    draft.lose_rest("Resources.", to_json(&it));
}

fn restart(draft: &mut Draft<'_>, policy: model::RestartPolicy) {
    let path = |key| ["deploy", "restart_policy", key];
    draft.put_text(&path("condition"), policy.condition);
    draft.put_text(&path("delay"), policy.delay.map(duration));
    draft.put_plain(&path("max_attempts"), given(policy.max_attempts));
    draft.put_text(&path("window"), policy.window.map(duration));
}

/// Platforms are not imported, since they are derived from the image.
fn placement(draft: &mut Draft<'_>, placement: model::Placement, nodes: &Nodes) {
    let path = |key| ["deploy", "placement", key];
    for constraint in placement.constraints {
        match nodes.constraint(&constraint) {
            Ok(constraint) => draft.push_texts(&path("constraints"), vec![constraint]),
            Err(reason) => draft.lose("deploy.placement.constraints", &reason),
        }
    }
    for preference in placement.preferences.into_iter().flatten() {
        let spread = draft.text(preference.spread.descriptor);
        draft.push(&path("preferences"), draft.map([("spread", spread)]));
    }
    let limit = placement.max_replicas.and_then(given);
    draft.put_plain(&path("max_replicas_per_node"), limit);
}

fn update(draft: &mut Draft<'_>, key: &str, config: model::UpdateConfig) {
    let path = |below| ["deploy", key, below];
    draft.put_plain(&path("parallelism"), config.parallelism);
    draft.put_text(&path("delay"), given(config.delay).map(duration));
    draft.put_text(&path("failure_action"), config.failure_action);
    draft.put_text(&path("monitor"), given(config.monitor).map(duration));
    draft.put_plain(&path("max_failure_ratio"), config.max_failure_ratio);
    draft.put_text(&path("order"), config.order);
}

fn networks(draft: &mut Draft<'_>, used: Vec<NetworkUse>, shared: &mut Shared<'_>) {
    // Without this key, the service would be attached to the stack's default network.
    draft.put(&["networks"], draft.map([]));
    for network in used {
        let aliases = given(network.aliases).map(|it| ("aliases", draft.texts(it)));
        match shared.network(&network.target) {
            Ok(key) => _ = draft.put(&["networks", &key], draft.map(aliases)),
            Err(reason) => draft.lose("networks", &reason),
        }
    }
}

fn endpoint(draft: &mut Draft<'_>, endpoint: model::EndpointSpec) {
    let mode = Some(endpoint.mode).filter(|mode| mode != "vip");
    draft.put_text(&["deploy", "endpoint_mode"], mode);
    for port in endpoint.ports {
        let word = |text: &str, usual| draft.text(given(text).unwrap_or(usual));
        let mut entries = vec![
            ("target", draft.plain(port.target)),
            ("protocol", word(&port.protocol, "tcp")),
            ("mode", word(&port.mode, "ingress")),
        ];
        entries.extend(given(port.published).map(|it| ("published", draft.text(it.to_string()))));
        draft.push(&["ports"], draft.map(entries));
    }
}
