//! The fields that the read-only socket shows. Commands, variables, options and messages can all hold passwords, so a field
//! that is not listed here is left out.

use serde_json::Value;
use skep_proto::conceal;

use crate::access::Access;

/// The allowed keys of the objects with each name. An object is named by its key, or by what follows a colon. `*` allows
/// every key of a map. An object that has no line is shown empty, except for labels.
const FIELDS: &[(&str, &str)] = &[
    ("Version", "Index"),
    // Services and tasks.
    (
        "ServiceSpec",
        "Name Labels TaskTemplate Mode UpdateConfig RollbackConfig:UpdateConfig EndpointSpec",
    ),
    ("Mode", "Replicated Global ReplicatedJob GlobalJob"),
    ("Replicated", "Replicas"),
    ("ReplicatedJob", "MaxConcurrent TotalCompletions"),
    (
        "UpdateConfig",
        "Parallelism Delay FailureAction Monitor MaxFailureRatio Order",
    ),
    ("UpdateStatus", "State StartedAt CompletedAt"),
    ("EndpointSpec", "Mode Ports"),
    ("Ports", "Protocol TargetPort PublishedPort PublishMode"),
    (
        "TaskTemplate",
        "ContainerSpec Resources RestartPolicy Placement Networks ForceUpdate Runtime",
    ),
    ("ContainerSpec", "Image Labels Hostname"),
    (
        "Resources",
        "Limits Reservations:Limits SwapBytes MemorySwappiness",
    ),
    ("Limits", "NanoCPUs MemoryBytes Pids GenericResources"),
    ("GenericResources", "DiscreteResourceSpec"),
    ("DiscreteResourceSpec", "Kind Value"),
    ("RestartPolicy", "Condition Delay MaxAttempts Window"),
    (
        "Placement",
        "Constraints Preferences MaxReplicas Platforms:Platform",
    ),
    ("Preferences", "Spread"),
    ("Spread", "SpreadDescriptor"),
    ("Platform", "Architecture OS"),
    ("Networks", "Target Aliases"),
    // Containers.
    (
        "Container",
        "Id Name Created Image State Config HostConfig NetworkSettings",
    ),
    (
        "State",
        "Status Running Paused Restarting OOMKilled Dead Pid ExitCode StartedAt FinishedAt Health",
    ),
    ("Health", "Status FailingStreak"),
    ("Config", "Hostname Image Labels"),
    ("HostConfig", "NetworkMode PortBindings"),
    ("PortBindings", "*:Binding"),
    ("Binding", "HostIp HostPort"),
    (
        "NetworkSettings",
        "Ports:PortBindings Networks:Endpoints IPAddress IPPrefixLen Gateway MacAddress",
    ),
    ("Endpoints", "*:Endpoint"),
    (
        "Endpoint",
        "NetworkID Aliases Links IPAMConfig IPAddress IPPrefixLen Gateway MacAddress",
    ),
    ("IPAMConfig", "IPv4Address"),
    // Nodes.
    (
        "Node",
        "ID Version CreatedAt UpdatedAt Spec:NodeSpec Description Status:NodeStatus ManagerStatus",
    ),
    ("NodeSpec", "Name Labels Role Availability"),
    (
        "Description",
        "Hostname Platform Resources:Limits Engine TLSInfo",
    ),
    ("Engine", "EngineVersion Labels Plugins"),
    ("Plugins", "Type Name"),
    ("TLSInfo", "TrustRoot CertIssuerSubject CertIssuerPublicKey"),
    ("NodeStatus", "State Addr"),
    ("ManagerStatus", "Leader Reachability Addr"),
];

/// The attributes of the cluster's events, each also with `.old` and `.new`.
const ATTRIBUTES: &str = "address availability by driver engine image labels manager name replicas revision role state updatestate";

/// Removes the fields that `access` does not allow from the object called `name`.
pub fn restrict(access: Access, name: &str, value: &mut Value) {
    match value {
        _ if access == Access::Full => {}
        Value::Array(items) => items.iter_mut().for_each(|it| restrict(access, name, it)),
        Value::Object(labels) if name == "Labels" => {
            for (label, value) in labels {
                let shown = conceal::own_label(label, value.as_str().unwrap_or_default());
                *value = shown.into_owned().into();
            }
        }
        Value::Object(fields) => {
            let allowed = FIELDS.iter().find(|it| it.0 == name).map_or("", |it| it.1);
            fields.retain(|key, field| {
                let mut all = allowed
                    .split_whitespace()
                    .map(|it| it.split_once(':').unwrap_or((it, it)));
                let found = all.find(|it| it.0 == key || it.0 == "*");
                found.inspect(|it| restrict(access, it.1, field)).is_some()
            });
        }
        _ => {}
    }
}

/// Whether discovery sees this attribute of an event of the cluster.
pub fn shows_attribute(name: &str) -> bool {
    let name = name.trim_end_matches(".old").trim_end_matches(".new");
    ATTRIBUTES.split(' ').any(|it| it == name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_field_that_is_not_listed_is_hidden_at_any_depth() {
        let mut shown = json!({
            "Path": "secret", "Image": { "New": "secret" }, "Config": { "Labels": { "a": "b", "skep.backup-dump": "secret" } },
            "NetworkSettings": { "Networks": { "front": { "Aliases": ["web"], "DriverOpts": "secret" } } },
        });
        restrict(Access::Discovery, "Container", &mut shown);
        let expected = json!({
            "Image": {}, "Config": { "Labels": { "a": "b", "skep.backup-dump": "(hidden)" } },
            "NetworkSettings": { "Networks": { "front": { "Aliases": ["web"] } } },
        });
        assert_eq!(shown, expected);
    }
}
