//! Scheduled jobs, affinity, preemption and `drill capacity` on real daemons.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use skep_harness::cluster::{Cluster, node};
use skep_harness::{examples, packages};

use crate::SKEP;

const ON: &str = "node-1";

fn example(file: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../deploy/examples")
        .join(file);
    path.canonicalize().unwrap()
}

#[track_caller]
fn ends(cluster: &Cluster, line: &str, code: i32, words: &str) {
    let output = cluster.run(ON, &["sh", "-c", &format!("\"$0\" {line}"), SKEP]);
    let has_words = output.out.contains(words) || output.err.contains(words);
    assert!(output.code == code && has_words, "{line}: {output:?}");
}

#[test]
#[ignore = "slow tier"]
fn the_backup_example_dumps_and_restores() {
    let images = examples::backup();
    let cluster = Cluster::up_with(SKEP, 1, 1, &["--metrics-addr", "{address}:9323"]);
    for image in images {
        cluster.skep(ON, &["image", "load", "-q", "-i", image.to_str().unwrap()]);
    }
    cluster.skep(
        ON,
        &[
            "stack",
            "deploy",
            "-c",
            example("backup/compose.yaml").to_str().unwrap(),
            "shop",
        ],
    );
    assert!(cluster.list(ON, &["service", "ps", "shop_dump"]).is_empty());
    let database = cluster.running(ON, "shop_db").remove(0);
    let sql = |text: &str| {
        let script = "PGPASSWORD=change-me psql -Atc \"$0\"";
        cluster.skep(
            ON,
            &[
                "task",
                "exec",
                database["id"].as_str().unwrap(),
                "sh",
                "-c",
                script,
                text,
            ],
        )
    };
    sql("create table orders as select generate_series(1, 42)");
    ends(&cluster, "job run shop_dump", 0, "saved");
    assert_ne!(
        cluster.list(ON, &["service", "ps", "shop_dump"])[0]["node"],
        database["node"]
    );
    sql("delete from orders");
    ends(&cluster, "service scale shop_restore=1", 0, "");
    assert_eq!(sql("select count(*) from orders").trim(), "42");
    ends(
        &cluster,
        "drill capacity",
        1,
        "volumes without another copy: shop_data",
    );
    ends(&cluster, "drill capacity", 1, "lose their quorum");
    alert_rules_use_real_metrics(&cluster);
    failures_have_exit_codes(&cluster);
}

fn alert_rules_use_real_metrics(cluster: &Cluster) {
    let promtool = packages::tree(&["prometheus", "busybox-static"]).join("usr/bin/promtool");
    let tested = Command::new(promtool)
        .args(["test", "rules"])
        .arg(example("monitoring/alerts-test.yml"))
        .output()
        .unwrap();
    assert!(tested.status.success(), "{tested:?}");
    let address = SocketAddr::from((cluster.lab.address(ON).unwrap(), 9323));
    let script = format!(
        "exec 3<>/dev/tcp/{}/{}; printf 'GET /metrics HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3",
        address.ip(),
        address.port()
    );
    let metrics = cluster.run(ON, &["bash", "-c", &script]).out;
    let rules = std::fs::read_to_string(example("monitoring/alerts.yml")).unwrap();
    for name in rules
        .split(|it: char| !it.is_alphabetic() && it != '_')
        .filter(|it| it.starts_with("skep_"))
    {
        assert!(metrics.contains(&format!("\n{name}")), "{name}: {metrics}");
    }
    assert!(!metrics.contains("{service=\"shop_dump\"} 0"), "{metrics}");
}

fn failures_have_exit_codes(cluster: &Cluster) {
    let job = "service create --mode replicated-job --schedule '0 0 29 2 *' --restart-condition none --stop-signal KILL";
    for (line, code, words) in [
        (
            &*format!("{job} --name bad localhost/backup-tools sh -c 'echo broken; exit 3'"),
            0,
            "",
        ),
        ("job run bad", 11, "broken"),
        ("job run bad", 11, "Run 2 of job bad failed"),
        (
            &format!("{job} --name slow --max-run-time 1s skep/hello"),
            0,
            "",
        ),
        ("job run slow", 12, "longer than 1s"),
        ("job run shop_db", 1, "not a scheduled job"),
        (
            "service create --mode replicated --schedule @daily skep/hello",
            1,
            "only a job",
        ),
        (
            "service update --label-add 'skep.schedule=0 24 * * *' bad",
            15,
            "field 2 (hour)",
        ),
        (
            "service create --affinity with=db skep/hello",
            1,
            "no service is named",
        ),
        (
            "drill capacity --by node.labels.zone",
            1,
            "no node that is up has",
        ),
    ] {
        ends(cluster, line, code, words);
    }
}

#[test]
fn the_loss_of_the_leader_goes_as_predicted_and_repeats_no_run() {
    let cluster = Cluster::up_with(SKEP, 3, 0, &["--node-generic-resource", "seat=1"]);
    let lost = cluster.leader(ON).unwrap();
    let others = Vec::from_iter((1..=3).map(node).filter(|it| *it != lost));
    let on = &others[0];
    for options in [
        &*format!(
            "batch --generic-resource seat=1 --replicas 2 --constraint node.hostname!={lost}"
        ),
        "api --generic-resource seat=1 --priority 5 --preempt lower",
        "cache --affinity with=api",
    ] {
        cluster.skep_ok(on, &format!("service create --name {options} skep/hello"));
    }
    let predicted: Vec<Value> =
        serde_json::from_str(&cluster.skep_output(on, "drill capacity --format json").out).unwrap();
    let predicted = predicted.iter().find(|it| it["name"] == *lost).unwrap();
    assert_eq!(predicted["survives"], true, "{predicted}");
    let job = "service create --name tick --schedule '*/2 * * * * *' --schedule-overlap replace skep/hello";
    ends(&cluster, job, 0, "");
    let times = || {
        let runs = cluster
            .try_list(on, &["job", "history", "tick"])
            .unwrap_or_default()
            .into_iter();
        Vec::from_iter(
            runs.filter(|it| it["status"] != "skipped")
                .map(|it| it["scheduled"].to_string()),
        )
    };
    cluster.until("the job runs", || !times().is_empty());
    cluster.lab.kill(&lost).unwrap();
    let place = |service| {
        cluster
            .running(on, service)
            .pop()
            .map(|it| it["node"].clone())
            .filter(|it| *it != *lost)
    };
    cluster.until("both run on another node", || {
        place("api").is_some_and(|it| Some(it) == place("cache"))
    });
    let [kept] = cluster.running(on, "batch").try_into().unwrap();
    let displaced = if kept["name"] == "batch.1" {
        "batch.2"
    } else {
        "batch.1"
    };
    assert_eq!(predicted["displaced"], Value::from(vec![displaced]));
    let before = times();
    cluster.until("the job runs again", || times().first() > before.first());
    cluster.skep_ok(on, "job suspend tick");
    let times = times();
    assert_eq!(BTreeSet::from_iter(&times).len(), times.len(), "{times:?}");
    assert!(cluster.skep_ok(on, "job ls").contains("suspended"));
}
