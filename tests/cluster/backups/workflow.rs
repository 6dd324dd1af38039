//! What a user does with backups, from the first setting to the rebuild of a cluster.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use rustix::fs::XattrFlags;
use skep_harness::cluster::Cluster;

use super::site::{BOX, ON, PASSWORD, Site, VOLUMES, conda_restic, debian_restic};
use crate::SKEP;
use crate::support::remote_client::RemoteClient;

/// Files of each kind, with owners, modes and links.
const FILL: &str = "cd /rows; echo first >mark; mkdir -p empty deep/er; ln mark deep/hard; ln -s ../mark deep/soft; mkfifo pipe
chown 7:8 mark . deep; chmod 4750 mark; chmod 710 .";
const DESCRIBE: &str = "cd /rows; cat mark; find . ! -type d ! -name count | sort | xargs stat -c '%N %F %a %u %g %h %s'
find . -type d | sort | xargs stat -c '%n %a %u %g'";

#[test]
fn a_backup_passes_its_drill_and_is_restored_on_another_node() {
    let site = Site::new(Cluster::up(SKEP, 1, 1), &debian_restic());
    site.create_counter("db", "node-1", "--stop-grace-period 0s --backup @yearly");
    site.fails("backup now db", "skep backup config");
    site.configure("");
    site.exec(ON, "db", FILL);
    let saved = site.exec(ON, "db", DESCRIBE);

    let id = site.back_up("db");
    site.exec(ON, "db", "echo second >/rows/mark");
    let before = site.task("db");
    let report = site.ok("drill restore db -- /bin/busybox grep first /rows/mark");
    assert!(report.contains(&format!("PASSED: backup {id}")), "{report}");
    assert_eq!(site.ok("service ls --format {{.Name}}"), "db\n");
    assert_eq!(site.ok("drill ls --format {{.Kind}}"), "restore\n");
    assert_eq!(site.ok("volume ls -q"), "db-rows\n");
    assert_eq!(site.task("db")["id"], before["id"]);

    let said = site.ok("backup restore db --node node-2");
    assert!(said.starts_with(&format!("Backup {id} is ")), "{said}");
    assert_eq!(site.task("db")["node"], "node-2");
    assert_eq!(site.exec(ON, "db", DESCRIBE), saved);
    assert!(site.ok("volume ls --cluster").contains("outdated"));
    assert_eq!(
        site.cluster
            .shell(ON, &format!("cat {VOLUMES}/db-rows/_data/mark")),
        "second\n"
    );
}

#[test]
#[ignore = "slow tier"]
fn both_versions_of_restic_restore_in_place_alone_and_no_damaged_backup() {
    for restic in [debian_restic(), conda_restic()] {
        let site = Site::new(Cluster::up(SKEP, 1, 0), &restic);
        site.configure("");
        site.create_counter(
            "db",
            ON,
            "--stop-grace-period 0s --mount source=unused,target=/unused",
        );
        site.exec(
            ON,
            "db",
            &format!("{FILL}; head -c 2000000 /dev/urandom >large"),
        );
        let saved = site.exec(ON, "db", DESCRIBE);
        let first = site.back_up("db");
        site.exec(ON, "db", "echo second >/rows/mark");
        let second = site.back_up("db");

        site.fails("drill restore db", "no health check");
        site.fails(
            "drill restore db --start-timeout 1s -- /bin/busybox grep first /rows/mark",
            "FAILED",
        );
        site.ok(&format!("backup restore db --backup {first}"));
        assert_eq!(site.exec(ON, "db", DESCRIBE), saved);
        assert_eq!(
            site.cluster
                .shell(ON, &format!("cat {VOLUMES}/db-rows.outdated-*/_data/mark")),
            "second\n"
        );

        // As the manual says.
        site.restic("restore latest --tag service=db --target /tmp/restored");
        assert_eq!(
            site.cluster
                .shell("outside", "cat /tmp/restored/volumes/db-rows/mark"),
            "second\n"
        );
        site.fails(&format!("backup rm {second}"), "--force");
        site.ok(&format!("backup rm {first}"));
        assert_eq!(site.backups("db"), [second]);

        site.write("wrong", "another-key");
        site.ok(&format!("secret create wrong {}", site.path("wrong")));
        site.fails("backup config --password-secret wrong", "wrong password");
        site.fails("secret rm backup-key", "backup");
        let search = format!(
            "grep -rlFf {} /run/lab/store {} || true",
            site.path("key"),
            site.repository
        );
        assert_eq!(site.cluster.shell(ON, &search), "");
        assert_eq!(site.cluster.logged(ON, PASSWORD), 0);

        let task = site.task("db");
        let damage =
            "dd if=/dev/zero of=$(ls -S data/*/* | head -1) bs=1 seek=1000 count=100 conv=notrunc";
        site.cluster
            .shell(ON, &format!("cd {}; {damage}", site.repository));
        site.fails("backup restore db", "restic restore failed");
        assert_eq!(site.task("db")["id"], task["id"]);
    }
}

