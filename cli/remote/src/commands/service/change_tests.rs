use clap::Parser;
use skep_proto::spec::{FailureAction, Mode, UpdateOrder};

use super::*;
use crate::commands::grammar::{CommandLine, RootCommand};
use crate::commands::service::args::ServiceCommand;

fn typed(words: &[&str]) -> UpdateArgs {
    let words = [&["skep", "service", "update", "web"], words].concat();
    match CommandLine::try_parse_from(words).unwrap().command {
        RootCommand::Service(ServiceCommand::Update(args)) => *args,
        other => panic!("{other:?}"),
    }
}

fn spec() -> ServiceSpec {
    let mut task = TaskSpec::new(ContainerSpec::new("skep/hello"));
    task.container.env = vec!["A=1".into(), "B=2".into()];
    task.constraints = vec!["node.role==worker".parse().unwrap()];
    let mut spec = ServiceSpec::new("web", task);
    spec.labels.extend([("x".to_owned(), "y".to_owned())]);
    spec.ports = crate::args::read::ports("8080:80").unwrap();
    spec
}

fn after(words: &[&str]) -> ServiceSpec {
    changed(&spec(), &typed(words), Networks::default()).unwrap()
}

#[test]
fn omitted_options_keep_their_values() {
    assert_eq!(after(&[]), spec());
}

#[test]
fn list_options_add_and_remove_entries() {
    let new = after(&["--env-add", "B=3", "--env-add", "C=4", "--env-rm", "A"]);
    assert_eq!(new.task.container.env, ["B=3", "C=4"]);
    let new = after(&["--label-rm", "x", "--label-add", "a=b"]);
    assert_eq!(*new.labels, [("a".to_owned(), "b".to_owned())].into());
    let new = after(&["--publish-rm", "80", "--publish-add", "9090:90"]);
    assert_eq!(new.ports, crate::args::read::ports("9090:90").unwrap());
    let new = after(&["--publish-add", "8080:81"]);
    assert_eq!(new.ports, crate::args::read::ports("8080:81").unwrap());
    let new = after(&[
        "--constraint-rm",
        "node.role==worker",
        "--constraint-add",
        "node.hostname!=a",
    ]);
    let shown: Vec<String> = new
        .task
        .constraints
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(shown, ["node.hostname!=a"]);
}

#[test]
fn force_bumps_a_counter_and_the_image_is_resolved_again() {
    assert_eq!(after(&["--force"]).task.force, 1);
    let new = after(&["--image", "skep/hello:2"]);
    assert_eq!(new.task.container.image.name, "skep/hello:2");
    assert_eq!(new.task.container.image.digest, None);
}

#[test]
fn settings_of_the_update_are_set_one_by_one() {
    let new = after(&[
        "--update-order",
        "start-first",
        "--update-failure-action",
        "rollback",
        "--update-max-failure-ratio",
        "0.25",
        "--rollback-parallelism",
        "0",
    ]);
    assert_eq!(new.update.order, UpdateOrder::StartFirst);
    assert_eq!(new.update.failure_action, FailureAction::Rollback);
    assert_eq!(new.update.max_failure_millionths, 250_000);
    assert_eq!((new.update.parallelism, new.rollback.parallelism), (1, 0));
}

#[test]
fn a_limit_of_zero_is_no_limit() {
    let mut with = spec();
    with.task.limits.memory = Some(1 << 26);
    let new = changed(&with, &typed(&["--limit-memory", "0"]), Networks::default());
    assert_eq!(new.unwrap().task.limits.memory, None);
}

#[test]
fn tty_and_log_driver_can_be_set_and_reset() {
    let new = after(&["-t", "--log-driver", "local", "--log-opt", "max-size=1m"]);
    assert!(new.task.container.tty);
    let log = new.task.log.clone().unwrap();
    assert_eq!((&*log.name, &*log.options["max-size"]), ("local", "1m"));
    let again = |words: &[&str]| changed(&new, &typed(words), Networks::default()).unwrap();
    assert_eq!(again(&["--env-add", "A=2"]).task.log, Some(log));
    let log = again(&["--log-opt", "max-file=2"]).task.log.unwrap();
    assert_eq!((&*log.name, log.options.len()), ("local", 1));
    let back = again(&["--tty=false", "--log-driver", ""]).task;
    assert_eq!((back.container.tty, back.log), (false, None));
}

