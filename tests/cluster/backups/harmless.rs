//! A backup takes neither the memory nor the files of its service.

use std::fs;

use skep_harness::cluster::Cluster;

use super::site::{BOX, ON, Site, VOLUMES, debian_restic};
use crate::SKEP;

/// Limits the node to 1 GiB, of which containers get 896 MiB. Returns whether this machine has cgroup v1 for that.
fn limit_memory(site: &Site) -> bool {
    let lab = site.cluster.lab.name();
    let file = format!("/sys/fs/cgroup/memory/skep-lab-{lab}/{ON}/memory.limit_in_bytes");
    fs::write(file, "1G").is_ok()
}

#[test]
#[ignore = "slow tier"]
fn restic_gives_way_to_a_service_that_fills_the_node() {
    let site = Site::new(Cluster::up(SKEP, 1, 0), &debian_restic());
    site.configure("");
    if !limit_memory(&site) {
        return;
    }
    site.cluster.lab.stop_daemon(ON).unwrap();
    site.cluster.start(ON);
    site.ok(&format!(
        "service create -q --name db --update-monitor 100ms --mount source=rows,target=/rows \
         --mount type=tmpfs,target=/heap,tmpfs-size=1g {BOX}"
    ));
    let task = site.task("db");
    let fill = format!("head -c 200M /dev/urandom >{VOLUMES}/rows/_data/table; sync -f {VOLUMES}");
    site.cluster.shell(ON, &fill);

    for (mebibytes, reason) in [(755, "was killed"), (820, "not enough memory for restic")] {
        let grow = format!("fallocate -l {mebibytes}M /heap/cache");
        site.exec(ON, "db", &grow);
        site.fails("backup now db", reason);
        assert_eq!(site.task("db")["id"], task["id"]);
    }

    site.exec(ON, "db", "rm /heap/cache");
    site.back_up("db");
}
