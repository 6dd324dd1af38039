use std::time::Duration;

use serde_json::{Value, json};
use skep_proto::constraint::Key;
use skep_proto::ids::NetworkId;
use skep_proto::spec::{HealthCheck, Mode, MountSource, PullPolicy, ServiceSpec};

use super::*;
use crate::{Defaults, as_written, omit_empty, service_spec};

const NEWEST: ApiVersion = ApiVersion(1, 50);
const ID: &str = "0000000000000000000000009";

fn read(
    json: Value,
    current: Option<&ServiceSpec>,
    version: ApiVersion,
) -> Result<(ServiceSpec, Vec<String>)> {
    let mut reader = Reader::new(version);
    let network = |_: &str| Ok(NetworkId::new(9));
    let source = ServiceSource {
        current,
        network: &network,
    };
    let spec = service(&mut reader, json, &source)?;
    Ok((spec, reader.warnings))
}

/// A spec with every field that Docker and skep share.
fn full() -> Value {
    let text = r#"{
        "Name": "web", "Labels": {"empty": ""}, "Mode": {"Replicated": {"Replicas": 0}},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "nginx:1.25", "Labels": {"a": "b"}, "Command": ["sh"], "Args": ["-c", ""],
                "Hostname": "h", "Env": ["A=1"], "Dir": "/d", "User": "1:2", "Groups": ["3"], "TTY": true,
                "ReadOnly": true, "Init": true, "StopSignal": "SIGQUIT", "StopGracePeriod": 0,
                "Healthcheck": {"Test": ["CMD", "true"], "Interval": 1000000, "Timeout": 2000000, "Retries": 2,
                    "StartPeriod": 3000000, "StartInterval": 4000000},
                "Mounts": [
                    {"Type": "volume", "Source": "v", "Target": "/v", "VolumeOptions": {"NoCopy": true,
                        "Subpath": "s", "Labels": {"c": "d"}, "DriverConfig": {"Name": "local", "Options": {"o": ""}}}},
                    {"Type": "bind", "Source": "/s", "Target": "/b", "ReadOnly": true,
                        "BindOptions": {"Propagation": "rslave", "NonRecursive": true}},
                    {"Type": "tmpfs", "Target": "/t", "TmpfsOptions": {"SizeBytes": 4096, "Mode": 448, "Options": [["exec"]]}}
                ],
                "Secrets": [{"SecretID": "ID9", "SecretName": "s", "File": {"Name": "/run/secrets/s", "UID": "1", "GID": "2", "Mode": 0}}],
                "Configs": [{"ConfigID": "ID9", "ConfigName": "c", "File": {"Name": "/c", "UID": "0", "GID": "0", "Mode": 292}}],
                "Hosts": ["192.0.2.1 a"], "DNSConfig": {"Nameservers": ["192.0.2.2"], "Search": ["lan"], "Options": ["debug"]},
                "Privileges": {"NoNewPrivileges": true, "Seccomp": {"Mode": "unconfined"}},
                "CapabilityAdd": ["CAP_NET_ADMIN"], "CapabilityDrop": ["ALL"], "Sysctls": {"net.core.somaxconn": "0"},
                "Ulimits": [{"Name": "nproc", "Soft": 0, "Hard": -1}, {"Name": "core", "Soft": 1, "Hard": 2}], "OomScoreAdj": -5
            },
            "Resources": {"Limits": {"NanoCPUs": 1, "MemoryBytes": 2, "Pids": 3}, "Reservations": {"NanoCPUs": 4,
                "MemoryBytes": 5, "GenericResources": [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 2}}]}},
            "RestartPolicy": {"Condition": "on-failure", "Delay": 0, "MaxAttempts": 3, "Window": 1000000},
            "Placement": {"Constraints": ["node.role==manager"], "MaxReplicas": 2,
                "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]},
            "Networks": [{"Target": "ID9", "Aliases": ["w"]}], "LogDriver": {"Name": "local", "Options": {"max-file": "2"}},
            "ForceUpdate": 7, "Runtime": "container"
        },
        "UpdateConfig": {"Parallelism": 0, "Delay": 1000000, "FailureAction": "rollback", "Monitor": 2000000,
            "MaxFailureRatio": 0.25, "Order": "start-first"},
        "RollbackConfig": {"Parallelism": 2, "Delay": 4000000, "FailureAction": "continue", "Monitor": 3000000,
            "MaxFailureRatio": 0.0, "Order": "stop-first"},
        "EndpointSpec": {"Mode": "dnsrr", "Ports": [{"Protocol": "udp", "TargetPort": 53, "PublishedPort": 54, "PublishMode": "host"}]}
    }"#;
    serde_json::from_str(&text.replace("ID9", ID)).unwrap()
}

