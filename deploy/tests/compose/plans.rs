//! Tests of plans from the cluster's current state to the state in the files.

use std::net::Ipv4Addr;
use std::sync::Arc;

use skep_deploy::stack::{ExistingObjects, ExistingService, Plan, plan};
use skep_proto::file::{File, FileId, FileKind, FileSpec};
use skep_proto::ids::{ConfigId, NetworkId, SecretId, ServiceId};
use skep_proto::image::Digest;
use skep_proto::network::Network;
use skep_proto::spec::{FileUse, Mode, NetworkUse, Platform, ServiceSpec};

use super::fixture::Fixture;

const FILES: &str = "services:\n  a: {image: x, networks: [n], depends_on: [b]}\n  b: {image: 'y:1'}\nnetworks: {n: {}}\n";

fn amd64() -> Platform {
    Platform {
        os: "linux".into(),
        arch: "amd64".into(),
    }
}

/// A cluster in which `text` was deployed, as a manager keeps it.
fn deployed(text: &str) -> ExistingObjects {
    let desired = Fixture::new(text).wanted().unwrap();
    let mut present = ExistingObjects::default();
    let mut plan = plan(&desired, &present).unwrap();
    for (number, spec) in (1..).zip(plan.networks.clone()) {
        let id = NetworkId::new(number);
        plan.record_network(&spec.name, id);
        present.networks.push(Network {
            id,
            version: 1,
            created: Default::default(),
            subnet: "10.0.0.0/24".parse().unwrap(),
            gateway: Ipv4Addr::new(10, 0, 0, 1),
            vni: 4096,
            last_given: Ipv4Addr::new(10, 0, 0, 1),
            spec,
        });
    }
    for (number, step) in (1..).zip(&plan.services) {
        let mut spec = plan.bind(&step.wanted, None).unwrap();
        spec.task.container.image.digest = Some(Digest([7; 32]));
        // As its registry says.
        spec.task.platforms = vec![amd64()];
        present.services.push(ExistingService {
            id: ServiceId::new(number),
            version: 5,
            revision: 1,
            spec: Arc::new(spec),
            unsettled: false,
        });
    }
    present
}

fn planned(text: &str, present: &ExistingObjects) -> Plan {
    plan(&Fixture::new(text).wanted().unwrap(), present).unwrap()
}

fn changed(plan: &Plan) -> Vec<(&str, bool)> {
    let steps = plan.services.iter().filter(|step| !step.same);
    steps
        .map(|step| (step.wanted.spec.name.as_str(), step.present.is_some()))
        .collect()
}

#[test]
fn host_networking_needs_no_network_of_the_stack() {
    let host = skep_proto::network::Predefined::Host.id();
    for text in [
        "services: {a: {image: x, network_mode: host}}",
        "services: {a: {image: x, networks: [n]}}\nnetworks: {n: {external: true, name: host}}",
    ] {
        let present = deployed(text);
        let used = &present.services[0].spec.task.networks;
        assert!(
            present.networks.is_empty() && used.len() == 1 && used[0].network == host,
            "{text}"
        );
    }
}

#[test]
fn a_network_is_encrypted_by_its_driver_option() {
    for (value, expected) in [("''", true), ("", true), ("true", true), ("'false'", false)] {
        let present = deployed(&format!(
            "services: {{a: {{image: x}}}}\nnetworks:\n  default:\n    driver_opts:\n      encrypted: {value}\n"
        ));
        assert_eq!(present.networks[0].spec.encrypted, expected, "{value}");
    }
}

#[test]
fn an_ip_range_and_a_port_address_are_applied() {
    let present = deployed(
        "services: {a: {image: x, ports: ['127.0.0.1:80:80']}}\n\
         networks: {default: {ipam: {config: [{subnet: 10.5.0.0/16, ip_range: 10.5.1.0/24}]}}}",
    );
    assert_eq!(
        present.networks[0].spec.ip_range,
        "10.5.1.0/24".parse().ok()
    );
    assert_eq!(
        present.services[0].spec.ports[0].address,
        "127.0.0.1".parse().ok()
    );
}

#[test]
fn on_an_empty_cluster_everything_is_created_in_order() {
    let plan = planned(FILES, &ExistingObjects::default());
    let networks: Vec<&str> = plan
        .networks
        .iter()
        .map(|spec| spec.name.as_str())
        .collect();
    assert_eq!(networks, ["shop_default", "shop_n"]);
    assert_eq!(changed(&plan), [("shop_b", false), ("shop_a", false)]);
    assert!(
        plan.bind(&plan.services[0].wanted, None).is_none(),
        "its network is not there yet"
    );
}

#[test]
fn the_same_files_again_change_nothing() {
    let present = deployed(FILES);
    let plan = planned(FILES, &present);
    assert!(
        plan.is_empty() && plan.left_over.is_empty(),
        "{:?}",
        changed(&plan)
    );
}

