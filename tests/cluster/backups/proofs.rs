//! Damage that only the repository shows, dumps, and what a restore or a rebuild brings back besides a volume.

use skep_harness::cluster::Cluster;

use super::site::{BOX, ON, Site, VOLUMES, conda_restic, debian_restic};
use crate::SKEP;

const QUICK_STOP: &str = "--stop-grace-period 0s";
const DRILL: &str = "drill restore db -- /bin/busybox grep first /rows/mark";

fn await_problem(site: &Site, name: &str, is_listed: bool) {
    site.cluster.until(name, || {
        site.cluster.skep_output(ON, "status").out.contains(name) == is_listed
    });
}

#[test]
#[ignore = "slow tier"]
fn damage_behind_the_cache_is_a_problem_until_it_is_repaired() {
    for restic in [debian_restic(), conda_restic()] {
        let site = Site::new(Cluster::up(SKEP, 1, 0), &restic);
        site.create_counter("db", ON, QUICK_STOP);
        site.configure("--append-only");
        site.exec(ON, "db", "echo first >/rows/mark");
        // Otherwise the first backup of the state may end later, and be damaged too.
        site.ok("backup now --cluster");
        site.write("before", "");
        let damaged = site.back_up("db");
        site.fails(&format!("backup rm --force {damaged}"), "append-only");

        // The cache has only the packs with directories.
        let packs = format!(
            "$(cd {VOLUMES}/.backups/restic/cache/*/; find data -type f -newer {})",
            site.path("before")
        );
        let on_packs = |command: &str| {
            site.cluster
                .shell(ON, &format!("cd {}; {command} {packs}", site.repository))
        };
        on_packs("shred -n1 -s200");
        site.fails(DRILL, "FAILED");
        site.fails("backup check", "failed its check");
        await_problem(&site, "restore-drill-failed", true);
        await_problem(&site, "backup-check-failed", true);

        // As the manual says.
        on_packs("rm");
        site.restic("rebuild-index");
        site.restic(&format!("forget {damaged}"));
        site.ok("backup check --all");
        site.back_up("db");
        site.ok(DRILL);
        await_problem(&site, "-failed", false);
        assert!(site.cluster.list(ON, &["backup", "ls", "db"])[0]["proven"].is_string());

        let newest = site.back_up("db");
        site.cluster.shell(
            ON,
            &format!(
                "shred -n1 -s50 {}/snapshots/{newest}*; rm -r {VOLUMES}/.backups/restic/cache",
                site.repository
            ),
        );
        site.fails("backup restore db", &format!("{newest}, cannot be read"));
    }
}

/// Returns a site without a cluster on its second machine, and with a stack whose image it has built.
fn with_built_stack(restic: &std::path::Path) -> Site {
    let site = Site::new(Cluster::bare(SKEP, 2).founded(1, 0), restic);
    site.configure("");
    site.write(
        "out/Dockerfile",
        format!(
            r#"FROM {BOX}
RUN ["/bin/busybox", "ln", "-sf", "busybox", "/bin/sh"]"#
        ),
    );
    site.write("out/stack.yaml", STACK);
    site.ok(&format!(
        "stack deploy -q --build -c {} shop",
        site.path("out/stack.yaml")
    ));
    site.exec(ON, "shop_db", "echo first >/rows/mark");
    site
}

const STACK: &str = "services:
  db:
    image: localhost/built:1
    build: .
    stop_grace_period: 0s
    deploy: {update_config: {monitor: 100ms}}
    volumes: ['rows:/rows']
    x-skep: {backup_dump: cat /rows/mark, backup_load: cat >/rows/mark}
volumes:
  rows:
";

#[test]
#[ignore = "slow tier"]
fn a_built_stack_returns_from_a_copy_of_the_repository() {
    for restic in [debian_restic(), conda_restic()] {
        let site = with_built_stack(&restic);
        site.back_up("--stack shop");
        site.cluster.lab.kill(ON).unwrap();
        std::fs::rename(&site.repository, site.path("copy")).unwrap();

        let on_new = |line: &str| site.cluster.skep_ok("node-2", line);
        let said = on_new(&format!(
            "backup restore-cluster --repository {} --password-file {}",
            site.path("copy"),
            site.path("key")
        ));
        let removal = said
            .lines()
            .find_map(|line| line.strip_suffix("  # node-1"));
        on_new(removal.unwrap().trim_start_matches("    skep "));
        on_new("backup restore shop_db --node self");
        assert_eq!(site.exec("node-2", "shop_db", "cat /rows/mark"), "first");
    }
}

#[test]
#[ignore = "slow tier"]
fn a_node_that_was_removed_after_a_backup_stays_removed_when_that_is_restored() {
    let site = Site::new(Cluster::bare(SKEP, 3).founded(1, 1), &debian_restic());
    site.configure("");
    site.ok("backup now --cluster");
    let states = || site.backups("");
    let before = states();
    site.ok("node rm --force node-2");
    site.cluster
        .until("the removal is saved", || states() != before);
    site.cluster.lab.kill(ON).unwrap();

    let on_new = |line: &str| site.cluster.skep_ok("node-3", line);
    on_new(&format!(
        "backup restore-cluster --repository {} --password-file {} --backup {}",
        site.repository,
        site.path("key"),
        before.last().unwrap()
    ));
    let nodes = on_new("node ls");
    assert!(nodes.contains(ON) && !nodes.contains("node-2"), "{nodes}");
}