/// What a spec means, however it was spelled.
fn meaning(spec: &ServiceSpec) -> ServiceSpec {
    ServiceSpec {
        echoes: Default::default(),
        ..spec.clone()
    }
}

fn written(spec: &ServiceSpec) -> Value {
    let mut json = service_spec(spec);
    omit_empty(&mut json);
    json
}

#[test]
fn every_shared_field_is_written_as_it_was_read() {
    let (spec, warnings) = read(full(), None, NEWEST).unwrap();
    assert_eq!(written(&spec), full());
    assert_eq!(warnings, [""; 0]);
}

#[test]
fn mounts_in_another_order_change_nothing() {
    let (spec, _) = read(full(), None, NEWEST).unwrap();
    let mut json = full();
    let mounts = json["TaskTemplate"]["ContainerSpec"]["Mounts"]
        .as_array_mut()
        .unwrap();
    assert!(mounts.len() > 1);
    mounts.reverse();
    assert_eq!(read(json, Some(&spec), NEWEST).unwrap().0.task, spec.task);
}

/// The full spec with the settings that only skep has.
fn extended() -> ServiceSpec {
    let (mut spec, _) = read(full(), None, NEWEST).unwrap();
    spec.lost_after = Some(Duration::from_secs(9));
    spec.autoscale = "max=3,cpu=50".parse().ok();
    spec.task.fenced = true;
    spec.update.progress_deadline = Some(Duration::from_secs(8));
    spec.rollback.monitor = Duration::ZERO;
    let container = &mut spec.task.container;
    container.pull = PullPolicy::Never;
    container.shm_size = Some(1 << 20);
    container.privileges.privileged = true;
    container.secrets[0].revision = Some(3);
    let MountSource::Volume(volume) = &mut container.mounts[0].source else {
        panic!("a volume");
    };
    volume.sticky = true;
    spec
}

#[test]
fn an_edit_keeps_the_settings_that_the_client_does_not_know() {
    let mut expected = extended();
    // What a client of version 1.41 keeps of the spec.
    let mut json = full();
    for (object, key) in [
        ("", "OomScoreAdj"),
        ("", "Privileges"),
        ("/Healthcheck", "StartInterval"),
        ("/Mounts/0/VolumeOptions", "Subpath"),
        ("/Mounts/2/TmpfsOptions", "Options"),
    ] {
        let object = json.pointer_mut(&format!("/TaskTemplate/ContainerSpec{object}"));
        object
            .unwrap()
            .as_object_mut()
            .unwrap()
            .remove(key)
            .unwrap();
    }
    json["RollbackConfig"]["Monitor"] = Value::Null;
    json["TaskTemplate"]["ContainerSpec"]["Env"] = json!(["A=2"]);
    let (spec, _) = read(json.clone(), Some(&expected), ApiVersion(1, 41)).unwrap();
    expected.task.container.env = vec!["A=2".into()];
    assert_eq!(meaning(&spec), meaning(&expected));
    // A newer client must see the subpath, or it would remove it.
    assert!(
        shown(&spec, Defaults::Omitted)
            .to_string()
            .contains("Subpath")
    );
    let mut moved = json.clone();
    moved["TaskTemplate"]["ContainerSpec"]["Mounts"][0]["Target"] = json!("/elsewhere");
    let (spec, _) = read(moved, Some(&expected), ApiVersion(1, 41)).unwrap();
    let source = |spec: &ServiceSpec| spec.task.container.mounts[0].source.clone();
    assert_eq!(source(&spec), source(&expected));
    // A client that knows these fields has removed them.
    let (spec, _) = read(json, Some(&expected), NEWEST).unwrap();
    assert_eq!(spec.task.container.oom_score_adj, 0);
    assert!(spec.task.container.privileges.privileged);
}

