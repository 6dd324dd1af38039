//! Transfers a large Raft snapshot to a new manager.

use skep_harness::cluster::Cluster;
use skep_harness::packages;

use crate::SKEP;

/// Of 1,000 KiB each.
const CONFIGS: usize = 220;

#[test]
#[ignore = "slow tier"]
fn a_large_snapshot_reaches_a_slow_manager_while_the_leader_accepts_writes() {
    let tools = packages::tools(&["iproute2"]);
    let cluster = Cluster::alone(SKEP, 2, 1);
    for number in 0..CONFIGS {
        let fill =
            format!("head -c 1024000 /dev/urandom | skep-tested config create large-{number} -");
        cluster.shell("node-1", &fill);
    }
    let leader = cluster.leader("node-1").expect("a leader");
    // Heartbeats go the same way, for some twenty seconds.
    let slow = format!(
        "cd '{}'; LD_LIBRARY_PATH=$(echo $PWD/usr/lib/*-linux-* $PWD/lib/*-linux-* | tr ' ' :) PATH=sbin:usr/sbin \
         tc qdisc add dev eth0 root tbf rate 100mbit burst 128kb latency 10ms",
        tools.display()
    );
    cluster.shell(&leader, &slow);
    let elections = || ["node-1", "node-2"].map(|it| cluster.logged(it, "this manager leads"));
    let (before, mut changes) = (elections(), 0);
    cluster.skep_ok(&leader, "node promote node-3");
    cluster.until("it votes", || {
        changes += 1;
        cluster.skep_ok(
            &leader,
            &format!("node update --label-add count={changes} node-1"),
        );
        let nodes = cluster.list(&leader, &["node", "ls"]);
        nodes
            .iter()
            .any(|it| it["name"] == "node-3" && it["manager"] == "reachable")
    });
    assert!(changes > 1, "nothing was written meanwhile");
    assert_eq!(elections(), before);
    let size = cluster.shell("node-3", "stat -c %s /run/lab/store/data/manager/snapshot");
    assert!(size.trim().parse::<u64>().unwrap() > 150 << 20, "{size}");
    cluster.lab.kill(&leader).unwrap();
    cluster.until("the two others have all", || {
        let listed = cluster.skep_output("node-3", "config ls -q");
        listed.out.lines().count() == CONFIGS
    });
}
