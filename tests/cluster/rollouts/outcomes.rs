//! Exit codes and rollbacks on real daemons, for what the simulation leaves out: the commands themselves and stored contents.

use skep_harness::cluster::CommandOutput;

use crate::security::secrets::{cluster, filed};
use crate::services::stacks::Folder;

const STACK: &str = "services:
  web:
    image: box:1
    command: [sh, -c, exec sleep 100000]
    stop_signal: KILL
    configs: [page]
    deploy: {update_config: {monitor: 1s}, rollback_config: {monitor: 1s}}
configs: {page: {content: first}}
";
const FAILING_JOB: &str = "services:
  job:
    image: box:1
    command: [sh, -c, echo no such table; exit 3]
    deploy: {mode: replicated-job, restart_policy: {condition: none}}
";

#[track_caller]
fn expect(output: &CommandOutput, code: i32, expected: &str) {
    assert!(
        output.code == code && output.err.contains(expected),
        "{output:?}"
    );
}

#[test]
#[ignore = "slow tier"]
fn a_failed_job_update_fails_again_and_can_be_rolled_back() {
    let cluster = cluster(1, 0);
    let tried = |line: &str| cluster.skep_output("node-1", line);
    let script = "test -z \"$FAIL\"";
    let create =
        "service create --name job --mode replicated-job --restart-condition none box:1 sh -c";
    let create: Vec<&str> = create.split(' ').chain([script]).collect();
    cluster.skep("node-1", &create);
    for _ in 0..2 {
        expect(
            &tried("service update --env-add FAIL=1 job"),
            11,
            "the job failed",
        );
    }
    expect(&tried("service rollback job"), 0, "");
}

#[test]
#[ignore = "slow tier"]
fn a_rolled_back_update_is_no_rollback_target_and_fails_no_later_command() {
    let cluster = cluster(1, 0);
    let tried = |line: &str| cluster.skep_output("node-1", line);
    let create = "service create --name web --update-monitor 0s --rollback-monitor 1s skep/hello";
    expect(&tried(create), 0, "goes unnoticed");
    let bad = "service update --entrypoint /missing --update-failure-action rollback web";
    expect(&tried(bad), 10, "rolled back");
    expect(&tried("service rollback web"), 15, "service rollback --to");
    expect(&tried("service scale web=2"), 0, "");
}

#[test]
#[ignore = "slow tier"]
fn a_rollback_restores_contents_unless_they_were_revoked() {
    let cluster = cluster(1, 0);
    let page = || {
        let task = cluster.running("node-1", "shop_web").remove(0);
        cluster.skep(
            "node-1",
            &["task", "exec", task["id"].as_str().unwrap(), "cat", "/page"],
        )
    };
    let folder = Folder::new(STACK);
    let deploy = |content: &str| {
        folder.write(&STACK.replace("first", content));
        expect(&folder.stack(&cluster, &["deploy"]), 0, "");
    };
    deploy("first");
    deploy("second");
    let back = cluster.skep_output("node-1", "service rollback shop_web");
    expect(&back, 0, "returns to its earlier content");
    assert_eq!(page(), "first");

    let rotated = filed(
        &cluster,
        &["config", "rotate", "--rolling", "shop_page"],
        "third",
    );
    expect(&rotated, 0, "");
    expect(
        &cluster.skep_output("node-1", "rollout status shop_web"),
        0,
        "",
    );
    expect(
        &cluster.skep_output("node-1", "service rollback shop_web"),
        0,
        "keeps its new content",
    );
    assert_eq!(page(), "third");
}

#[test]
#[ignore = "slow tier"]
fn each_deploy_reports_a_failed_job_once() {
    let cluster = cluster(1, 0);
    let folder = Folder::new(FAILING_JOB);
    for progress in ["0 out of 1 tasks", ""] {
        let failed = folder.stack(&cluster, &["deploy"]);
        expect(&failed, 11, progress);
        for once in [
            "the job failed",
            "| no such table",
            "skep service ps shop_job",
        ] {
            assert_eq!(failed.err.matches(once).count(), 1, "{failed:?}");
        }
    }
}
