//! Imports API responses from a Docker 20.10 Swarm, and loads the resulting compose file.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use skep_deploy::import::{Imported, Swarm};
use skep_deploy::stack::{DesiredService, DesiredStack};
use skep_proto::spec::{EndpointMode, FailureAction, Mode, MountSource, PublishMode, UpdateOrder};

use super::fixture::Fixture;

fn recorded() -> Swarm {
    let mut whole: BTreeMap<String, Vec<Value>> =
        serde_json::from_str(include_str!("swarm.json")).unwrap();
    let mut take = |key: &str| whole.remove(key).unwrap();
    let mut swarm = Swarm {
        services: take("services"),
        networks: take("networks"),
        secrets: take("secrets"),
        configs: take("configs"),
        nodes: take("nodes"),
    };
    let by_id = take("listed_by_id");
    assert_eq!(swarm.unlisted(), [by_id[0]["Id"].as_str().unwrap()]);
    swarm.networks.extend(by_id);
    assert!(swarm.unlisted().is_empty());
    swarm
}

/// A Swarm with this service alone, on no network.
fn with(container: Value) -> Swarm {
    let spec = json!({"Name": "web", "TaskTemplate": {"ContainerSpec": container}});
    Swarm {
        services: vec![json!({"ID": "1", "Spec": spec})],
        ..Swarm::default()
    }
}

/// The same, of stack `shop`.
fn of_shop(container: Value) -> Swarm {
    let mut swarm = with(container);
    let spec = &mut swarm.services[0]["Spec"];
    spec["Name"] = json!("shop_web");
    spec["Labels"] = json!({"com.docker.stack.namespace": "shop"});
    swarm
}

/// What the written file asks of a cluster as stack `shop`. It has to stand in its long form already.
fn wanted(imported: &Imported) -> DesiredStack {
    let fixture = Fixture::new(&imported.file);
    let comments = |line: &&str| !line.starts_with('#') && !line.is_empty();
    let lines: Vec<&str> = imported.file.lines().filter(comments).collect();
    assert_eq!(fixture.config().trim_end(), lines.join("\n"));
    let project = fixture.project().unwrap();
    assert!(project.warnings.is_empty(), "{:?}", project.warnings);
    fixture.wanted().unwrap()
}

fn service<'a>(desired: &'a DesiredStack, name: &str) -> &'a DesiredService {
    let mut services = desired.services.iter();
    services.find(|service| service.spec.name == name).unwrap()
}

fn assert_noted(lines: &[String], words: &[&str]) {
    let all = |line: &&String| words.iter().all(|word| line.contains(word));
    assert!(
        lines.iter().any(|line| all(&line)),
        "{words:?} in {lines:#?}"
    );
}

#[test]
fn a_stack_keeps_its_names_and_settings() {
    let imported = recorded().import(Some("shop")).unwrap();
    let desired = wanted(&imported);
    let names: Vec<&str> = desired
        .services
        .iter()
        .map(|it| it.spec.name.as_str())
        .collect();
    assert_eq!(names, ["shop_agent", "shop_web"]);
    let web = service(&desired, "shop_web");
    let container = &web.spec.task.container;
    assert_eq!(container.image.name, "shop/web:1.2");
    assert_eq!(container.entrypoint, ["/bin/entry"]);
    assert_eq!(container.args, ["serve", "--port", "80 80"]);
    assert_eq!(container.env, ["A=1", "LONG=a\nb", "PRICE=$5"]);
    assert_eq!(container.hostname.as_deref(), Some("{{.Service.Name}}"));
    assert_eq!(container.stop_grace, Duration::from_secs(30));
    assert_eq!(container.stop_signal, Some(2));
    assert_eq!(container.privileges.cap_add, ["NET_ADMIN"]);
    assert_eq!(container.hosts.len(), 1);
    assert!(container.init && container.read_only && container.health.is_some());
    assert_eq!(web.spec.mode, Mode::Replicated { replicas: 3 });
    assert_eq!(web.spec.update.parallelism, 2);
    assert_eq!(web.spec.update.order, UpdateOrder::StartFirst);
    assert_eq!(web.spec.update.failure_action, FailureAction::Rollback);
    assert_eq!(web.spec.update.max_failure_millionths, 250_000);
    assert_eq!(web.spec.rollback.parallelism, 0);
    assert_eq!(web.spec.task.limits.nano_cpus, Some(500_000_000));
    assert_eq!(web.spec.task.reservations.memory, 32 << 20);
    assert_eq!(web.spec.task.generic["gpu"], 2);
    assert_eq!(web.spec.task.constraints.len(), 2);
    assert_eq!(web.spec.task.max_per_node, Some(2));
    assert_eq!(web.spec.labels["ser"], "vice");
    let host = web
        .spec
        .ports
        .iter()
        .find(|port| port.mode == PublishMode::Host);
    assert_eq!(host.unwrap().published, Some(5353));
    assert_eq!(
        service(&desired, "shop_agent").spec.endpoint,
        EndpointMode::Dnsrr
    );
}

