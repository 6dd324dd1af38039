//! `skep drill pause`.

use std::path::PathBuf;

use skep_harness::cluster::Cluster;

use super::{REFUSED, passes, service, web, whole};
use crate::SKEP;

/// Returns the file with the state of the freezer of the task of `pinned`, in either version of cgroups.
fn freezer(cluster: &Cluster) -> PathBuf {
    let pid = &cluster.running("node-1", "pinned")[0]["pid"];
    let script = format!(
        "v1=$(sed -n 's/^[0-9]*:freezer://p' /proc/{pid}/cgroup); v2=$(sed -n 's/^0:://p' /proc/{pid}/cgroup)
        if [ -n \"$v1\" ]; then echo /sys/fs/cgroup/freezer$v1/freezer.state; else echo /sys/fs/cgroup$v2/cgroup.freeze; fi"
    );
    cluster.shell("node-3", &script).trim().into()
}

#[test]
#[ignore = "slow tier"]
fn a_pause_freezes_a_node_restarts_nothing_there_and_always_ends() {
    let cluster = Cluster::alone(SKEP, 1, 2);
    web(&cluster, "3");
    let pinned = [
        "--constraint",
        "node.hostname==node-3",
        "--label",
        "drill.minimum=0",
    ];
    service(&cluster, "pinned", &pinned);
    let task = || {
        cluster
            .running("node-1", "pinned")
            .first()
            .map(|task| task["id"].clone())
    };
    let (before, freezer) = (task(), freezer(&cluster));
    let is_frozen = || {
        let state = cluster.shell("node-3", &format!("cat {}", freezer.display()));
        matches!(state.trim(), "FROZEN" | "1")
    };

    // The managers notice only the second.
    for duration in ["1s", "8s"] {
        whole(&cluster, "node-1", 3);
        let report = passes(
            &cluster,
            || "node-1".to_owned(),
            &["pause", "node-3", "--for", duration],
        );
        assert_eq!(report["drill"]["kind"], "pause");
        assert_eq!(task(), before);
        assert!(!is_frozen());
    }

    // The pause would outlast the test.
    for also_kills_guard in [false, true] {
        whole(&cluster, "node-1", 3);
        std::thread::scope(|scope| {
            let drill = scope.spawn(|| {
                // It is refused until the last drill's traces are gone, such as a task that still stops.
                let mut code = REFUSED;
                cluster.until("the drill is not refused", || {
                    code = cluster
                        .skep_output("node-1", "drill pause node-3 --for 500s --no-probe")
                        .code;
                    code != REFUSED
                });
                code
            });
            cluster.until("the task is frozen", || is_frozen() || drill.is_finished());
            assert!(!drill.is_finished(), "{:?}", drill.join());
            if also_kills_guard {
                let find = "grep -l thaw-[a]fter-pause /proc/[0-9]*/cmdline | cut -d/ -f3";
                cluster.shell("node-3", &format!("kill -9 $({find})"));
            }
            cluster.lab.kill_daemon("node-3").unwrap();
            if also_kills_guard {
                assert!(is_frozen());
            } else {
                cluster.until("the guard thaws it", || !is_frozen());
            }
            cluster.start("node-3");
            cluster.until("it is thawed", || !is_frozen());
            assert_eq!(drill.join().unwrap(), 1);
        });
        cluster.until("the same task runs", || task() == before);
    }
}
