//! Probe requests during a drill: several nodes send them, and the reported losses match what an external observer
//! sees.

use serde_json::Value;
use skep_harness::cluster::Cluster;

use super::observer::{looked_at, page};
use super::{LONG_TIMEOUTS, REFUSED, drill, millis, passes, service};
use crate::SKEP;

/// From one request to the next, in milliseconds, by default.
const REQUEST_INTERVAL: i64 = 50;
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

fn words(text: &str) -> Vec<&str> {
    text.split(' ').collect()
}

/// The places of a report whose names have this in them.
fn endpoints_of<'a>(report: &'a Value, part: &str) -> Vec<&'a Value> {
    let all = report["requests"]["doors"].as_array().unwrap().iter();
    all.filter(|addr| addr["name"].as_str().unwrap().contains(part))
        .collect()
}

#[test]
#[ignore = "slow tier"]
fn probes_from_several_nodes_match_an_external_client() {
    let cluster = Cluster::alone(SKEP, 1, 2);
    cluster.skep("node-1", &["network", "create", "back"]);
    let only = "--network back --publish 8081:80 --label drill.minimum=0 --restart-delay 2s";
    service(&cluster, "only", &words(only));
    let alone = cluster.attempt("node-1", &words("drill task only --probe http://only/"));
    assert!(
        alone.code == REFUSED && alone.err.contains("cannot probe service"),
        "{alone:?}"
    );
    service(&cluster, "users", &words("--network back --mode global"));

    let args = words(
        "task only --max-lost 0 --probe http://:8081/ --probe http://only/ --probe-timeout 500ms",
    );
    let hold = || {
        drill(
            &cluster,
            || "node-1".into(),
            &[&args, &LONG_TIMEOUTS[..2]].concat(),
        )
    };
    let looks = NODES.map(|node| (node, page(&cluster, node, 8081))).into();
    let ((code, report), outside) = looked_at(&cluster, looks, hold);
    assert_eq!(code, 1, "{report:#}");
    for node in NODES {
        for place in [":8081/", "http://only:80/"] {
            assert_eq!(
                endpoints_of(&report, &format!("{place} from {node}")).len(),
                1,
                "{report:#}"
            );
        }
    }
    // Each node removes and adds the backend at its own time, so their outages differ.
    let outages = NODES.map(|node| outside.of(node));
    let shortest = outages.iter().map(|seen| seen.opened.0 - seen.closed.1);
    let longest = outages.iter().map(|seen| seen.opened.1 - seen.closed.0);
    let missed = (
        shortest.min().unwrap() - REQUEST_INTERVAL,
        longest.max().unwrap() + REQUEST_INTERVAL,
    );
    for addr in endpoints_of(&report, "") {
        assert!(millis(&addr["sent"]) > millis(&addr["lost"]), "{addr}");
        outside.agrees(
            &format!("time lost by {addr}"),
            millis(&addr["lost"]) * REQUEST_INTERVAL,
            missed,
        );
    }

    let args = words("restart-daemon node-3 --max-lost 0 --probe tcp://users:80");
    let report = passes(&cluster, || "node-1".into(), &args);
    assert_eq!(
        endpoints_of(&report, "tcp://users:80 from").len(),
        2,
        "{report:#}"
    );
    assert!(
        endpoints_of(&report, "node-3").is_empty(),
        "who fails does not ask"
    );
    cluster.until("all probes have stopped", || {
        let threads = cluster
            .run("node-2", &["sh", "-c", "cat /proc/*/task/*/comm"])
            .out;
        threads.contains("skep") && !threads.contains("probe")
    });
}
