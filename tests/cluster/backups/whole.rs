//! A backup holds the data of every kind of mount.

use serde_json::json;
use skep_harness::cluster::Cluster;
use skep_harness::packages;

use super::site::{ON, Site, debian_restic};
use crate::SKEP;

const MARKS: &str = "/declared/mark /rows/mark /out/mark";

/// A service `db` with a volume of its image, a named volume and a bind mount, each with the mark `first`.
fn with_three_mounts() -> Site {
    let site = Site::new(Cluster::up(SKEP, 1, 0), &debian_restic());
    let config = json!({"Cmd": ["/bin/busybox", "sleep", "600"], "Volumes": {"/declared": {}}});
    site.write(
        "db.tar",
        packages::image(
            "localhost/db:1",
            &packages::tree(&["busybox-static"]),
            config,
        ),
    );
    site.load(ON, "db.tar");
    site.configure("");
    site.ok(&format!(
        "service create -q --name db --update-monitor 100ms --stop-grace-period 0s --backup @yearly \
         --mount source=rows,target=/rows --mount type=bind,source={},target=/out localhost/db:1",
        site.path("out")
    ));
    mark(&site, "first");
    site
}

fn mark(site: &Site, text: &str) {
    site.exec(ON, "db", &format!("echo {text} | tee {MARKS}"));
}

fn marks(site: &Site) -> String {
    site.exec(ON, "db", &format!("cat {MARKS}"))
        .replace('\n', " ")
}

#[test]
fn an_update_a_drill_and_a_restore_keep_every_mount() {
    let site = with_three_mounts();
    site.ok("service update -q --force db");
    assert_eq!(marks(&site), "first first first");

    site.back_up("db");
    mark(&site, "second");
    for mark in MARKS.split(' ') {
        site.ok(&format!(
            "drill restore db -- /bin/busybox grep first {mark}"
        ));
    }
    assert_eq!(marks(&site), "second second second");
    site.ok("backup restore db");
    assert_eq!(marks(&site), "first first first");
}

#[test]
#[ignore = "slow tier"]
fn a_dump_stands_for_one_mount_and_the_others_are_saved_as_files() {
    let site = with_three_mounts();
    let shell = packages::tree(&["busybox-static"]).join("bin/busybox");
    site.ok(&format!(
        "service update -q --mount-add type=bind,source={},target=/bin/sh,readonly db",
        shell.display()
    ));
    let dump = [
        "service",
        "update",
        "-q",
        "--backup-dump=cat /rows/mark",
        "--backup-load=cat >/rows/mark",
        "db",
    ];
    site.cluster
        .skep(ON, &[&dump[..], &["--backup-dump-mount=/rows"]].concat());
    site.back_up("db");
    mark(&site, "second");
    site.ok("backup restore db");
    assert_eq!(marks(&site), "first first first");
}

#[test]
#[ignore = "slow tier"]
fn no_drill_passes_on_a_backup_that_lacks_a_mount() {
    let site = with_three_mounts();
    site.ok("service update -q --backup-exclude /out db");
    site.back_up("db");
    site.ok("drill restore db -- /bin/busybox grep first /rows/mark");

    site.ok("service update -q --label-rm skep.backup-exclude db");
    site.fails("drill restore db -- /bin/busybox true", &site.path("out"));
}

/// Like a share, tmpfs is a file system whose changes skep does not track.
#[test]
#[ignore = "slow tier"]
fn a_backup_fails_while_a_writer_that_cannot_be_frozen_changes_a_bind_mount() {
    let site = Site::new(Cluster::up(SKEP, 1, 0), &debian_restic());
    site.configure("");
    site.cluster.shell(
        ON,
        "mkdir /tmp/share && mount -t tmpfs -o size=200m share /tmp/share && head -c 32M /dev/urandom >/tmp/share/large",
    );
    site.create_counter(
        "db",
        ON,
        "--backup-max-pause 20s --mount type=bind,source=/tmp/share,target=/share",
    );
    site.exec(ON, "db", "echo first >/share/mark");

    let script = "until [ -e /tmp/enough ]; do echo row >>/tmp/share/log; sleep 0.001; done";
    let command = site.cluster.lab.command(ON, &["sh", "-c", script]);
    let mut writer = command.unwrap().spawn().unwrap();
    // A backup that falls between two writes is whole, and succeeds.
    site.cluster.until("a backup meets the writes", || {
        let ended = site.cluster.skep_output(ON, "backup now db");
        ended.code != 0 && (ended.out + &ended.err).contains("keeps writing to /tmp/share")
    });

    site.cluster.shell(ON, "touch /tmp/enough");
    writer.wait().unwrap();
    site.back_up("db");
}

#[test]
#[ignore = "slow tier"]
fn an_update_says_that_a_kept_volume_hides_the_files_of_its_new_image() {
    let site = with_three_mounts();
    let warns = |flags: &str| {
        let ended = site
            .cluster
            .skep_output(ON, &format!("service update -q {flags} db"));
        assert_eq!(ended.code, 0, "{ended:?}");
        ended
            .err
            .contains("keeps its anonymous volume at /declared,")
    };
    assert!(!warns("--force"));

    site.ok("image tag localhost/db:1 localhost/db:2");
    assert!(warns("--image localhost/db:2"));
    assert!(!warns("--image localhost/db:1 --on-volume-loss empty"));
}
