//! Jobs that run before an update, on real daemons.

use serde_json::Value;
use skep_harness::cluster::{Cluster, CommandOutput};

use crate::SKEP;
use crate::images::distribution::given;
use crate::security::secrets::{create, filed};
use crate::services::stacks::Folder;
use crate::support::archive::{PROGRAM, shell_root};
use crate::support::remote_client::RemoteClient;

fn web(cluster: &Cluster) {
    cluster.skep("node-1", &["network", "create", "front"]);
    let args = ["service", "create", "--name", "web", "--replicas", "2"];
    let more = [
        "--network=front",
        "--update-monitor=1s",
        "--update-failure-action=pause",
        "skep/hello",
    ];
    cluster.skep("node-1", &[&args[..], &more].concat());
}

/// An update to a version, after a job that is this command of the built-in image.
fn update(cluster: &Cluster, version: &str, command: &str) -> CommandOutput {
    let version = format!("V={version}");
    let args = ["service", "update", "web", "--env-add", &version];
    let job = ["--before-update", "skep/hello", command, "--output", "json"];
    cluster.attempt("node-1", &[&args[..], &job].concat())
}

fn end(output: &CommandOutput) -> Value {
    let last = output.out.lines().last().unwrap_or_default();
    serde_json::from_str(last).unwrap_or_else(|_| panic!("{} {}", output.out, output.err))
}

fn tasks(cluster: &Cluster, on: &str) -> Vec<String> {
    let tasks = cluster.running(on, "web");
    let mut ids: Vec<String> = tasks.iter().map(|task| task["id"].to_string()).collect();
    ids.sort();
    ids
}

#[test]
#[ignore = "slow tier"]
fn an_update_continues_only_after_its_job_succeeds() {
    let cluster = Cluster::up(SKEP, 1, 1);
    web(&cluster);
    let first = tasks(&cluster, "node-1");
    // The job is on the service's networks, and finds there what runs until it has ended.
    let done = update(&cluster, "2", "get http://web/");
    assert_eq!(done.code, 0, "{}{}", done.out, done.err);
    assert!(
        done.out.contains("job web.before runs first"),
        "{}",
        done.out
    );
    let output = cluster.skep("node-1", &["service", "logs", "--raw", "web.before"]);
    assert!(!output.trim().is_empty(), "it asked the service");
    let second = tasks(&cluster, "node-1");
    assert!(second.iter().all(|task| !first.contains(task)));

    for _ in 0..2 {
        // The second time nothing else is asked for: the job is tried again.
        let failed = update(&cluster, "3", "exit 3");
        assert_eq!(failed.code, 11, "{}{}", failed.out, failed.err);
        let message = end(&failed)["message"].as_str().unwrap().to_owned();
        for part in ["web.before", "code 3", "skep service logs web.before"] {
            assert!(message.contains(part), "{message}");
        }
        assert_eq!(tasks(&cluster, "node-1"), second, "nothing was touched");
    }
    // Also where the job that failed was cleared away.
    cluster.skep("node-1", &["service", "rm", "web.before"]);
    let done = update(&cluster, "3", "exit 0");
    assert_eq!(done.code, 0, "{}{}", done.out, done.err);
    assert!(
        tasks(&cluster, "node-1")
            .iter()
            .all(|it| !second.contains(it))
    );
    let same = update(&cluster, "3", "exit 4");
    assert_eq!(end(&same)["end"], "nothing_to_do", "{}", same.out);

    // Neither the finished job nor tasks that have ended hold a network.
    let leave = ["service", "update", "web", "--network-rm", "front"];
    cluster.skep("node-1", &leave);
    cluster.until("the network can be removed", || {
        cluster.attempt("node-1", &["network", "rm", "front"]).code == 0
    });

    let all = cluster.skep("node-1", &["service", "ls", "--quiet"]);
    let rm = ["service", "rm"].into_iter().chain(all.split_whitespace());
    cluster.skep("node-1", &rm.collect::<Vec<_>>());
    cluster.until("the job is removed with its service", || {
        cluster.list("node-1", &["service", "ls"]).is_empty()
    });
}

#[test]
#[ignore = "slow tier"]
fn a_pre_update_job_survives_leader_loss() {
    let cluster = Cluster::up(SKEP, 3, 0);
    // A job that is lost with its node is not started again, so it must not run on the leader.
    let leader = cluster.leader("node-1").expect("a leader");
    let drain = format!("node update --availability drain {leader}");
    cluster.skep_ok("node-1", &drain);
    web(&cluster);
    let first = tasks(&cluster, "node-1");
    let args = ["service", "update", "web", "--env-add", "V=2", "--detach"];
    let job = ["--before-update", "skep/hello", "sleep 6"];
    cluster.skep("node-1", &[&args[..], &job].concat());
    cluster.until("the job runs", || {
        !cluster.running("node-1", "web.before").is_empty()
    });
    let other = ["node-1", "node-2"].into_iter().find(|it| *it != leader);
    let other = other.unwrap();
    // One who mistyped the command repeats it at once: the job that runs is another one then.
    let better = ["--before-update", "skep/hello", "sleep 7"];
    cluster.skep(other, &[&args[..], &better].concat());
    let shown = ["service", "inspect", "web.before", "--format"];
    let command = "{{join .Spec.TaskTemplate.ContainerSpec.Args \" \"}}";
    let runs = cluster.skep(other, &[&shown[..], &[command]].concat());
    assert!(runs.contains("sleep 7"), "{runs}");
    cluster.lab.kill_daemon(&leader).unwrap();
    cluster.until("a leader is elected", || {
        let now = cluster.leader(other);
        now.is_some_and(|now| now != leader)
    });
    assert_eq!(tasks(&cluster, other), first, "they wait for the job");
    let done = cluster.attempt(other, &["rollout", "status", "web"]);
    assert_eq!(done.code, 0, "{}", done.err);
    assert!(tasks(&cluster, other).iter().all(|it| !first.contains(it)));
}

