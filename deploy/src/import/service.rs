//! Imports a service: mode, placement, resources, networks and ports. Pure.

use std::time::Duration;

use serde_json::Value;
use skep_docker::DockerFields;
use skep_proto::spec::Swap;
use skep_proto::unit;

use super::container::container;
use super::draft::Draft;
use super::keys::is_own_label;
use super::nodes::Nodes;
use super::shared::Shared;

/// Returns the ids of the networks that a service is attached to.
pub fn networks_of(service: &Value) -> Vec<String> {
    let spec = &service["Spec"];
    let lists = [&spec["TaskTemplate"]["Networks"], &spec["Networks"]];
    let used = lists.into_iter().filter_map(Value::as_array).flatten();
    let ids = used.filter_map(|used| used["Target"].as_str());
    ids.map(str::to_owned).collect()
}

/// Imports a service. Returns `false` if skep cannot run it at all.
pub fn service(
    draft: &mut Draft<'_>,
    mut service: DockerFields,
    shared: &mut Shared<'_>,
    nodes: &Nodes,
) -> bool {
    let mut spec = service.below("Spec");
    let mut task = spec.below("TaskTemplate");
    if task
        .text("Runtime")
        .is_some_and(|runtime| runtime != "container")
    {
        draft.lose(
            "",
            "its runtime is not a container; the whole service is left out",
        );
        return false;
    }
    if !container(draft, task.below("ContainerSpec"), shared) {
        return false;
    }
    mode(draft, &mut spec);
    let mut labels = spec.table("Labels");
    labels.retain(|name, _| is_own_label(name));
    draft.put_table(&["deploy", "labels"], labels);
    resources(draft, &mut task);
    restart(draft, &mut task);
    placement(draft, &mut task, nodes);
    updates(draft, &mut spec);
    logging(draft, &mut task);
    let mut used = task.items("Networks");
    used.extend(spec.items("Networks"));
    networks(draft, used, shared);
    endpoint(draft, &mut spec);
    // `ForceUpdate` counts Docker's own updates.
    task.forget(&["ForceUpdate"]);
    spec.forget(&["Name"]);
    draft.lose_rest("TaskTemplate.", task);
    draft.lose_rest("", spec);
    true
}

/// Takes a duration, which Docker gives in nanoseconds.
pub fn duration(taken: &mut DockerFields, key: &str) -> Option<String> {
    taken.positive(key).map(duration_text)
}

/// Like `duration`, for fields that Docker omits when unset, so that zero is an explicit value.
pub fn duration_or_zero(taken: &mut DockerFields, key: &str) -> Option<String> {
    let nanos = taken.number(key).filter(|nanos| *nanos >= 0);
    nanos.map(duration_text)
}

fn duration_text(nanos: i64) -> String {
    let nanos = nanos.unsigned_abs();
    let duration = Duration::from_nanos(nanos);
    match duration.subsec_nanos() % 1_000_000 {
        0 => unit::duration_text(duration),
        _ => format!("{nanos}ns"),
    }
}

fn mode(draft: &mut Draft<'_>, spec: &mut DockerFields) {
    let mut mode = spec.below("Mode");
    if let Some(mut replicated) = mode.object("Replicated") {
        let replicas = replicated.number("Replicas").unwrap_or(1);
        draft.put(&["deploy", "replicas"], draft.plain(replicas));
        draft.lose_rest("Mode.Replicated.", replicated);
    }
    for (name, word) in [("Global", "global"), ("GlobalJob", "global-job")] {
        if mode.object(name).is_some() {
            draft.put(&["deploy", "mode"], draft.text(word));
        }
    }
    if let Some(mut job) = mode.object("ReplicatedJob") {
        let at_once = job.positive("MaxConcurrent").unwrap_or(1);
        let total = job.positive("TotalCompletions").unwrap_or(at_once);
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
        draft.lose_rest("Mode.ReplicatedJob.", job);
    }
    draft.lose_rest("Mode.", mode);
}

fn resources(draft: &mut Draft<'_>, task: &mut DockerFields) {
    let mut resources = task.below("Resources");
    for (name, key) in [("Limits", "limits"), ("Reservations", "reservations")] {
        let mut amounts = resources.below(name);
        let path = ["deploy", "resources", key];
        let path = |below| [&path[..], &[below]].concat();
        let cpus = amounts.positive("NanoCPUs");
        let cpus = cpus.map(|nanos| unit::cpus_text(nanos.unsigned_abs()));
        draft.put_text(&path("cpus"), cpus);
        let memory = amounts.positive("MemoryBytes");
        draft.put_plain(&path("memory"), memory);
        if let Some(memory) = memory.filter(|_| name == "Limits") {
            // Compose counts the memory too.
            let total = |swap| Swap::from_number(swap).plus(memory.unsigned_abs());
            draft.put_plain(&["memswap_limit"], resources.number("SwapBytes").map(total));
        }
        draft.put_plain(&path("pids"), amounts.positive("Pids"));
        for mut generic in amounts.items("GenericResources") {
            if let Some(mut amount) = generic.object("DiscreteResourceSpec") {
                let kind = amount.text("Kind").unwrap_or_default();
                let entries = [
                    ("kind", draft.text(kind)),
                    (
                        "value",
                        draft.plain(amount.number("Value").unwrap_or_default()),
                    ),
                ];
                let item = [("discrete_resource_spec", draft.map(entries))];
                draft.push(&path("generic_resources"), draft.map(item));
            }
            draft.lose_rest(&format!("{name}.GenericResources."), generic);
        }
        draft.lose_rest(&format!("Resources.{name}."), amounts);
    }
    let swappiness = resources.number("MemorySwappiness");
    draft.put_plain(&["mem_swappiness"], swappiness.filter(|it| *it >= 0));
    draft.lose_rest("Resources.", resources);
}