#[test]
fn only_what_differs_is_changed() {
    let present = deployed(FILES);
    for (from, to, expected) in [
        ("y:1", "y:2", "shop_b"),
        ("{image: x,", "{image: x, hostname: h,", "shop_a"),
        ("{image: x,", "{image: x, deploy: {replicas: 2},", "shop_a"),
        (
            "{image: x,",
            "{image: x, deploy: {labels: [a=b]},",
            "shop_a",
        ),
        ("networks: [n],", "networks: [n, default],", "shop_a"),
        ("networks: [n],", "networks: {n: {aliases: [m]}},", "shop_a"),
    ] {
        let plan = planned(&FILES.replace(from, to), &present);
        assert_eq!(changed(&plan), [(expected, true)], "{to}");
        let step = plan.services.iter().find(|step| !step.same).unwrap();
        let spec = plan.bind(&step.wanted, step.present.as_ref()).unwrap();
        let kept = spec.task.container.image.digest.is_some();
        assert_eq!(
            kept,
            to != "y:2",
            "a digest stays while the name does: {to}"
        );
        // Files that name none change none: a deploy token may not.
        assert_eq!(spec.task.platforms, [amd64()], "{to}");
    }
}

#[test]
fn manual_force_and_scale_changes_are_handled() {
    let mut present = deployed(FILES);
    let by_hand = |present: &mut ExistingObjects, at: usize, change: &dyn Fn(&mut ServiceSpec)| {
        let mut spec = (*present.services[at].spec).clone();
        change(&mut spec);
        present.services[at].spec = Arc::new(spec);
    };
    by_hand(&mut present, 0, &|spec| spec.task.force = 3);
    assert!(planned(FILES, &present).is_empty(), "a forced update stays");
    by_hand(&mut present, 1, &|spec| {
        spec.mode = Mode::Replicated { replicas: 9 }
    });
    assert_eq!(
        changed(&planned(FILES, &present)),
        [("shop_a", true)],
        "the files say how many"
    );
}

#[test]
fn services_missing_from_the_files_are_orphans() {
    let present = deployed(FILES);
    let plan = planned("services: {b: {image: 'y:1'}}", &present);
    let names: Vec<&str> = plan
        .left_over
        .iter()
        .map(|left| left.spec.name.as_str())
        .collect();
    assert_eq!(names, ["shop_a"]);
    assert!(plan.is_empty());
}

#[test]
fn missing_external_objects_are_refused() {
    let refused = |text: &str, present: &ExistingObjects| {
        let desired = Fixture::new(text).wanted().unwrap();
        plan(&desired, present).unwrap_err().to_string()
    };
    let external = "services: {a: {image: x, networks: [n]}}\nnetworks: {n: {external: true}}";
    let error = refused(external, &ExistingObjects::default());
    assert_eq!(
        error,
        "compose.yaml:2:15: network \"n\" is external and does not exist; create it with: skep network create n"
    );
    let present = deployed(FILES);
    let other = FILES.replace("{n: {}}", "{n: {internal: true}}");
    assert!(refused(&other, &present).contains("internal differs"));
    let mut foreign = deployed(FILES);
    let mut spec = (*foreign.services[0].spec).clone();
    spec.labels.clear();
    foreign.services[0].spec = Arc::new(spec);
    assert!(refused(FILES, &foreign).contains("belongs to no stack"));
}

const FILED: &str = "services: {a: {image: x, secrets: [s], configs: [c]}}\nsecrets: {s: {content: one}}\nconfigs: {c: {content: two}}\n";

fn stored(kind: FileKind, number: u128, name: &str, stack: Option<&str>) -> File {
    let label = |stack: &str| ("com.docker.stack.namespace".to_owned(), stack.to_owned());
    File {
        id: FileId::new(kind, number),
        version: 1,
        created: Default::default(),
        updated: Default::default(),
        spec: FileSpec {
            name: name.to_owned(),
            labels: stack.map(label).into_iter().collect(),
            template: false,
        },
        revisions: Vec::new(),
    }
}

#[test]
fn secrets_and_configs_are_created_first_and_services_keep_their_revision() {
    let mut plan = planned(FILED, &ExistingObjects::default());
    let names: Vec<_> = plan
        .files
        .iter()
        .map(|it| (it.kind, it.wanted.name.clone()))
        .collect();
    assert_eq!(
        names,
        [
            (FileKind::Secret, "shop_s".to_owned()),
            (FileKind::Config, "shop_c".to_owned())
        ]
    );
    let network = plan.networks[0].name.clone();
    plan.record_network(&network, NetworkId::new(1));
    let wanted = plan.services[0].wanted.clone();
    assert!(plan.bind(&wanted, None).is_none(), "they are not there yet");
    plan.record_file("shop_s", FileId::new(FileKind::Secret, 5));
    plan.record_file("shop_c", FileId::new(FileKind::Config, 5));
    let mut spec = plan.bind(&wanted, None).unwrap();
    assert_eq!(spec.task.container.secrets[0].revision, None);
    spec.task.container.secrets[0].revision = Some(7);
    let there = ExistingService {
        id: ServiceId::new(1),
        version: 1,
        revision: 1,
        spec: Arc::new(spec.clone()),
        unsettled: false,
    };
    assert_eq!(plan.bind(&wanted, Some(&there)), Some(spec));
}