#[test]
#[ignore = "slow tier"]
fn a_deploy_token_runs_jobs_only_if_allowed_and_only_in_its_images() {
    let cluster = Cluster::up(SKEP, 1, 1);
    for name in ["r.example/web:1", "r.example/web:2", "r.example/other:1"] {
        let output = given(
            &cluster,
            "node-1",
            &["image", "import", "-", name],
            &shell_root(name),
        );
        assert_eq!(output.code, 0, "{}", output.err);
    }
    let create = ["service", "create", "--name", "web", "--update-monitor"];
    let image = [
        "1s",
        "--stop-signal=KILL",
        "r.example/web:1",
        PROGRAM,
        "100000",
    ];
    cluster.skep("node-1", &[&create[..], &image].concat());
    let bounds = [
        "--role",
        "deploy",
        "--service",
        "web",
        "--image",
        "r.example/web",
    ];
    let made = |more: &[&str]| RemoteClient::new(&cluster, &[1], &[&bounds[..], more].concat());
    let update = |job: &str| {
        format!("service update --image r.example/web:2 --before-update {job} /bin/ls web")
    };
    let narrow = made(&["narrow"]);
    narrow.ends(&update("r.example/web:2"), 15, "may not run jobs");
    let wide = made(&["--before-update", "wide"]);
    wide.ends(
        &update("r.example/other:1"),
        15,
        "not \"r.example/other:1\"",
    );
    wide.ends(&update("r.example/web:2"), 0, "");
    let out = cluster.skep("node-1", &["service", "logs", "--raw", "web.before"]);
    assert!(out.contains("bin"), "{out}");
}

/// Migrations read a password as their service does.
#[test]
#[ignore = "slow tier"]
fn a_secret_rotation_does_not_rerun_a_job_that_no_update_waits_for() {
    let cluster = Cluster::up(SKEP, 1, 1);
    create(&cluster, "secret", "key", "one");
    web(&cluster);
    cluster.skep("node-1", &["service", "update", "web", "--secret-add=key"]);
    let runs = || {
        cluster
            .list("node-1", &["service", "ps", "web.before"])
            .len()
    };
    let rotated = |content: &str| {
        let ended = filed(&cluster, &["secret", "rotate", "--rolling", "key"], content);
        let status = cluster.attempt("node-1", &["rollout", "status", "web"]);
        assert_eq!(ended.code, status.code, "{}", ended.err);
        status
    };

    assert_eq!(update(&cluster, "2", "exit 0").code, 0);
    let before = tasks(&cluster, "node-1");
    assert_eq!(rotated("two").code, 0);
    assert!(
        tasks(&cluster, "node-1")
            .iter()
            .all(|it| !before.contains(it))
    );
    assert_eq!(runs(), 1, "it was done");
    cluster.until("nothing has the old content", || {
        let shown = &cluster.list("node-1", &["secret", "inspect", "key"])[0];
        shown["revisions"][0]["revoked"] == true
    });

    assert_eq!(update(&cluster, "3", "exit 3").code, 11);
    let before = tasks(&cluster, "node-1");
    // It failed, maybe for want of the new one: it is tried with that, and waited for.
    assert_eq!(rotated("three").code, 11);
    assert_eq!(runs(), 3);
    assert_eq!(tasks(&cluster, "node-1"), before, "nothing was touched");
}

/// A migration that others wait for, and that fails until what it needs is there.
const MIGRATED: &str = r#"services:
  migrate:
    image: sh:1
    command: [/bin/sh, -c, "/bin/sleep 0.1; for f in a b c d; do [ -e /marks/$$f ] || { : >/marks/$$f; exit 3; }; done"]
    volumes: ["marks:/marks"]
    deploy: {restart_policy: {condition: on-failure, delay: 0s}}
  web:
    image: skep/hello
    depends_on:
      migrate: {condition: service_completed_successfully}
volumes:
  marks: {}
"#;

#[test]
fn a_stack_waits_while_a_failed_job_is_retried() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let import = ["image", "import", "-", "sh:1"];
    let output = given(&cluster, "node-1", &import, &shell_root("sh"));
    assert_eq!(output.code, 0, "{}", output.err);
    let made = Folder::new(MIGRATED).stack(&cluster, &["deploy", "--detach"]);
    assert_eq!(made.code, 0, "{made:?}\n{}", cluster.logs());
}