#[test]
fn shared_objects_are_imported_or_noted_with_their_command() {
    let imported = recorded().import(Some("shop")).unwrap();
    let desired = wanted(&imported);
    let web = service(&desired, "shop_web");
    let aliases = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let front = ("front".to_owned(), aliases(&["web", "shop-web"]));
    assert_eq!(
        web.networks,
        [front, ("shop_default".to_owned(), aliases(&["web"]))]
    );
    let external = desired.networks.iter().find(|network| network.external);
    assert_eq!(external.unwrap().spec.name, "front");
    // A range that Docker chose may be taken here.
    assert_noted(
        &imported.first,
        &["skep network create --label tier=front front"],
    );
    let mut ranges = desired.networks.iter().map(|network| network.spec.subnet);
    assert!(ranges.all(|range| range.is_none()));

    assert_eq!(web.secrets[0].name, "shop_pw");
    assert_eq!((web.secrets[0].uid, web.secrets[0].mode), (10, 0o400));
    assert!(
        desired
            .secrets
            .iter()
            .all(|secret| secret.content.is_none())
    );
    assert_noted(&imported.first, &["skep secret create shop_pw FILE"]);
    assert_noted(
        &imported.first,
        &["skep secret create --label a=b token FILE"],
    );

    let conf = desired
        .configs
        .iter()
        .find(|config| config.name == "shop_conf");
    assert_eq!(
        conf.unwrap().content.as_deref(),
        Some(&b"listen 80;\ncost $5\n"[..])
    );
    // It is no text, so that no compose file can hold it.
    assert_noted(
        &imported.first,
        &["docker config inspect", "skep config create blob -"],
    );

    let mounts = &web.spec.task.container.mounts;
    let MountSource::Volume(volume) = &mounts[0].source else {
        panic!("{mounts:?}");
    };
    assert_eq!(volume.name.as_deref(), Some("shop_data"));
    assert_eq!(volume.options["type"], "nfs");
    assert_noted(
        &imported.first,
        &["skep node update --label-add zone=a rome"],
    );
    let log = service(&desired, "shop_agent").spec.task.log.as_ref();
    assert_eq!(log.unwrap().options["syslog-address"], "udp://1.2.3.4");
}

#[test]
fn a_swarm_imports_as_one_file_with_names_preserved() {
    let imported = recorded().import(None).unwrap();
    let desired = wanted(&imported);
    let names: Vec<&str> = desired
        .services
        .iter()
        .map(|it| it.spec.name.as_str())
        .collect();
    let all = ["backup", "limited", "odd", "shop_agent", "shop_web"];
    assert_eq!(names, all.map(|name| format!("shop_{name}")));
    assert!(desired.networks.iter().all(|network| !network.external));
    assert!(
        desired
            .networks
            .iter()
            .any(|network| network.spec.name == "shop_default")
    );
    let ranges = desired
        .networks
        .iter()
        .filter_map(|network| network.spec.subnet);
    let ranges: Vec<String> = ranges.map(|range| range.to_string()).collect();
    assert_eq!(ranges, ["10.44.0.0/24"], "what was named comes along");
    let job = &service(&desired, "shop_backup").spec;
    assert!(matches!(job.mode, Mode::ReplicatedJob { total: 5, .. }));
    assert_noted(
        &imported.left_out,
        &["services.backup.deploy", "--max-concurrent 2"],
    );
    let encrypted = desired.networks.iter().filter(|it| it.spec.encrypted);
    let encrypted: Vec<&str> = encrypted.map(|it| it.spec.name.as_str()).collect();
    assert!(
        matches!(encrypted[..], [name] if name.ends_with("sealed")),
        "{encrypted:?}"
    );
    let odd = &service(&desired, "shop_odd").spec;
    assert!(odd.ports.is_empty() && service(&desired, "shop_odd").networks.is_empty());
    assert_eq!(odd.task.constraints[0].to_string(), "node.hostname==rome");
    assert_noted(&imported.left_out, &["services.odd.ports", "sctp"]);
    assert_noted(
        &imported.left_out,
        &["services.odd.networks", "driver host"],
    );
    assert_noted(
        &imported.left_out,
        &["services.odd", "CredentialSpec", "x.json"],
    );
    assert_noted(
        &imported.left_out,
        &["config tmpl", "--template-driver golang tmpl", "no service"],
    );
}

