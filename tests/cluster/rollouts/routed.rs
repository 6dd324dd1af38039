//! Bad versions of a service with a route, rolled out under load as a CI job does it.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use serde_json::json;
use skep_harness::cluster::Cluster;
use skep_harness::packages;

use crate::SKEP;

const ON: &str = "node-1";
const CLIENTS: usize = 6;
const SCRIPT: &str = include_str!("../../../deploy/ci/rollout.sh");

/// The tag and the script of each version, and how the log names its fault.
const BAD_VERSIONS: [(&str, &str, &str); 5] = [
    ("crashes", "httpd -h /bin; sleep 1; exit 3", "code 3"),
    (
        "hangs",
        "exec nc -ll -p 80 -e sleep 999",
        "with no response",
    ),
    (
        "resets",
        "exec nc -ll -p 80 -e true",
        "with a reset connection",
    ),
    (
        "fails",
        r#"exec nc -ll -p 80 -e sh -c 'read line; printf "HTTP/1.0 500 X\r\ncontent-length: 0\r\n\r\n"; sleep 1'"#,
        "with 5xx",
    ),
    ("moved", "exec httpd -f -p 81", "no connection on port 80"),
];

fn put(cluster: &Cluster, path: &str, content: impl AsRef<[u8]>) {
    std::fs::write(cluster.lab.file(ON, Path::new(path)).unwrap(), content).unwrap();
}

fn load_image(cluster: &Cluster, tag: &str, script: &str) {
    let tree = packages::tree(&["busybox-static"]);
    let config = json!({"Cmd": ["/bin/busybox", "sh", "-c", script]});
    let archive = packages::image(&format!("localhost/web:{tag}"), &tree, config);
    put(cluster, "/run/web.tar", archive);
    cluster.skep_ok(ON, "image load -q -i /run/web.tar");
}

/// Sends requests until the sender of `stopped` is dropped, and gives up on each after a second.
fn visit(address: IpAddr, stopped: &Receiver<()>) {
    while stopped.recv_timeout(Duration::from_millis(100)) == Err(RecvTimeoutError::Timeout) {
        let mut stream = TcpStream::connect((address, 80)).unwrap();
        stream
            .set_read_timeout(Some(Duration::from_secs(1)))
            .unwrap();
        stream
            .write_all(b"GET / HTTP/1.0\r\nhost: web.test\r\n\r\n")
            .unwrap();
        // The rollout judges the responses.
        drop(stream.read_to_end(&mut Vec::new()));
    }
}

fn serving(cluster: &Cluster) -> BTreeSet<String> {
    let tasks = cluster.running(ON, "web");
    tasks.iter().map(|task| task["id"].to_string()).collect()
}

fn fails(cluster: &Cluster, command: &str, cause: &str) {
    let before = serving(cluster);
    let output = cluster.run(ON, &["sh", "-c", &format!("{command} 2>&1")]);
    assert!(
        [10, 11].contains(&output.code) && output.out.contains(cause),
        "{command}: {output:?}"
    );
    let after = serving(cluster);
    let kept = before.intersection(&after).count();
    assert!(
        kept >= 2 && after.len() == 3,
        "{command}: {before:?} {after:?}"
    );
}

#[test]
#[ignore = "slow tier"]
fn each_bad_version_costs_one_replica_at_most_and_its_cause_is_in_the_log() {
    let cluster = Cluster::up(SKEP, 1, 0);
    put(&cluster, "/run/rollout.sh", SCRIPT);
    // It starts to listen late, which is no fault.
    load_image(&cluster, "slow", "sleep 1; exec httpd -f -h /bin");
    for (tag, script, _) in BAD_VERSIONS {
        load_image(&cluster, tag, script);
    }
    cluster.skep_ok(
        ON,
        "service create --name web --replicas 3 --route http://web.test,port=80,wait=10s --stop-signal KILL \
         --update-monitor 3s --rollback-monitor 100ms --update-failure-action rollback --update-max-error-rate 0.3 skep/hello",
    );

    let address = cluster.lab.address(ON).unwrap().into();
    std::thread::scope(|scope| {
        let cluster = &cluster;
        let start_client = |_| {
            let (running, stopped) = mpsc::channel();
            scope.spawn(move || {
                cluster
                    .lab
                    .in_network("outside", move || visit(address, &stopped))
            });
            running
        };
        let _running = Vec::from_iter((0..CLIENTS).map(start_client));

        for (tag, _, cause) in BAD_VERSIONS {
            fails(
                cluster,
                &format!("sh /run/rollout.sh web localhost/web:{tag}"),
                cause,
            );
        }
        cluster.shell(ON, "sh /run/rollout.sh web localhost/web:slow");
        let migration = r#"BEFORE_UPDATE="/bin/busybox sh -c 'echo no table; exit 4'" sh /run/rollout.sh web localhost/web:moved"#;
        fails(cluster, migration, "  | no table");
    });
}

#[test]
#[ignore = "slow tier"]
fn a_version_that_listens_late_and_never_responds_fails_on_a_published_port() {
    let cluster = Cluster::up(SKEP, 1, 0);
    load_image(&cluster, "works", "exec httpd -f -h /bin");
    load_image(&cluster, "hangs", "sleep 7; exec nc -ll -p 80 -e sleep 999");
    cluster.shell(
        ON,
        "skep service create --name web --replicas 3 -p 80:80 --stop-signal KILL \
         --update-order start-first --update-failure-action rollback localhost/web:works",
    );

    let address = cluster.lab.address(ON).unwrap().into();
    let (running, stopped) = mpsc::channel();
    std::thread::scope(|scope| {
        let _running = running;
        scope.spawn(|| {
            cluster
                .lab
                .in_network("outside", move || visit(address, &stopped))
        });
        fails(
            &cluster,
            "skep service update --image localhost/web:hangs web",
            "published ports waiting",
        );
    });
}

#[test]
#[ignore = "slow tier"]
fn a_drain_keeps_a_task_and_fails_if_its_replacement_does_not_listen() {
    let cluster = Cluster::up(SKEP, 1, 1);
    load_image(
        &cluster,
        "local",
        "[ $NODE = node-2 ] && exec httpd -f -h /bin; exec sleep 999",
    );
    cluster.skep_ok(ON, "node update --availability pause node-1");
    for options in [
        "published -p 8080:80",
        "routed --route http://routed.test,port=80",
    ] {
        cluster.shell(
            ON,
            &format!(
                "skep service create --name {options} --update-monitor 2s \
             -e NODE={{{{.Node.Hostname}}}} --stop-signal KILL localhost/web:local"
            ),
        );
    }
    cluster.skep_ok(ON, "node update --availability active node-1");

    for _ in 0..2 {
        let failed = cluster.skep_output(ON, "node drain --wait --timeout 100s node-2");
        let mut services = ["published", "routed"].into_iter();
        let named = services.find(|it| failed.err.contains(&format!("{it}.1 stays on node-2")));
        assert!(failed.code == 1 && named.is_some(), "{failed:?}");

        let service = named.unwrap();
        assert_eq!(cluster.running(ON, service).len(), 2);
        cluster.skep_ok(ON, &format!("service rm {service}"));
    }
    cluster.skep_ok(ON, "node drain --wait node-2");
}