#[test]
fn profiles_become_labels_and_survive_an_older_client() {
    let profile = r#"{ "defaultAction": "SCMP_ACT_LOG" }"#;
    let mut json = full();
    let privileges = &mut json["TaskTemplate"]["ContainerSpec"]["Privileges"];
    privileges["AppArmor"] = json!({"Mode": "disabled"});
    privileges["Seccomp"] =
        json!({"Mode": "custom", "Profile": data_encoding::BASE64.encode(profile.as_bytes())});
    let (spec, _) = read(json.clone(), None, NEWEST).unwrap();
    assert_eq!(shown(&spec, Defaults::Omitted), json);
    json["TaskTemplate"]["ContainerSpec"]["Privileges"] = Value::Null;
    for (minor, expected) in [(43, &["b", "unconfined", profile][..]), (44, &["b"])] {
        let (next, _) = read(json.clone(), Some(&spec), ApiVersion(1, minor)).unwrap();
        assert_eq!(
            Vec::from_iter(next.task.container.labels.into_values()),
            expected
        );
    }
}

#[test]
fn writing_a_spec_back_changes_nothing() {
    let mut current = extended();
    // Docker's JSON cannot tell these from unset values.
    current.task.container.health = Some(HealthCheck::default());
    current.task.restart.max_attempts = Some(0);
    let mut json = written(&current);
    let ulimits = &mut json["TaskTemplate"]["ContainerSpec"]["Ulimits"];
    ulimits.as_array_mut().unwrap().reverse();
    assert_eq!(
        meaning(&read(json, Some(&current), NEWEST).unwrap().0),
        meaning(&current)
    );
}

#[test]
fn keys_match_in_any_case_and_null_is_unset() {
    let json = json!({"mode": {"global": {}}, "Labels": null, "tasktemplate": {"containerSpec": {"image": "a"}}});
    let (spec, warnings) = read(json, None, NEWEST).unwrap();
    assert_eq!((spec.mode, warnings.len()), (Mode::Global, 0));
    assert_eq!(spec.task.container.image.name, "a:latest");
}

#[test]
fn what_cannot_be_honoured_is_an_error_or_a_warning() {
    let outcome = |object: &str, key: &str, value: &str| {
        let mut json = full();
        let object = object.replace('~', "/TaskTemplate/ContainerSpec");
        json.pointer_mut(&object).unwrap()[key] = serde_json::from_str(value).unwrap();
        match read(json, None, NEWEST) {
            Ok((_, warnings)) => format!("warning: {}", warnings.join("; ")),
            Err(error) => format!("error: {error:#}"),
        }
    };
    // The object (`~` is the container), a key, its value, and the start of the outcome.
    let cases = r#"~ OpenStdin true warning: ContainerSpec.OpenStdin is not
        ~ StopGracePeriod 5 warning: StopGracePeriod: 5 ns was rounded up to 1 ms
        /TaskTemplate/Networks/0 DriverOpts {"a":"b"} warning: Networks.DriverOpts
        ~/Mounts/1 Source "/var/lib/docker/containers" warning: skep keeps nothing in
        ~ Env "A=1" error: ContainerSpec.Env: the value has the wrong
        ~ Mounts [1] error: ContainerSpec.Mounts: the value has the wrong
        ~ StopGracePeriod -1 error: StopGracePeriod: -1 is out of range
        ~/Privileges SELinuxContext {"Type":"t"} error: Privileges.SELinuxContext.Type
        ~/Privileges Seccomp {"Mode":"custom","Profile":"e30="} error: Seccomp.Profile
        ~/Mounts/0 Type "npipe" error: the mount at /v: Type
        /EndpointSpec/Ports/0 TargetPort 65536 error: TargetPort: 65536
        /Mode Global {} error: Mode: specify only one
        /TaskTemplate Runtime "plugin" error: Runtime
        /UpdateConfig MaxFailureRatio 2 error: UpdateConfig.MaxFailureRatio"#;
    for case in cases.lines() {
        let words: Vec<&str> = case.trim().splitn(4, ' ').collect();
        let found = outcome(words[0], words[1], words[2]);
        assert!(found.starts_with(words[3]), "{case}: {found}");
    }
}