#[test]
#[ignore = "slow tier"]
fn a_failed_dump_leaves_no_backup_and_a_failed_load_changes_nothing() {
    let site = with_built_stack(&debian_restic());
    let set = |flag, command| {
        site.cluster
            .skep(ON, &["service", "update", flag, command, "shop_db"])
    };
    let good = site.back_up("shop_db");
    for (command, error) in [
        ("echo half; exit 3", "code 3"),
        ("(echo half; exit 4) | cat", "code 4"),
        ("(echo half; exit 6) >/rows/dump; cat /rows/dump", "code 6"),
        ("true", "wrote nothing"),
    ] {
        set("--backup-dump", command);
        site.fails("backup now shop_db", error);
    }
    set("--backup-dump", "echo half; touch /rows/begun; sleep 999");
    std::thread::scope(|scope| {
        scope.spawn(|| site.fails("backup now shop_db", "cancelled"));
        site.exec(
            ON,
            "shop_db",
            "until [ -e /rows/begun ]; do usleep 20000; done",
        );
        site.ok("backup cancel shop_db");
    });

    set("--backup-dump", "cat /rows/mark");
    let task = site.task("shop_db");
    for (command, error) in [
        ("cat >/rows/mark; exit 5", "code 5"),
        ("true", "without reading"),
        (
            "ln -s /dev/null /rows/new; mv /rows/new /rows/count; cat >/dev/null",
            "left no data in shop_rows",
        ),
        ("cat >/elsewhere", "has written to /elsewhere"),
    ] {
        set("--backup-load", command);
        site.fails("backup restore shop_db", error);
    }
    set("--backup-load", "mistyped");
    site.fails(
        "backup restore shop_db --start-timeout 5s",
        "after a failed attempt",
    );
    assert_eq!(site.task("shop_db")["id"], task["id"]);
    assert_eq!(site.backups("shop_db"), [good]);
    assert_eq!(site.ok("volume ls -q"), "shop_rows\n");
}

#[test]
#[ignore = "slow tier"]
fn a_load_that_reads_before_it_connects_waits_for_its_server() {
    let site = with_built_stack(&debian_restic());
    let probe = "wget -qO- 127.0.0.1/count";
    site.cluster.skep(
        ON,
        &[
            "service",
            "update",
            "--args=/bin/sh -c 'sleep 10; touch /rows/count; exec httpd -f -h /rows'",
            &format!("--backup-load=cat >/rows/mark; {probe}"),
            "shop_db",
        ],
    );
    site.exec(
        ON,
        "shop_db",
        &format!("until {probe}; do usleep 200000; done"),
    );
    site.back_up("shop_db");
    site.ok("drill restore shop_db -- /bin/busybox grep first /rows/mark");
}

#[test]
#[ignore = "slow tier"]
fn a_server_behind_a_shell_saves_a_load_despite_its_grace_period() {
    let site = with_built_stack(&debian_restic());
    site.cluster.skep(
        ON,
        &["service", "update", "--backup-dump=seq 1000", "shop_db"],
    );
    site.back_up("shop_db");
    for (file, on_stop, error) in [
        (
            "/dev/shm/mark",
            "echo half >/rows/mark; exit 7",
            Some("may not have saved"),
        ),
        (
            "/rows/mark",
            "seq 900 >/rows/mark; exit",
            Some("11% of the data is missing"),
        ),
        (
            "/dev/shm/mark",
            "cp /dev/shm/mark /saved; echo bye >/rows/log; exit",
            Some("has written to /saved"),
        ),
        (
            "/dev/shm/mark",
            "touch /rows/mark; seq 300000 >/rows/log; exit",
            Some("of the data is missing"),
        ),
        (
            "/dev/shm/mark",
            "sleep 2; cp /dev/shm/mark /rows; exit 0",
            None,
        ),
    ] {
        let server = format!(
            r#"--args=/bin/sh -c '(trap "{on_stop}" TERM; while :; do usleep 50000; done); exit $?'"#
        );
        let load = format!("--backup-load=cat >{file}");
        let dump = "--backup-dump=cat /rows/mark";
        site.cluster
            .skep(ON, &["service", "update", &server, &load, dump, "shop_db"]);
        match error {
            Some(error) => site.fails("backup restore shop_db", error),
            None => drop(site.ok("backup restore shop_db")),
        }
    }
    assert_eq!(site.exec(ON, "shop_db", "wc -l </rows/mark"), "1000");
}