#[test]
#[ignore = "slow tier"]
fn unusual_files_are_restored() {
    const ATTRIBUTES: [&str; 3] = ["security.NTACL", "trusted.overlay.opaque", "user.kept"];
    const LINKS: &str = "cd /rows; readlink latin1 | od -c; stat -c %h pipe";

    for (restic, skips_holes) in [(debian_restic(), false), (conda_restic(), true)] {
        let site = Site::new(Cluster::up(SKEP, 1, 0), &restic);
        site.mount_disk(ON, "ext4", "400M");
        site.configure("");
        site.create_counter("db", ON, "--stop-grace-period 0s");
        let fill = r"cd /rows; truncate -s 64M sparse; ln -s $(printf 'caf\351') latin1; mkfifo pipe; ln pipe same";
        site.exec(ON, "db", fill);
        let links = site.exec(ON, "db", LINKS);
        let path = format!("{VOLUMES}/db-rows/_data/sparse");
        let file = site.cluster.lab.file(ON, Path::new(&path)).unwrap();
        for name in ATTRIBUTES {
            rustix::fs::setxattr(&file, name, b"x", XattrFlags::empty()).unwrap();
        }

        site.back_up("db");
        site.ok("service update -q --mount-add source=later,target=/later db");
        let restored = site.ok("backup restore db");
        assert!(restored.contains("except for later"), "{restored}");
        assert_eq!(site.exec(ON, "db", LINKS), links);
        for name in ATTRIBUTES {
            let length = rustix::fs::getxattr(&file, name, &mut [0_u8; 8][..]);
            assert_eq!(length, Ok(1), "{name}");
        }
        site.exec(ON, "db", "test $(stat -c %b /rows/sparse) -lt 8192");

        // This file is larger than its disk.
        site.exec(ON, "db", "truncate -s 600M /rows/sparse");
        site.back_up("db");
        if skips_holes {
            site.ok("backup restore db");
            site.exec(ON, "db", "test $(stat -c %b /rows/sparse) -lt 8192");
        } else {
            site.fails("backup restore db", "install restic 0.15 or later");
        }
    }
}

#[test]
#[ignore = "slow tier"]
fn the_backups_of_a_new_volume_do_not_displace_those_of_a_lost_one() {
    const FLAGS: &str = "--stop-grace-period 0s --backup-keep last=1";

    let site = Site::new(Cluster::up(SKEP, 1, 1), &debian_restic());
    site.configure("");
    site.create_counter("db", ON, FLAGS);
    site.exec(ON, "db", "echo first >/rows/mark");
    site.back_up("db");

    // Moved data is the same data.
    site.ok("volume move db-rows --to node-2");
    let last = site.back_up("db");
    site.ok("backup restore db --dry-run");

    site.ok("service rm db");
    for node in [ON, "node-2"] {
        let removal = format!("volume rm db-rows --node {node}");
        site.cluster.until("the copy is removed", || {
            site.cluster.skep_output(ON, &removal).code == 0
        });
    }
    site.create_counter("db", "node-2", FLAGS);
    site.back_up("db");
    let newest = site.back_up("db");
    site.cluster.until("the others have expired", || {
        site.backups("db") == [last.clone(), newest.clone()]
    });
    site.fails("backup restore db", &format!("earlier data is {last}"));

    // So is restored data.
    site.ok(&format!("backup restore db --backup {last}"));
    site.back_up("db");
    site.ok("backup restore db");
    assert_eq!(site.exec(ON, "db", "cat /rows/mark"), "first");
}

const STACK: &str = "x-skep:
  backup: '* * * * *'
  backup_keep: last=1
x-box: &box
  image: IMAGE
  stop_grace_period: 0s
  deploy: {update_config: {monitor: 100ms}, placement: {constraints: [node.hostname == node-1]}}
services:
  db:
    <<: *box
    volumes: ['rows:/rows', 'OUT:/out']
  web:
    <<: *box
    volumes: ['LOGS:/rows']
volumes:
  rows:
";

fn metrics(site: &Site) -> String {
    let address = site.cluster.lab.address(ON).unwrap();
    let connect = || TcpStream::connect((address, 9323));
    let mut stream = site
        .cluster
        .lab
        .in_network("outside", connect)
        .unwrap()
        .unwrap();
    stream
        .write_all(b"GET /metrics HTTP/1.1\r\nHost: skep\r\nConnection: close\r\n\r\n")
        .unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text
}