fn shown(spec: &ServiceSpec, defaults: Defaults) -> Value {
    let mut json = written(spec);
    as_written(spec, &mut json, defaults);
    json
}

#[test]
fn a_value_that_the_spec_cannot_hold_is_shown_as_written() {
    // The object (`~` is the container, `^` the template), a key, its value, and the number of warnings.
    let cases = r#"~ OpenStdin true 1
        ~ StopGracePeriod 9999999999 1
        ~/Healthcheck Timeout 1500000 1
        ~/Mounts/1/BindOptions CreateMountpoint true 1
        ~/Privileges SELinuxContext {"Disable":true} 0
        ~/Privileges AppArmor {"Mode":"disabled"} 0
        ~/Privileges AppArmor {"Mode":"default"} 0
        ^/Networks/0 DriverOpts {"a":"b"} 1
        ^/RestartPolicy Delay 5 1
        ^/Resources/Limits NanoCPUs 4000000 1
        ^/Resources/Reservations GenericResources [{"NamedResourceSpec":{"Kind":"gpu","Value":"a"}}] 1
        ^/Placement Preferences [{"Spread":{"SpreadDescriptor":"rack"}}] 1
        ^/Placement Preferences [{"Spread":{"SpreadDescriptor":"Node.Labels.Rack"}}] 0
        ^/Placement Platforms [{"Architecture":"x86_64","OS":"linux"}] 0
        /UpdateConfig Delay 5 1
        /RollbackConfig FailureAction "rollback" 1
        /EndpointSpec/Ports/0 Name "dns" 1
        . Mode {"Global":{}} 2
        . Mode {"ReplicatedJob":{"MaxConcurrent":1,"TotalCompletions":1}} 2"#;
    for case in cases.lines() {
        let words: Vec<&str> = case.split_whitespace().collect();
        let object = words[0]
            .replace('~', "^/ContainerSpec")
            .replace('^', "/TaskTemplate");
        let mut json = full();
        json.pointer_mut(object.trim_matches('.')).unwrap()[words[1]] =
            serde_json::from_str(words[2]).unwrap();
        let (spec, warnings) = read(json.clone(), None, NEWEST).unwrap();
        assert_eq!(warnings.len().to_string(), words[3], "{case}: {warnings:?}");
        assert_eq!(shown(&spec, Defaults::Omitted), json, "{case}");
        let (again, _) = read(json.clone(), Some(&spec), NEWEST).unwrap();
        assert_eq!(shown(&again, Defaults::Omitted), json, "{case}");
        // Only a job runs again.
        assert_eq!(again != spec, spec.mode.is_job(), "{case}");
    }
}

#[test]
fn the_nearest_value_applies_and_its_echo_ends_with_it() {
    let mut json = full();
    json["UpdateConfig"]["Delay"] = 5.into();
    let template = &mut json["TaskTemplate"];
    template["Networks"][0]["DriverOpts"] = json!({"a": "b"});
    template["Placement"]["Preferences"][0]["Spread"]["SpreadDescriptor"] =
        "NODE.labels.Zone".into();
    let generic = &mut template["Resources"]["Reservations"]["GenericResources"];
    generic
        .as_array_mut()
        .unwrap()
        .push(json!({"NamedResourceSpec": {"Kind": "gpu", "Value": "a"}}));
    let (mut spec, _) = read(json, None, NEWEST).unwrap();
    assert_eq!(spec.update.delay, Duration::from_millis(1));
    assert_eq!(spec.task.spread, [Key::Label("Zone".into())]);
    assert_eq!(spec.task.generic["gpu"], 3);
    spec.update.delay = Duration::from_secs(1);
    spec.task.networks[0].network = NetworkId::new(10);
    spec.task.spread.clear();
    spec.task.generic.clear();
    assert_eq!(shown(&spec, Defaults::Inserted), written(&spec));
}

