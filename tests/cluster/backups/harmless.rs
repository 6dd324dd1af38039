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
    // The backup then takes a minute, so the service grows while it runs.
    site.configure("--limit-io 3m");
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

    let grow = |mebibytes: u32| {
        site.exec(ON, "db", &format!("fallocate -l {mebibytes}M /heap/cache"));
    };
    std::thread::scope(|scope| {
        let backup = scope.spawn(|| site.fails("backup now db", "was killed"));
        site.cluster.until("restic uploads the volume", || {
            let size = format!("du -sm {} 2>/dev/null | cut -f 1", site.repository);
            let mebibytes = site.cluster.shell(ON, &size).trim().parse();
            mebibytes.is_ok_and(|mebibytes: u32| mebibytes >= 16)
        });

        // The last size leaves enough for the service alone.
        for mebibytes in (700..=830).step_by(10) {
            if !backup.is_finished() {
                grow(mebibytes);
            }
        }
    });
    assert_eq!(site.task("db")["id"], task["id"]);

    grow(820);
    site.fails("backup now db", "not enough memory for restic");
    assert_eq!(site.task("db")["id"], task["id"]);

    site.exec(ON, "db", "rm /heap/cache");
    site.ok("backup config --limit-io 100m");
    site.back_up("db");
}
