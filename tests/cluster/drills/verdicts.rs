//! Drills that must fail, one of each kind.

use serde_json::json;
use skep_harness::cluster::Cluster;
use skep_harness::images::OciImage;

use super::{asked_on, disks, drill, service, whole};
use crate::SKEP;
use crate::support::archive::{PROGRAM, shell_root};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Holds a drill that must fail for this reason.
fn fails(cluster: &Cluster, on: &str, line: &str, reason: &str) {
    let (code, report) = drill(cluster, || on.to_owned(), &words(line));
    assert_eq!(
        (code, &report["verdict"]),
        (1, &"failed".into()),
        "{line}: {report:#}"
    );
    assert!(
        report["reasons"].to_string().contains(reason),
        "{line}: {report:#}"
    );
    assert!(
        report["measured"]["returned_ms"].is_null(),
        "{line}: {report:#}"
    );
}

fn an_image_volume_comes_back(cluster: &Cluster) {
    let config = json!({"Cmd": [PROGRAM, "100000"], "Volumes": {"/rows": {}}});
    let archive = tempfile::NamedTempFile::new_in("/var/tmp").unwrap();
    let image = OciImage::new(vec![shell_root("db")], config);
    std::fs::write(&archive, image.archive("db:1")).unwrap();
    let load = format!("image load -i {}", archive.path().display());
    cluster.skep_ok("node-1", &load);
    let create =
        "service create --name db --label drill.minimum=0 --update-monitor 1s --restart-delay 0s";
    cluster.skep_ok("node-1", &format!("{create} --stop-grace-period 0s db:1"));
    whole(cluster, "node-1", 4);
    cluster.skep(
        "node-1",
        &["task", "exec", "db", "sh", "-c", "echo kept >/rows/mark"],
    );
    let (code, report) = drill(
        cluster,
        || "node-1".to_owned(),
        &words("task db --max-recovery 100s"),
    );
    assert_eq!(code, 0, "{report:#}");
    assert_eq!(
        cluster.skep_ok("node-1", "task exec db cat /rows/mark"),
        "kept\n"
    );
    cluster.skep_ok("node-1", "service rm db");
}

fn a_local_volume_comes_back_empty_without_the_wait(cluster: &Cluster) {
    // The task starts on the worker and is free to move, but its volume is not.
    let prefer =
        "--label drill.minimum=0 --mount source=rows,target=/data --constraint node.labels.db==yes";
    cluster.skep_ok("node-1", "node update --label-add db=yes node-4");
    service(cluster, "db", &words(prefer));
    cluster.skep_ok("node-1", "node update --label-add db=yes node-3");
    let short = words("node node-4 --for 6s --max-recovery 100s --no-probe");
    let (code, report) = drill(cluster, || "node-1".to_owned(), &short);
    assert_eq!(code, 0, "{report:#}");
    assert_eq!(cluster.running("node-1", "db")[0]["node"], "node-4");
    whole(cluster, "node-1", 4);
    cluster.skep_ok(
        "node-1",
        "swarm update --stateful-lost-after 0s --on-volume-loss empty",
    );
    let plan = cluster.skep_output("node-1", "drill plan node node-4");
    assert!(
        plan.out
            .contains("db.1 may come back with the volume rows empty"),
        "{plan:?}"
    );
    fails(
        cluster,
        "node-1",
        "node node-4 --for 6s --max-recovery 100s",
        "came back on node-3 with the volume rows empty",
    );
    cluster.skep_ok("node-1", "service rm db");
}

#[test]
#[ignore = "slow tier"]
fn each_drill_kind_fails_when_the_cluster_does_not_recover() {
    let cluster = Cluster::up(SKEP, 3, 1);
    disks::apart(&cluster, "node-4");
    service(
        &cluster,
        "web",
        &words("--mode global --restart-delay 0s --publish 8080:80"),
    );
    let settled = || whole(&cluster, "node-1", 4);

    a_local_volume_comes_back_empty_without_the_wait(&cluster);
    an_image_volume_comes_back(&cluster);

    // Nothing listens on this port.
    for line in [
        "link node-4 --for 6s",
        "disk node-4 --for 1s",
        "leader --for 6s",
    ] {
        settled();
        let line = format!("{line} --max-recovery 100s --probe tcp://:8099");
        fails(
            &cluster,
            &asked_on(&cluster, "node-4"),
            &line,
            "never answered",
        );
    }

    // A service that the drill does not touch loses its task, and is as its spec says.
    settled();
    service(
        &cluster,
        "bystander",
        &words("--constraint node.role==manager"),
    );
    std::thread::scope(|scope| {
        scope.spawn(|| {
            cluster.until("the drill runs", || {
                let drills = cluster
                    .try_list("node-1", &["drill", "ls"])
                    .unwrap_or_default();
                drills.iter().any(|it| it["state"] == "running")
            });
            cluster.skep_ok("node-1", "service scale -d bystander=0");
        });
        fails(
            &cluster,
            "node-1",
            "restart-daemon node-4 --max-recovery 1s",
            "service bystander ran 1 task(s) before",
        );
    });
}