#[test]
fn a_refused_value_does_not_affect_the_others() {
    let limits =
        json!([{"Name": "nofile", "Soft": 1, "Hard": 2}, {"Name": "wrong", "Soft": 1, "Hard": 2}]);
    let mounts = json!([{"Type": "npipe", "Source": "x", "Target": "y"}, {"Type": "tmpfs", "Target": "/tmp",
        "TmpfsOptions": {"Mode": 1023, "Options": [["exec"], ["uid", "7"]]}}, {"Type": "volume", "Source": "kept", "Target": "/x"}]);
    let container = json!({"Image": "a", "Ulimits": limits, "Mounts": mounts, "Env": ["A", "B=$C", "N={{.Node.ID}}"],
        "FromTheFuture": {"Deep": [0, {"Word": "x\ny: z"}]}});
    let imported = with(container).import(None).unwrap();
    let desired = wanted(&imported);
    let found = &desired.services[0].spec.task.container;
    assert_eq!(found.ulimits.len(), 1);
    assert_eq!(found.env, ["B=$C", "N={{.Node.ID}}"]);
    let tmpfs = MountSource::Tmpfs {
        options: vec!["exec".into(), "uid=7".into()],
        size: None,
        mode: 0o1777,
    };
    assert_eq!((found.mounts.len(), &found.mounts[0].source), (2, &tmpfs));
    assert_noted(
        &imported.left_out,
        &["volumes.kept", "/var/lib/docker/volumes"],
    );
    assert_noted(&imported.left_out, &["ulimits.wrong"]);
    assert_noted(&imported.left_out, &["npipe"]);
    assert_noted(&imported.left_out, &["FromTheFuture", "\"Word\""]);
    assert_noted(&imported.left_out, &["environment", "A has no value"]);
}

#[test]
fn unsupported_network_settings_are_noted() {
    let network = json!({"Name": "sea", "Id": "n1", "Driver": "overlay", "EnableIPv6": true, "Attachable": true,
        "Options": {"com.docker.network.driver.overlay.vxlanid_list": "4097", "encrypted": "false", "odd": "1",
            "com.docker.network.driver.mtu": "1400"},
        "IPAM": {"Driver": "default", "Config": [{"Subnet": "10.44.0.0/24", "IPRange": "10.44.0.0/25"},
            {"Subnet": "10.45.0.0/24"}]}});
    let mut external = of_shop(json!({"Image": "a"}));
    external.services[0]["Spec"]["TaskTemplate"]["Networks"] = json!([{"Target": "n1"}]);
    external.networks.push(network.clone());
    let external = external.import(Some("shop")).unwrap();
    let command = "skep network create --subnet 10.44.0.0/24 --opt com.docker.network.driver.mtu=1400 --opt encrypted=true sea";
    assert_noted(&external.first, &["network sea", command]);
    let mut unused = with(json!({"Image": "a"}));
    unused.networks.push(network);
    let unused = unused.import(None).unwrap();
    assert_noted(&unused.left_out, &["no service is on it", command]);
    for left_out in [external.left_out, unused.left_out] {
        for words in ["odd=1", "EnableIPv6", "IPRange", "10.45.0.0/24"] {
            assert_noted(&left_out, &["network sea: ", words]);
        }
        let kept = |line: &String| line.contains("vxlanid") || line.contains("Attachable");
        assert!(!left_out.iter().any(kept), "{left_out:#?}");
    }
}

#[test]
fn a_zero_duration_stays_zero() {
    let health = json!({"Test": ["CMD", "x"], "Interval": 0});
    let mut swarm = with(json!({"Image": "a", "StopGracePeriod": 0, "Healthcheck": health}));
    let task = &mut swarm.services[0]["Spec"]["TaskTemplate"];
    task["RestartPolicy"] = json!({"Condition": "any", "Delay": 0, "Window": 0});
    let imported = swarm.import(None).unwrap();
    assert!(imported.left_out.is_empty(), "{:?}", imported.left_out);
    let desired = wanted(&imported);
    let task = &desired.services[0].spec.task;
    assert_eq!(task.container.stop_grace, Duration::ZERO);
    assert_eq!(task.restart.delay, Duration::ZERO);
    assert_eq!(task.restart.window, Duration::ZERO);
    let health = task.container.health.as_ref().unwrap();
    assert_eq!(
        health.interval, None,
        "zero is Docker's word for the usual one"
    );
}

#[test]
fn a_stack_volume_and_one_with_its_short_name_stay_distinct() {
    let mounts = json!([{"Type": "volume", "Source": "shop_data", "Target": "/own"},
        {"Type": "volume", "Source": "data", "Target": "/other"}]);
    let imported = of_shop(json!({"Image": "a", "Mounts": mounts})).import(Some("shop"));
    let desired = wanted(&imported.unwrap());
    let mounts = desired.services[0].spec.task.container.mounts.iter();
    let names = mounts.map(|mount| match &mount.source {
        MountSource::Volume(volume) => volume.name.as_deref(),
        other => panic!("{other:?}"),
    });
    let names: Vec<_> = names.collect();
    assert_eq!(
        names,
        [Some("data"), Some("shop_data")],
        "by where they are mounted"
    );
}

#[test]
fn a_missing_object_is_reported_with_the_existing_ones() {
    let error = recorded().import(Some("shp")).unwrap_err();
    assert!(
        error.contains("\"shp\"") && error.contains("shop"),
        "{error}"
    );
    let error = Swarm::default().import(None).unwrap_err();
    assert!(error.contains("no services"), "{error}");
}