#[test]
#[ignore = "slow tier"]
fn a_stack_is_backed_up_on_schedule_and_a_failure_is_a_problem() {
    let cluster = Cluster::up_with(SKEP, 2, 1, &["--metrics-addr", "{address}:9323"]);
    let site = Site::new(cluster, &conda_restic());
    site.cluster.shell("node-3", "rm /run/lab/bin/restic; while at=$(command -v restic); do mount --bind /dev/null $at; hash -r; done");
    let warnings = site.configure("");
    assert!(
        warnings.contains("node-3") && warnings.contains("apt install restic"),
        "{warnings}"
    );

    let (out, logs) = (site.path("out"), site.path("logs"));
    site.cluster
        .shell(ON, &format!("mkdir {logs}; echo first >{out}/mark"));
    site.write(
        "stack.yaml",
        STACK
            .replace("IMAGE", BOX)
            .replace("OUT", &out)
            .replace("LOGS", &logs),
    );
    let deployed = site.cluster.skep_output(
        ON,
        &format!("stack deploy -q -c {} shop", site.path("stack.yaml")),
    );
    assert_eq!(deployed.code, 0, "{deployed:?}");

    // Through the manager that does not lead.
    let remote = RemoteClient::new(&site.cluster, &[2], &["--role", "admin", "anna"]);
    let saved = remote.skep("backup now --stack shop");
    assert!(saved.out.contains(": saved shop_web"), "{saved:?}");
    let first = saved
        .out
        .lines()
        .find_map(|line| Some(line.split_once(": saved shop_db")?.0));
    let first = first.unwrap_or_else(|| panic!("{saved:?}"));
    site.cluster
        .until("a scheduled backup replaces the first", || {
            skep_harness::cluster::pause(std::time::Duration::from_secs(3));
            let listed = remote.skep("backup ls -q shop_db").out;
            listed.lines().count() == 1 && !listed.contains(first)
        });
    assert!(
        metrics(&site)
            .contains("skep_backup_last_success_timestamp_seconds{service=\"shop_db\"} 1")
    );

    site.cluster
        .shell(ON, &format!("mv {0} {0}.away", site.repository));
    site.fails("backup now shop_db", "does not exist");
    let is_listed = || {
        site.cluster
            .skep_output(ON, "status")
            .out
            .contains("backup-failed")
    };
    site.cluster.until("the failure is a problem", is_listed);
    site.cluster
        .shell(ON, &format!("mv {0}.away {0}", site.repository));
    site.ok("backup now shop_db --cluster");
    site.cluster.until("the problem ends", || !is_listed());

    site.cluster.shell(ON, &format!("echo second >{out}/mark"));
    site.ok("backup restore shop_db");
    assert_eq!(site.exec(ON, "shop_db", "cat /out/mark"), "first");
    assert_eq!(
        site.cluster
            .shell(ON, &format!("cat {out}.outdated-*/mark")),
        "second\n"
    );
}

#[test]
#[ignore = "slow tier"]
fn a_service_is_restored_after_the_loss_of_its_node_and_then_of_all_nodes() {
    let cluster = Cluster::bare(SKEP, 3).founded(1, 1);
    let mut site = Site::new(cluster, &conda_restic());
    site.start_s3();
    site.configure("");
    site.ok("token create --role admin deployer");
    site.create_counter("db", "node-2", "--stop-grace-period 0s --backup @yearly");
    site.exec(ON, "db", "echo first >/rows/mark");
    site.back_up("db");
    assert!(site.restic("key list").contains("skep-workers"));
    let state = site.restic("dump --tag state latest /cluster.sealed | head -n 1");
    assert_eq!(state.trim(), "skep sealed state 1");

    site.cluster.lab.kill("node-2").unwrap();
    site.cluster.until("the task names the command", || {
        site.ok("service ps --no-trunc db")
            .contains("skep backup restore db --node")
    });
    site.fails("backup restore db", "--node");
    site.ok("backup restore db --node node-1");
    assert_eq!(
        site.exec(ON, "db", "cat /rows/mark; echo second >/rows/mark"),
        "first"
    );
    site.ok("service update --constraint-rm node.labels.db==yes db");
    site.back_up("db");
    // A changed service is followed by a backup of the state, without a request.
    site.cluster.until("the state is saved after it", || {
        site.cluster.list(ON, &["backup", "ls"]).last().unwrap()["service"] == ""
    });

    site.cluster.lab.kill(ON).unwrap();
    let new = "node-3";
    let line = format!(
        "backup restore-cluster --repository {} --password-file {} --env-file {}",
        site.repository,
        site.path("key"),
        site.path("s3.env")
    );
    let restored = site.cluster.skep_output(new, &line);
    assert!(
        restored.code == 0 && restored.err.contains("deployer (admin)"),
        "{restored:?}"
    );
    site.cluster.skep_ok(new, "backup restore db --node node-3");
    assert_eq!(site.exec(new, "db", "cat /rows/mark"), "second");
    let refused = site.cluster.skep_output(new, "backup now db");
    assert!(
        refused.code == 1 && refused.err.contains("--take-over"),
        "{refused:?}"
    );
    site.cluster.skep_ok(new, "backup config --take-over");
    site.cluster.skep_ok(new, "backup now db");
}