#[test]
fn an_existing_secret_must_belong_to_the_stack_or_be_external() {
    let with = |stack: Option<&str>| ExistingObjects {
        files: vec![
            stored(FileKind::Secret, 1, "shop_s", stack),
            stored(FileKind::Config, 1, "shop_s", None),
            stored(FileKind::Config, 2, "shop_c", Some("shop")),
        ],
        ..ExistingObjects::default()
    };
    let known = planned(FILED, &with(Some("shop")));
    assert!(known.files.iter().all(|it| it.present));
    let refused = |text: &str, present: &ExistingObjects| {
        let desired = Fixture::new(text).wanted().unwrap();
        plan(&desired, present).unwrap_err().to_string()
    };
    assert!(
        refused(FILED, &with(None)).contains("\"shop_s\" already exists and belongs to no stack")
    );
    let external = FILED.replace("{content: one}", "{external: true, name: key}");
    assert!(refused(&external, &with(None)).contains("skep secret create key FILE"));
}

fn used<I>(id: I, name: &str) -> FileUse<I> {
    FileUse {
        id,
        name: name.to_owned(),
        target: "/f".to_owned(),
        uid: 0,
        gid: 0,
        mode: 0o444,
        revision: None,
    }
}

#[test]
fn a_services_only_client_compares_services_and_creates_nothing() {
    let whole = planned(FILED, &ExistingObjects::default());
    assert_eq!(
        whole.first_creation().as_deref(),
        Some("service \"shop_a\"")
    );
    let mut spec = whole.services[0].wanted.spec.clone();
    spec.task.container.secrets = vec![used(SecretId::new(1), "shop_s")];
    spec.task.container.configs = vec![used(ConfigId::new(2), "shop_c")];
    spec.task.networks = vec![NetworkUse {
        network: NetworkId::new(1),
        aliases: Vec::new(),
    }];
    let there = ExistingService {
        id: ServiceId::new(1),
        version: 1,
        revision: 1,
        spec: Arc::new(spec),
        unsettled: false,
    };
    let blind = ExistingObjects::of_services("shop", vec![there.clone()], Vec::new());
    let plan = planned(FILED, &blind);
    assert_eq!(
        plan.first_creation().as_deref(),
        Some("network \"shop_default\"")
    );
    assert!(plan.files.iter().all(|it| it.present) && plan.services[0].present.is_some());
    let without = FILED.replace("configs: [c]", "configs: [c, d]");
    let without = without.replace(
        "{c: {content: two}}",
        "{c: {content: two}, d: {content: x}}",
    );
    assert!(planned(&without, &blind).files.iter().any(|it| !it.present));
}

#[test]
fn a_migration_runs_once_but_not_again_because_of_an_upgrade() {
    let text = "services: {m: {image: x}, web: {image: y, depends_on: {m: {condition: service_completed_successfully}}}}";
    let mut present = deployed(text);
    assert!(present.services[0].spec.runs_once() && !present.services[1].spec.runs_once());
    assert!(planned(text, &present).is_empty());

    // As an earlier release has deployed it.
    let task = &mut Arc::make_mut(&mut present.services[0].spec).task;
    task.container.health = None;
    task.restart = Default::default();
    assert!(planned(text, &present).is_empty());

    let next = planned(&text.replace("image: x", "image: z"), &present);
    let step = &next.services[0];
    assert!(
        next.bind(&step.wanted, step.present.as_ref())
            .unwrap()
            .runs_once()
    );
}

#[test]
fn an_unset_variable_blanks_no_value_that_a_service_has() {
    let file = |value: &str| {
        format!("services:\n  a: {{image: x, environment: ['URL=db://me:{value}@db']}}\n")
    };
    let present = deployed(&file("sesame"));

    let desired = Fixture::new(&file("${PASSWORD}")).wanted().unwrap();
    let refusal = plan(&desired, &present).err().unwrap().to_string();
    assert!(
        refusal.contains("variable PASSWORD is not set") && !refusal.contains("sesame"),
        "{refusal}"
    );

    assert!(plan(&desired, &deployed(&file("${PASSWORD}"))).is_ok());
    assert_eq!(
        changed(&planned(&file("${PASSWORD:-}"), &present)),
        [("shop_a", true)]
    );
}

#[test]
fn the_project_name_takes_no_service_off_its_data() {
    let file =
        |name: &str| format!("services: {{a: {{image: x, volumes: ['/srv/{name}/rows:/rows']}}}}");
    let mut fixture = Fixture::new(&file("${COMPOSE_PROJECT_NAME}"));
    fixture.stack = Some("shop".to_owned());
    let desired = fixture.wanted().unwrap();

    let refusal = plan(&desired, &deployed(&file("")))
        .err()
        .unwrap()
        .to_string();
    assert!(refusal.contains("has its data in /srv/"), "{refusal}");
    assert!(plan(&desired, &deployed(&file("shop"))).is_ok());
}