fn restart(draft: &mut Draft<'_>, task: &mut DockerFields) {
    let mut policy = task.below("RestartPolicy");
    let path = |key| ["deploy", "restart_policy", key];
    draft.put_text(&path("condition"), policy.text("Condition"));
    draft.put_text(&path("delay"), duration_or_zero(&mut policy, "Delay"));
    draft.put_plain(&path("max_attempts"), policy.positive("MaxAttempts"));
    draft.put_text(&path("window"), duration_or_zero(&mut policy, "Window"));
    draft.lose_rest("RestartPolicy.", policy);
}

fn placement(draft: &mut Draft<'_>, task: &mut DockerFields, nodes: &Nodes) {
    let mut placement = task.below("Placement");
    let path = |key| ["deploy", "placement", key];
    for constraint in placement.texts("Constraints") {
        match nodes.constraint(&constraint) {
            Ok(constraint) => {
                draft.push(&path("constraints"), draft.text(constraint));
            }
            Err(reason) => draft.lose("deploy.placement.constraints", &reason),
        }
    }
    for mut preference in placement.items("Preferences") {
        let spread = preference.below("Spread").text("SpreadDescriptor");
        let spread = draft.text(spread.unwrap_or_default());
        draft.push(&path("preferences"), draft.map([("spread", spread)]));
        draft.lose_rest("Placement.Preferences.", preference);
    }
    draft.put_plain(
        &path("max_replicas_per_node"),
        placement.positive("MaxReplicas"),
    );
    // Platforms are derived from the image.
    placement.forget(&["Platforms"]);
    draft.lose_rest("Placement.", placement);
}

fn updates(draft: &mut Draft<'_>, spec: &mut DockerFields) {
    for (name, key) in [
        ("UpdateConfig", "update_config"),
        ("RollbackConfig", "rollback_config"),
    ] {
        let Some(mut config) = spec.object(name) else {
            continue;
        };
        let path = |below| ["deploy", key, below];
        draft.put_plain(&path("parallelism"), config.number("Parallelism"));
        draft.put_text(&path("delay"), duration(&mut config, "Delay"));
        draft.put_text(&path("failure_action"), config.text("FailureAction"));
        draft.put_text(&path("monitor"), duration(&mut config, "Monitor"));
        draft.put_plain(
            &path("max_failure_ratio"),
            config.fraction("MaxFailureRatio"),
        );
        draft.put_text(&path("order"), config.text("Order"));
        draft.lose_rest(&format!("{name}."), config);
    }
}

fn logging(draft: &mut Draft<'_>, task: &mut DockerFields) {
    let Some(mut log) = task.object("LogDriver") else {
        return;
    };
    let options = log.table("Options");
    let options = options
        .iter()
        .map(|(name, value)| (name.as_str(), draft.text(value)));
    let mut entries = vec![("options", draft.map(options))];
    entries.extend(log.text("Name").map(|name| ("driver", draft.text(name))));
    draft.put(&["logging"], draft.map(entries));
    draft.lose_rest("LogDriver.", log);
}

fn networks(draft: &mut Draft<'_>, used: Vec<DockerFields>, shared: &mut Shared<'_>) {
    // Without this key, the service would be attached to the stack's default network.
    draft.put(&["networks"], draft.map([]));
    for mut network in used {
        let target = network.text("Target").unwrap_or_default();
        let key = match shared.network(&target) {
            Ok(key) => key,
            Err(reason) => {
                draft.lose("networks", &reason);
                continue;
            }
        };
        let aliases = network.texts("Aliases");
        let entries = match aliases.is_empty() {
            true => Vec::new(),
            false => vec![("aliases", draft.texts(aliases))],
        };
        draft.put(&["networks", &key], draft.map(entries));
        draft.lose_rest(&format!("network {key}: "), network);
    }
}

fn endpoint(draft: &mut Draft<'_>, spec: &mut DockerFields) {
    let mut endpoint = spec.below("EndpointSpec");
    let mode = endpoint.text("Mode").filter(|mode| mode != "vip");
    draft.put_text(&["deploy", "endpoint_mode"], mode);
    for mut port in endpoint.items("Ports") {
        let target = port.number("TargetPort").unwrap_or_default();
        let mut entries = vec![("target", draft.plain(target))];
        let published = port.positive("PublishedPort");
        entries.extend(published.map(|port| ("published", draft.text(port.to_string()))));
        for (key, name, usual) in [
            ("protocol", "Protocol", "tcp"),
            ("mode", "PublishMode", "ingress"),
        ] {
            let word = port.text(name).unwrap_or_else(|| usual.into());
            entries.push((key, draft.text(word)));
        }
        draft.push(&["ports"], draft.map(entries));
        draft.lose_rest("Ports.", port);
    }
    draft.lose_rest("EndpointSpec.", endpoint);
}