#[test]
fn defaults_are_shown_if_they_were_written_or_are_asked_for() {
    let json = json!({"TaskTemplate": {"ContainerSpec": {"Image": "a"}}, "updateconfig": {"Parallelism": 1},
        "Networks": [{"Target": "by-name"}]});
    let (spec, _) = read(json, None, NEWEST).unwrap();
    let (brief, whole) = (
        shown(&spec, Defaults::Omitted),
        shown(&spec, Defaults::Inserted),
    );
    let has =
        |json: &Value| crate::service_as_submitted::OPTIONAL.map(|it| json.pointer(it).is_some());
    assert_eq!(
        (has(&brief), has(&whole)),
        ([true, false, false, false], [true; 4])
    );
    assert_eq!(brief["Networks"], json!([{"Target": ID}]));
    for json in [brief, whole] {
        assert_eq!(
            meaning(&read(json, Some(&spec), NEWEST).unwrap().0),
            meaning(&spec)
        );
    }
}

#[test]
fn the_platforms_of_a_pinned_image_change_only_with_their_meaning() {
    let with = |platforms: &[&str], current: Option<&ServiceSpec>| {
        let platforms = platforms.iter().map(|it| it.split_once('/').unwrap());
        let platforms = platforms.map(|(os, arch)| json!({"OS": os, "Architecture": arch}));
        let json = json!({"TaskTemplate": {
            "ContainerSpec": {"Image": format!("a@sha256:{}", "0".repeat(64))},
            "Placement": {"Platforms": platforms.collect::<Value>()},
        }});
        read(json, current, NEWEST).unwrap().0
    };
    let current = with(&["linux/amd64", "linux/arm"], None);
    for same in [&[][..], &["linux/", "unknown/unknown", "linux/amd64"]] {
        assert_eq!(meaning(&with(same, Some(&current))), meaning(&current));
    }
    assert_eq!(
        with(&["linux/amd64"], Some(&current)).task.platforms.len(),
        1
    );
}

#[test]
fn host_gateway_and_ip_ranges_are_read_and_written() {
    let mut json = full();
    json["TaskTemplate"]["ContainerSpec"]["Hosts"] = json!(["host-gateway node"]);
    let (spec, _) = read(json.clone(), None, NEWEST).unwrap();
    assert_eq!(
        spec.task.container.hosts,
        [("node".to_owned(), skep_proto::spec::host::GATEWAY)]
    );
    assert_eq!(written(&spec), json);
    let range = json!({"Subnet": "10.9.0.0/24", "IPRange": "10.9.0.128/25"});
    let spec = network(json!({"Driver": "overlay", "IPAM": {"Config": [range]}})).unwrap();
    assert_eq!(spec.ip_range, "10.9.0.128/25".parse().ok());
}

#[test]
fn a_network_is_read_whole_or_refused() {
    let overlay = json!({"Name": "n", "Driver": "overlay", "Internal": true,
        "IPAM": {"Driver": "default", "Config": [{"Subnet": "10.9.0.0/24"}]}});
    let spec = network(overlay.clone()).unwrap();
    assert_eq!(
        (spec.subnet, spec.internal),
        ("10.9.0.0/24".parse().ok(), true)
    );
    for (key, value) in [("Driver", json!("macvlan")), ("ConfigOnly", json!(true))] {
        let mut json = overlay.clone();
        json[key] = value;
        assert!(network(json).unwrap_err().to_string().starts_with(key));
    }
}

#[test]
fn a_network_with_ipv6_is_told_that_overlays_are_ipv4_only() {
    let ipv4 = json!({"Subnet": "10.9.0.0/24"});
    for fields in [
        json!({"EnableIPv6": true}),
        json!({"IPAM": {"Config": [{"Subnet": "fd00:1::/64"}]}}),
        json!({"IPAM": {"Config": [{"Subnet": "fd00:1::/64"}, ipv4]}}),
        json!({"IPAM": {"Config": [{"Subnet": "10.9.0.0/24", "Gateway": "fd00:1::1"}]}}),
    ] {
        let error = network(fields).unwrap_err().to_string();
        assert!(
            error.contains("overlays and bridges are IPv4 only"),
            "{error}"
        );
    }
}