#[test]
#[ignore = "slow tier"]
fn a_load_outlasts_its_leader() {
    let site = Site::new(Cluster::up(SKEP, 3, 1), &debian_restic());
    site.configure("");
    let shell = skep_harness::packages::tree(&["busybox-static"]).join("bin/busybox");
    site.create_counter(
        "db",
        "node-4",
        &format!(
            "{QUICK_STOP} --mount type=bind,source={},target=/bin/sh,readonly \
         --mount type=bind,source={},target=/out,readonly",
            shell.display(),
            site.path("out")
        ),
    );
    let load = "--backup-load=cat >>/rows/mark; until [ -e /out/go ]; do usleep 50000; done";
    site.cluster.skep(
        ON,
        &["service", "update", "--backup-dump=echo first", load, "db"],
    );
    site.back_up("db");

    let leader = site.cluster.leader(ON).unwrap();
    let other = if leader == ON { "node-2" } else { ON };
    std::thread::scope(|scope| {
        scope.spawn(|| site.cluster.skep_ok(other, "backup restore db"));
        site.cluster.until("the load has begun", || {
            let script = format!("test -s {VOLUMES}/load-*/_data/mark");
            site.cluster.run("node-4", &["sh", "-c", &script]).code == 0
        });
        site.cluster.lab.kill_daemon(&leader).unwrap();
        site.cluster.until("another manager leads", || {
            site.cluster.leader(other).is_some_and(|new| new != leader)
        });
        site.write("out/go", "");
    });
    assert_eq!(site.exec(other, "db", "cat /rows/mark"), "first");
}

#[test]
#[ignore = "slow tier"]
fn nested_binds_reach_their_reader_and_a_volume_fills_another_service() {
    let site = Site::new(Cluster::up(SKEP, 1, 0), &debian_restic());
    site.configure("");
    let out = site.path("out");
    std::fs::create_dir(site.path("out/inner")).unwrap();
    let inner = format!("{QUICK_STOP} --mount type=bind,source={out}/inner,target=/inner");
    site.create_counter(
        "db",
        ON,
        &format!("{inner} --mount type=bind,source={out},target=/out --backup @yearly"),
    );
    site.create_counter("reader", ON, &format!("{inner},readonly"));
    site.exec(ON, "db", "echo first | tee /inner/mark >/rows/mark");
    site.back_up("db");
    assert!(site.ok("system df").contains("Backup Staging"));
    site.exec(ON, "db", "echo second | tee /inner/mark >/rows/mark");

    site.ok("backup restore reader --from db");
    assert_eq!(
        site.exec(ON, "reader", "cat /rows/mark /inner/mark"),
        "first\nsecond"
    );
    assert_eq!(site.exec(ON, "db", "cat /rows/mark"), "second");
    site.ok("backup restore db");
    assert_eq!(site.exec(ON, "reader", "cat /inner/mark"), "first");
}

#[test]
#[ignore = "slow tier"]
fn a_directory_is_restored_at_a_mount_point_and_behind_a_link() {
    let site = Site::new(Cluster::up(SKEP, 1, 0), &debian_restic());
    site.configure("");
    let top = "/run/lab/store";
    let prepare = "mkdir disk bound real behind; mount -t tmpfs none disk; mount --bind real bound; ln -s behind link";
    site.cluster.shell(ON, &format!("cd {top}; {prepare}"));
    let mounts = ["disk", "bound", "link"]
        .map(|name| format!("--mount type=bind,source={top}/{name},target=/{name}"));
    site.create_counter("db", ON, &format!("{QUICK_STOP} {}", mounts.join(" ")));

    for round in ["first", "second"] {
        site.exec(
            ON,
            "db",
            &format!("echo {round} | tee /disk/mark /bound/mark >/link/mark"),
        );
        let backup = site.back_up("db");
        assert!(
            !site
                .restic(&format!("ls --no-lock {backup}"))
                .contains(".skep-outdated")
        );
        site.exec(
            ON,
            "db",
            "echo later | tee /disk/mark /bound/mark /link/mark >/disk/new",
        );

        site.ok("backup restore db");
        let found = site.exec(ON, "db", "cat /disk/mark /bound/mark /link/mark; ls /disk");
        assert_eq!(found, format!("{round}\n{round}\n{round}\nmark"));
    }
    let former = site
        .cluster
        .shell(ON, &format!("cat {top}/disk/.skep-outdated-*/new"));
    assert_eq!(former, "later\nlater\n");
}

#[test]
#[ignore = "slow tier"]
fn the_password_rotates_only_to_a_key_of_the_repository_and_variables_may_be_utf16() {
    let site = Site::new(Cluster::up(SKEP, 1, 0), &debian_restic());
    site.write("s3.env", b"\xff\xfeA\0=\0b\0");
    site.configure("--append-only");
    site.write("s3.env", "");

    site.write("new", "another-key");
    let rotation = format!("secret rotate backup-key {}", site.path("new"));
    site.fails(&rotation, "restic key add");
    site.restic(&format!("key add --new-password-file {}", site.path("new")));
    site.ok(&rotation);
    site.back_up("--cluster");
}
