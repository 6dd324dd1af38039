//! How a rollout ends when its command is killed, paused or run twice, or can reach no manager.

use std::path::Path;
use std::process::Stdio;

use skep_harness::cluster::{Cluster, CommandOutput, node};

use crate::SKEP;

const QUICK: [&str; 4] = ["--update-monitor", "1s", "--rollback-monitor", "1s"];

fn create(cluster: &Cluster, more: &[&str]) {
    let args = ["service", "create", "--name", "web", "--replicas", "3"];
    let args = [&args[..], &QUICK, more, &["skep/hello"]].concat();
    cluster.skep("node-1", &args);
}

fn update(cluster: &Cluster, on: &str, more: &[&str]) -> CommandOutput {
    cluster.attempt(on, &[&["service", "update", "web"], more].concat())
}

fn revision(cluster: &Cluster) -> i64 {
    let web = cluster.try_list("node-1", &["service", "inspect", "web"]);
    web.map_or(0, |web| web[0]["revision"].as_i64().unwrap())
}

#[test]
#[ignore = "slow tier"]
fn a_second_command_completes_an_interrupted_rollout() {
    let cluster = Cluster::up(SKEP, 1, 0);
    create(&cluster, &["--update-delay", "2s"]);
    let program = Path::new(SKEP).file_name().unwrap().to_str().unwrap();
    let change = ["--env-add", "V=2"];
    let line = [&[program, "service", "update", "web"], &change[..]].concat();
    let mut first = cluster.lab.command("node-1", &line).unwrap();
    let first = first.stdout(Stdio::null()).stderr(Stdio::null());
    let mut first = first.spawn().unwrap();
    cluster.until("the update has started", || revision(&cluster) == 2);
    first.kill().unwrap();
    first.wait().unwrap();
    let next = update(&cluster, "node-1", &change);
    assert_eq!(next.code, 0, "{next:?}");
    assert_eq!(revision(&cluster), 2, "nothing is asked for twice");
    let history = cluster.list("node-1", &["rollout", "history", "web"]);
    assert_eq!(history[1]["state"], "completed", "{next:?}");
    for more in [&[][..], &["--plan"]] {
        let again = update(&cluster, "node-1", &[&change[..], more].concat());
        assert_eq!(again.code, 0, "{again:?}");
        let message = format!("{}{}", again.out, again.err);
        assert!(message.contains("nothing to do"), "{again:?}");
    }
    let status = |revision| {
        cluster.attempt(
            "node-1",
            &["rollout", "status", "web", "--revision", revision],
        )
    };
    assert_eq!((status("2").code, status("3").code), (0, 15));
    update(&cluster, "node-1", &["-d", "--env-add", "V=3"]);
    let late = status("2");
    assert!(
        late.code == 14 && late.err.contains("by revision 3"),
        "{late:?}"
    );
}

#[test]
#[ignore = "slow tier"]
fn a_paused_rollout_can_be_resumed() {
    let cluster = Cluster::up(SKEP, 1, 0);
    create(&cluster, &["--update-delay", "30s"]);
    assert_eq!(
        update(&cluster, "node-1", &["-d", "--env-add", "V=2"]).code,
        0
    );
    let pause = ["rollout", "pause", "web", "--reason", "lunch"];
    cluster.skep("node-1", &pause);
    let status = cluster.attempt("node-1", &["rollout", "status", "web"]);
    assert_eq!(status.code, 11, "{status:?}");
    cluster.skep("node-1", &["rollout", "resume", "web", "-d"]);
    let late = cluster.attempt("node-1", &["rollout", "status", "web", "--timeout", "1s"]);
    assert_eq!(late.code, 12, "it goes on: {late:?}");
    let again = cluster.attempt("node-1", &["rollout", "resume", "web", "-d"]);
    assert_eq!(again.code, 0, "what goes on already: {again:?}");
    let back = cluster.attempt("node-1", &["rollout", "undo", "web"]);
    assert_eq!(back.code, 0, "{back:?}");
    let nothing = cluster.attempt("node-1", &["rollout", "resume", "web"]);
    assert_eq!(nothing.code, 15, "{nothing:?}");
    assert!(
        nothing.err.contains("no update that is paused"),
        "{nothing:?}"
    );
}

#[test]
#[ignore = "slow tier"]
fn a_rollout_without_quorum_fails_and_changes_nothing() {
    let cluster = Cluster::up(SKEP, 3, 0);
    create(&cluster, &[]);
    let last = cluster.leader("node-1").unwrap();
    for other in [1, 2, 3].map(node).into_iter().filter(|it| *it != last) {
        cluster.lab.kill_daemon(&other).unwrap();
    }
    let refused = update(&cluster, &last, &["--env-add", "V=2", "--timeout", "5s"]);
    assert_eq!(refused.code, 16, "{refused:?}");
    assert!(
        refused.err.contains("skep status") || refused.err.contains("majority"),
        "{refused:?}"
    );
    for other in [1, 2, 3].map(node).into_iter().filter(|it| *it != last) {
        cluster.start(&other);
    }
    cluster.until("all nodes are ready", || cluster.ready() == 3);
    assert_eq!(
        revision(&cluster),
        1,
        "what was refused does not happen later"
    );
    let forth = update(&cluster, &last, &["--env-add", "V=2"]);
    assert_eq!(forth.code, 0, "{forth:?}");
}