#[test]
fn spellings_are_kept_and_an_image_without_a_digest_follows_its_tag() {
    let container = json!({
        "Image": "app",
        "StopSignal": "15",
        "Mounts": [{ "Type": "bind", "Source": "/s", "Target": "/b" }],
    });
    let placement = json!({ "Constraints": ["node.role == manager"] });
    let json = json!({ "TaskTemplate": { "ContainerSpec": container, "Placement": placement } });
    let (mut spec, _) = read(json, None, NEWEST).unwrap();
    // As the manager does for an image that was loaded into the cluster.
    let digest = format!("sha256:{}", "1".repeat(64));
    spec.task.container.image.digest = Some(digest.parse().unwrap());
    let mut json = shown(&spec, Defaults::Omitted);
    for key in ["Image", "StopSignal", "Mounts"] {
        assert_eq!(json["TaskTemplate"]["ContainerSpec"][key], container[key]);
    }
    assert_eq!(json["TaskTemplate"]["Placement"], placement);
    let again = |json: &Value| read(json.clone(), Some(&spec), NEWEST).unwrap().0;
    assert_eq!(meaning(&again(&json)), meaning(&spec));
    json["Mode"]["Replicated"]["Replicas"] = 5.into();
    assert_eq!(again(&json).task, spec.task);
    let mut pinned = json.clone();
    pinned["TaskTemplate"]["ContainerSpec"]["Image"] = format!("app@{digest}").into();
    let image = |json: &Value| json["TaskTemplate"]["ContainerSpec"]["Image"].clone();
    assert_eq!(
        image(&shown(&again(&pinned), Defaults::Omitted)),
        image(&pinned)
    );
    json["TaskTemplate"]["ForceUpdate"] = 1.into();
    assert_eq!(again(&json).task.container.image.digest, None);
}

#[test]
fn the_key_of_a_constraint_has_any_case_and_an_unknown_one_matches_no_node() {
    for (text, applied, warns) in [
        ("Node.Labels.A != b", "node.labels.A!=b", 0),
        ("node.label != b", "node.id==unknown-key-node.label", 1),
    ] {
        let placement = json!({ "Constraints": [text] });
        let task = json!({ "ContainerSpec": { "Image": "app" }, "Placement": placement });
        let (spec, warnings) = read(json!({ "TaskTemplate": task }), None, NEWEST).unwrap();
        assert_eq!(spec.task.constraints, [applied.parse().unwrap()]);
        assert_eq!(warnings.len(), warns);
        assert_eq!(
            shown(&spec, Defaults::Omitted)["TaskTemplate"]["Placement"],
            placement
        );
    }
}

#[test]
fn a_field_that_docker_does_not_have_is_dropped() {
    let (expected, _) = read(full(), None, NEWEST).unwrap();
    let container = "/TaskTemplate/ContainerSpec";
    let mount = format!("{container}/Mounts/0");
    for object in ["", "/Mode", "/EndpointSpec/Ports/0", container, &mount] {
        let mut json = full();
        json.pointer_mut(object).unwrap()["version"] = 7.into();
        let found = read(json, None, NEWEST).unwrap();
        assert_eq!(found, (expected.clone(), Vec::new()), "{object}");
    }
    let body = |text: &str| DockerFields::new(text.parse().unwrap());
    assert!(finish_body(body(r#"{"Other": 1, "Spec": {}}"#), &["Spec"]).is_ok());
    assert!(finish_body(body(r#"{"spec": {"A": 1}}"#), &["Spec"]).is_err());
}

#[test]
fn a_restriction_that_skep_lacks_is_refused_in_any_spelling() {
    for (fields, name) in [
        (r#""NetworkDisabled": true"#, "NetworkDisabled"),
        (
            r#""hostconfig": {"maskedpaths": ["/a"]}"#,
            "HostConfig.MaskedPaths",
        ),
        (
            r#""HostConfig": {"CgroupParent": null, "cgroupparent": "a"}"#,
            "HostConfig.CgroupParent",
        ),
        (
            r#""HostConfig": {"Mounts": [{"ImageOptions": {"Subpath": "a"}}]}"#,
            "Mounts.ImageOptions",
        ),
    ] {
        let body = format!(r#"{{"Image": "a", "name": "b", {fields}}}"#);
        let error = standalone(&mut Reader::new(NEWEST), body.parse().unwrap()).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("{name} is not supported; omit it")
        );
    }
}