#[test]
fn placement_options_are_added_and_removed() {
    let new = after(&[
        "--placement-pref-add",
        "spread=node.labels.zone",
        "--replicas-max-per-node",
        "2",
        "--generic-resource-add",
        "gpu=2",
        "--lost-after",
        "20s",
        "--endpoint-mode",
        "dnsrr",
    ]);
    assert_eq!(new.task.spread.len(), 1);
    assert_eq!(new.task.max_per_node, Some(2));
    assert_eq!(new.task.generic, [("gpu".to_owned(), 2)].into());
    assert_eq!(new.lost_after, Some(std::time::Duration::from_secs(20)));
    assert_eq!(new.endpoint, skep_proto::spec::EndpointMode::Dnsrr);
    let words = [
        "--placement-pref-rm",
        "spread=node.labels.zone",
        "--replicas-max-per-node",
        "0",
        "--generic-resource-rm",
        "gpu",
        "--lost-after",
        "0s",
        "--endpoint-mode",
        "vip",
    ];
    let back = changed(&new, &typed(&words), Networks::default()).unwrap();
    assert_eq!(back, spec());
}

#[test]
fn options_incompatible_with_the_mode_are_refused() {
    let global = ServiceSpec {
        mode: Mode::Global,
        ..spec()
    };
    let error = changed(&global, &typed(&["--replicas", "3"]), Networks::default());
    assert!(error.unwrap_err().to_string().contains("it is global"));
    let error = changed(
        &spec(),
        &typed(&["--max-concurrent", "3"]),
        Networks::default(),
    );
    assert!(
        error
            .unwrap_err()
            .to_string()
            .contains("not a replicated job")
    );
    let job = ServiceSpec {
        mode: Mode::ReplicatedJob {
            total: 4,
            max_concurrent: 4,
        },
        ..spec()
    };
    let words = ["--replicas", "6", "--max-concurrent", "2"];
    let new = changed(&job, &typed(&words), Networks::default()).unwrap();
    let wanted = Mode::ReplicatedJob {
        total: 6,
        max_concurrent: 2,
    };
    assert_eq!(new.mode, wanted);
}

#[test]
fn publish_rm_removes_only_the_ports_that_it_names() {
    let mut old = spec();
    for text in ["published=8081,target=80,mode=host", "80", "8082:80/udp"] {
        old.ports.extend(crate::args::read::ports(text).unwrap());
    }
    for (text, left) in [
        ("80", &[8082][..]),
        ("8080:80", &[8081, 0, 8082]),
        ("30000:80", &[8080, 8081, 8082]),
        ("target=80,mode=host", &[8080, 0, 8082]),
        ("published=8081,target=80", &[8080, 0, 8082]),
        ("8081-8082:79-80/udp", &[8080, 8081, 0]),
    ] {
        let new = changed(&old, &typed(&["--publish-rm", text]), Networks::default()).unwrap();
        let ports: Vec<u16> = new
            .ports
            .iter()
            .map(|it| it.published.unwrap_or(0))
            .collect();
        assert_eq!(ports, left, "{text}");
    }
}

#[test]
fn env_add_replaces_every_entry_and_keeps_the_order() {
    let mut twice = spec();
    twice.task.container.env.push("A=3".into());
    let new = changed(&twice, &typed(&["--env-add=A=4"]), Networks::default());
    assert_eq!(new.unwrap().task.container.env, ["A=4", "B=2", "A=4"]);
    assert_eq!(after(&["--env-rm=A", "--env-add=A=1"]), spec());
}

#[test]
fn reset_clears_a_capability_list_and_adding_takes_precedence() {
    let had = after(&[
        "--cap-add=NET_RAW",
        "--cap-drop=NET_RAW",
        "--cap-drop=CHOWN",
    ]);
    let lists = |words: &[&str]| {
        let new = changed(&had, &typed(words), Networks::default()).unwrap();
        let privileges = new.task.container.privileges;
        format!(
            "+{} -{}",
            privileges.cap_add.concat(),
            privileges.cap_drop.concat()
        )
    };
    assert_eq!(lists(&[]), "+NET_RAW -CHOWN");
    assert_eq!(lists(&["--cap-drop=RESET"]), "+NET_RAW -");
    assert_eq!(
        lists(&["--cap-add=reset", "--cap-add=KILL"]),
        "+KILL -CHOWN"
    );
}
