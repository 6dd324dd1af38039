//! Databases under writes that switch to their standby copy: after the loss of their node, and before a planned stop.
//!
//! A client beside each database inserts numbered rows, and appends each committed one to `$OUT/committed` as `ID|TASK|TIME`.

mod phases;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use skep_harness::cluster::{Cluster, node};
use skep_harness::{packages, programs};
use skep_proto::task::LEASE;
use tempfile::TempDir;

use crate::SKEP;
use crate::backups::databases::image;
use crate::backups::site::{VOLUMES, mount_disk};
use crate::services::programs::load_image;
use crate::volumes::shared_disk::{lines, reporting, reports};

const MANAGER: &str = "node-1";

struct Database {
    image: &'static str,
    start: &'static str,
    /// Prints all rows, and fails if the database is damaged.
    rows: &'static str,
}

/// Its log is on a volume of its own, so a copy works only if both volumes are from one instant.
const POSTGRES: Database = Database {
    image: "postgres:15",
    start: r#"set -e; PATH=/usr/lib/postgresql/15/bin:$PATH; export PGDATA=/rows/db PGHOST=/tmp
if test ! -d $PGDATA; then
  initdb --auth=trust --no-locale --no-sync --wal-segsize=1 --waldir=/tmp/wal
  echo 'create table kept (id bigserial primary key, task text, at bigint)' | postgres --single postgres
fi
insert="insert into kept (task, at) values ('$TASK', extract(epoch from clock_timestamp()) * 1000) returning *;"
while :; do while echo "$insert"; do sleep 0.01; done | psql -Atq >>$OUT/committed 2>/dev/null || sleep 0.05; done &
exec postgres -c listen_addresses= -c unix_socket_directories=/tmp -c jit=off -c shared_buffers=8MB"#,
    rows: r#"/usr/lib/postgresql/15/bin/psql -h /tmp -Atqc "create extension if not exists amcheck;
select bt_index_parent_check('kept_pkey', heapallindexed => true); select * from kept""#,
};

const SQLITE: Database = Database {
    image: "localhost/sqlite:1",
    start: r#"trap exit TERM
sqlite3 /rows/db 'pragma journal_mode = wal; create table if not exists kept (id integer primary key, task, at)'
insert="insert into kept (task, at) values ('$TASK', cast((julianday() - 2440587.5) * 86400000 as integer));
select * from kept where id = last_insert_rowid();"
while echo "$insert"; do sleep 0.01; done | sqlite3 -cmd '.timeout 9000' /rows/db >>$OUT/committed &
wait"#,
    rows: r#"sql() { sqlite3 -cmd '.timeout 9000' /rows/db "$1"; }
test "$(sql 'pragma integrity_check')" = ok && sql 'select * from kept'"#,
};

struct Scene {
    cluster: Cluster,
    database: &'static Database,
    nodes: usize,
    out: TempDir,
    /// The manager that runs the commands.
    manager: Cell<&'static str>,
    /// The rows that promotions have given up.
    lost: RefCell<BTreeSet<String>>,
}

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    now.as_millis().try_into().unwrap()
}

impl Scene {
    /// Starts the database on the first worker, with its standby copy on the second. Any other worker is paused.
    fn new(cluster: Cluster, database: &'static Database, flags: &str) -> Self {
        let scene = Self {
            nodes: cluster.ready(),
            cluster,
            database,
            out: reports(),
            manager: Cell::new(MANAGER),
            lost: RefCell::default(),
        };
        let managers = scene.ok("node ls -q --filter role=manager").lines().count();
        for worker in managers + 2..=scene.nodes {
            scene.ok(&format!("node update --availability pause node-{worker}"));
        }
        let create = format!(
            "service create -d --name db --standby 1s --constraint node.role==worker --update-monitor 1s --backup-max-pause 20s \
             --env TASK={{{{.Task.ID}}}} --mount source=rows,target=/rows {flags} {} {} sh -c",
            reporting(scene.out.path()),
            database.image
        );
        let create = Vec::from_iter(create.split_whitespace().chain([database.start]));
        scene.cluster.skep(MANAGER, &create);
        scene.commits_on(&node(managers + 1));

        scene.status_says("no other node is active");
        scene.ok(&format!(
            "node update --availability active {}",
            node(managers + 2)
        ));
        scene
    }

    fn ok(&self, line: &str) -> String {
        self.cluster.skep_ok(self.manager.get(), line)
    }

    fn fails(&self, line: &str, expected: &str) {
        let output = self.cluster.skep_output(self.manager.get(), line);
        assert!(
            output.code != 0 && output.err.contains(expected),
            "{output:?}"
        );
    }

    fn status_says(&self, text: &str) {
        self.cluster.until(&format!("status says: {text}"), || {
            let status = self
                .cluster
                .skep_output(self.manager.get(), "status --format json");
            status.out.contains(text)
        });
    }

    fn committed(&self) -> Vec<String> {
        lines(&self.out.path().join("committed"))
    }

    fn commits_on(&self, node: &str) {
        let mut task = String::new();
        self.cluster.until(&format!("it runs on {node}"), || {
            let running = self.cluster.running(self.manager.get(), "db");
            let found = running.iter().find(|task| task["node"] == node);
            found
                .inspect(|found| task = found["id"].as_str().unwrap().to_owned())
                .is_some()
        });
        let count = || {
            self.committed()
                .iter()
                .filter(|row| row.contains(&task))
                .count()
        };
        let before = count();
        self.cluster.until("it commits", || count() > before + 10);
    }

    fn copy(&self, node: &str, status: &str) -> Option<Value> {
        let copies = self
            .cluster
            .try_list(self.manager.get(), &["volume", "ls", "--cluster"])?;
        let is_it = |copy: &Value| {
            copy["name"] == "rows" && copy["node"] == node && copy["status"] == status
        };
        copies.into_iter().find(is_it)
    }

    /// Returns the time before which the standby copy on a node is said to have all writes.
    fn captured_ms(&self, node: &str) -> Option<u64> {
        let copy = self.copy(node, "standby")?;
        let time: jiff::Timestamp = copy["captured"].as_str()?.parse().ok()?;
        time.as_millisecond().try_into().ok()
    }

    fn refreshes(&self, node: &str) {
        let since = now_ms();
        self.cluster
            .until(&format!("the standby copy on {node} is refreshed"), || {
                self.captured_ms(node) > Some(since)
            });
    }

    /// Returns the committed rows that the database lacks, and no earlier promotion has given up.
    fn missing(&self) -> Vec<String> {
        let mut committed = self.committed();
        // The client may be writing the last line.
        committed.pop();
        let select = ["task", "exec", "db", "sh", "-c", self.database.rows];
        let rows = self.cluster.skep(self.manager.get(), &select);
        let rows = BTreeSet::from_iter(rows.lines());
        committed.retain(|row| !rows.contains(row.as_str()) && !self.lost.borrow().contains(row));
        committed
    }

    /// Checks that only the last rows of a task are missing, and none that was committed before `captured_ms`.
    fn lacks_only_rows_after(&self, captured_ms: u64) -> Vec<String> {
        let missing = self.missing();
        let field = |row: &str, index| row.split('|').nth(index).unwrap().to_owned();
        let mut by_task: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for row in self.committed() {
            by_task.entry(field(&row, 1)).or_default().push(row);
        }
        if let Some(first) = missing.first() {
            assert!(by_task[&field(first, 1)].ends_with(&missing), "{missing:?}");
        }
        // A row has the time of its insert, and was committed before the next one got its time.
        if let Some(second) = missing.get(1) {
            let at: u64 = field(second, 2).parse().unwrap();
            assert!(at >= captured_ms, "{second} is from before {captured_ms}");
        }
        self.lost.borrow_mut().extend(missing.iter().cloned());
        missing
    }

    fn restart(&self, node: &str) {
        self.cluster.start(node);
        self.cluster
            .until("all nodes are up", || self.cluster.ready() == self.nodes);
    }
}

fn postgres(managers: usize, flags: &str) -> Scene {
    let cluster = Cluster::up(SKEP, managers, 2);
    load_image(&cluster, &programs::postgres());
    Scene::new(
        cluster,
        &POSTGRES,
        &format!("--mount source=wal,target=/tmp {flags}"),
    )
}

fn load_sqlite(cluster: &Cluster) {
    let archive = tempfile::NamedTempFile::new_in(packages::cache()).unwrap();
    let image = image(SQLITE.image, &["sqlite3", "dash", "coreutils"]);
    fs::write(&archive, image).unwrap();
    load_image(cluster, archive.path());
}

fn drill_the_copy(scene: &Scene) {
    // The drill has no client, because its task cannot write to the reports.
    let rows = format!("test $({} | wc -l) -gt 10", POSTGRES.rows);
    for (check, timeout, verdict) in [
        (&*rows, "1m", "PASSED: the standby copy"),
        ("false", "3s", "FAILED"),
    ] {
        let drill = [
            "drill",
            "restore",
            "db",
            "--standby",
            "--start-timeout",
            timeout,
            "--",
            "sh",
            "-c",
            check,
        ];
        let output = scene.cluster.attempt(MANAGER, &drill);
        assert!(output.out.contains(verdict), "{output:?}");
    }
    scene.cluster.until("the clones are gone", || {
        scene.cluster.skep_ok("node-3", "volume ls -q").is_empty()
    });
}

#[test]
#[ignore = "slow tier"]
fn postgres_loses_only_rows_that_are_younger_than_its_promoted_copy() {
    let scene = postgres(1, "");
    let lab = &scene.cluster.lab;
    scene.refreshes("node-3");
    scene.fails("volume promote rows", "skep volume move rows");
    assert!(
        !scene
            .cluster
            .skep_ok("node-3", "volume ls")
            .contains("rows")
    );

    drill_the_copy(&scene);

    // At this interval, a refresh is usually under way.
    for victim in ["node-3", MANAGER, "node-2"] {
        lab.kill_daemon(victim).unwrap();
        scene
            .cluster
            .until("the daemon is gone", || !scene.cluster.listens(victim));
        scene.restart(victim);
        scene.refreshes("node-3");
    }
    scene.commits_on("node-2");

    lab.kill("node-2").unwrap();
    scene.status_says("skep volume promote rows");
    let captured_ms = scene.captured_ms("node-3").unwrap();
    let promoted = scene.cluster.skep_output(MANAGER, "volume promote rows");
    assert!(
        promoted.code == 0 && promoted.err.contains("has all writes before"),
        "{promoted:?}"
    );
    assert_eq!(scene.cluster.running(MANAGER, "db")[0]["node"], "node-3");
    scene.commits_on("node-3");
    scene.lacks_only_rows_after(captured_ms);

    // The old copy stays beside the new standby copy.
    scene.restart("node-2");
    scene.refreshes("node-2");
    assert!(scene.copy("node-2", "outdated").is_some());
    scene
        .cluster
        .skep_ok("node-2", "volume prune --all --force");
    assert_eq!(scene.cluster.skep_ok("node-2", "container ls -q"), "");
    assert_eq!(scene.missing(), [""; 0]);

    // A promotion back renames it.
    lab.kill("node-3").unwrap();
    scene.status_says("standby-available");
    let removed = scene.cluster.skep_output(MANAGER, "node rm node-3");
    assert!(
        removed.err.contains("skep volume promote wal"),
        "{removed:?}"
    );
    scene.status_says("has been removed; the standby copy on node-2 is");
    scene.ok("volume promote wal");
    scene.commits_on("node-2");
    let names = scene.cluster.skep_ok("node-2", "volume ls");
    assert!(names.contains("rows.outdated-"), "{names}");
}

/// Returns the tasks that have committed rows, in the order of those.
fn writers(scene: &Scene) -> Vec<String> {
    let committed = scene.committed();
    let tasks = committed.iter().filter_map(|row| row.split('|').nth(1));
    let mut writers = Vec::from_iter(tasks.map(str::to_owned));
    writers.dedup();
    writers
}

fn sqlite() -> Scene {
    let cluster = Cluster::up(SKEP, 1, 2);
    load_sqlite(&cluster);
    let scene = Scene::new(cluster, &SQLITE, "");
    scene.refreshes("node-3");
    scene
}

#[test]
#[ignore = "slow tier"]
fn a_database_that_is_cut_off_has_stopped_before_its_copy_gets_a_writer() {
    for then in ["nothing", "the daemon dies", "the node is removed"] {
        let scene = sqlite();
        scene.refreshes("node-3");
        scene.cluster.lab.cut("node-2").unwrap();
        if then == "the daemon dies" {
            scene.cluster.lab.kill_daemon("node-2").unwrap();
        }
        scene.status_says("skep volume promote rows");
        if then == "the node is removed" {
            scene.ok("node rm node-2");
        }
        scene.ok("volume promote rows");
        scene.commits_on("node-3");
        assert_eq!(writers(&scene).len(), 2, "{then}");
    }
}

#[test]
#[ignore = "slow tier"]
fn a_database_with_a_standby_copy_outlives_its_daemon_its_link_to_the_leader_and_the_leader() {
    let scene = sqlite();
    let cluster = &scene.cluster;
    let lab = &cluster.lab;
    let outlasts_a_lease = |outage: &str| {
        let end = Instant::now() + LEASE + Duration::from_secs(8);
        cluster.until("a lease is over", || Instant::now() > end);
        let before = scene.committed().len();
        cluster.until(&format!("it commits {outage}"), || {
            scene.committed().len() > before + 10
        });
    };

    lab.kill_daemon("node-2").unwrap();
    outlasts_a_lease("without its daemon");
    scene.restart("node-2");

    let leader = lab.address(MANAGER).unwrap();
    cluster.shell("node-2", &format!("ip route add blackhole {leader}"));
    outlasts_a_lease("without a route to the leader");
    cluster.shell("node-2", &format!("ip route del blackhole {leader}"));

    // The locked manager is then the only witness.
    scene.ok("swarm update --autolock=true");
    lab.kill_daemon(MANAGER).unwrap();
    cluster.until("the daemon is gone", || !cluster.listens(MANAGER));
    cluster.start(MANAGER);
    lab.kill("node-3").unwrap();
    outlasts_a_lease("without a leader");
    assert_eq!(writers(&scene).len(), 1);
    let count = "cat /proc/[0-9]*/comm 2>/dev/null | grep -c skep-leases";
    assert_eq!(cluster.shell("node-2", count), "1\n");
}

#[test]
#[ignore = "slow tier"]
fn a_database_without_its_standby_copy_outlives_a_cut_and_gets_a_lease_with_the_next_copy() {
    let scene = sqlite();
    let cluster = &scene.cluster;
    let lab = &cluster.lab;
    let keepers = |count: &str| {
        let command = "cat /proc/[0-9]*/comm 2>/dev/null | grep -c skep-leases || true";
        cluster.until("the lease has changed", || {
            cluster.shell("node-2", command).trim() == count
        });
    };
    keepers("1");
    scene.ok("service update --standby auto db");
    keepers("0");
    lab.cut("node-2").unwrap();
    let end = Instant::now() + LEASE + Duration::from_secs(5);
    cluster.until("a lease is over", || Instant::now() > end);
    let before = scene.committed().len();
    cluster.until("it commits", || scene.committed().len() > before + 10);
    lab.heal("node-2").unwrap();

    scene.ok("service update --standby 1s db");
    keepers("1");
    scene.refreshes("node-3");
    lab.cut("node-2").unwrap();
    scene.status_says("skep volume promote rows");
    scene.ok("volume promote rows");
    scene.commits_on("node-3");
    assert_eq!(writers(&scene).len(), 2);
}

#[test]
#[ignore = "slow tier"]
fn a_forced_promotion_waits_while_the_old_task_asks_for_its_lease() {
    let scene = sqlite();
    let lab = &scene.cluster.lab;
    scene.refreshes("node-3");
    lab.kill_daemon("node-2").unwrap();
    scene.status_says("skep volume promote rows");

    std::thread::scope(|scope| {
        let cluster = &scene.cluster;
        let end = Instant::now() + Duration::from_secs(5);
        scope.spawn(move || {
            cluster.until("the command has waited", || Instant::now() > end);
            lab.kill("node-2").unwrap();
        });
        scene.ok("volume promote --force rows");
        assert!(Instant::now() > end);
    });
    scene.commits_on("node-3");
    assert_eq!(writers(&scene).len(), 2);
}

#[test]
#[ignore = "slow tier"]
fn a_database_in_the_lost_half_of_the_nodes_is_not_promoted_after_their_removal() {
    let cluster = Cluster::up(SKEP, 1, 3);
    load_sqlite(&cluster);
    let scene = Scene::new(cluster, &SQLITE, "");
    scene.refreshes("node-3");
    for near in [MANAGER, "node-3"] {
        for far in ["node-2", "node-4"] {
            scene.cluster.lab.cut_between(near, far).unwrap();
        }
    }
    scene.status_says("its task may still be running");
    scene.cluster.until("it is removed", || {
        scene.cluster.skep_output(MANAGER, "node rm node-2").code == 0
    });
    scene.cluster.until("the other one is needed", || {
        let refused = scene.cluster.skep_output(MANAGER, "node rm node-4");
        assert_ne!(refused.code, 0);
        refused.err.contains("too few nodes")
    });
    scene.ok("node rm --force node-4");
    let end = Instant::now() + LEASE * 2;
    scene
        .cluster
        .until("a lease is over", || Instant::now() > end);
    scene.fails("volume promote rows", "volume promote --force rows");

    scene.cluster.lab.kill("node-2").unwrap();
    scene.ok("volume promote --force rows");
    scene.commits_on("node-3");
    assert_eq!(writers(&scene).len(), 2);
}

#[test]
#[ignore = "slow tier"]
fn with_two_nodes_a_promotion_needs_the_statement_that_the_source_is_off() {
    let cluster = Cluster::up(SKEP, 1, 1);
    load_sqlite(&cluster);
    cluster.skep_ok(MANAGER, "node update --availability pause node-1");
    let create = "service create --name db --standby 1s --update-monitor 1s --mount source=rows,target=/rows";
    let create = Vec::from_iter(create.split(' ').chain([
        SQLITE.image,
        "sh",
        "-c",
        "date >>/rows/starts; exec sleep 9999",
    ]));
    cluster.skep(MANAGER, &create);
    cluster.skep_ok(MANAGER, "node update --availability active node-1");
    cluster.until("the copy has data", || {
        let copies = cluster.try_list(MANAGER, &["volume", "ls", "--cluster"]);
        copies
            .into_iter()
            .flatten()
            .any(|copy| copy["captured"] != "")
    });

    cluster.lab.kill("node-2").unwrap();
    let command = "volume promote --force rows";
    cluster.until("status names the command", || {
        cluster
            .skep_output(MANAGER, "status --format json")
            .out
            .contains(command)
    });
    let refused = cluster.skep_output(MANAGER, "volume promote rows");
    assert!(
        refused.code != 0 && refused.err.contains(command),
        "{refused:?}"
    );
    let kept = cluster.skep_output(MANAGER, "node rm node-2");
    assert!(kept.code != 0 && kept.err.contains("is off"), "{kept:?}");
    cluster.skep_ok(MANAGER, command);
    assert_eq!(cluster.running(MANAGER, "db")[0]["node"], MANAGER);
}

#[test]
#[ignore = "slow tier"]
fn postgres_keeps_every_row_through_planned_switches() {
    let scene = postgres(1, "");
    scene.refreshes("node-3");
    scene.refreshes("node-3");
    let plan = scene.ok("node drain --plan node-2");
    assert!(
        plan.contains("switching volume rows, wal and its tasks to node-3"),
        "{plan}"
    );
    scene.ok("node drain --wait node-2");
    scene.commits_on("node-3");
    assert_eq!(scene.missing(), [""; 0]);

    scene.ok("node update --availability active node-2");
    scene.refreshes("node-2");
    scene.ok("node maintain node-3 -- true");
    scene.commits_on("node-2");
    assert_eq!(scene.missing(), [""; 0]);
    scene.refreshes("node-3");

    // The source dies in the middle of a switch, which must have left the standby copy whole.
    scene.ok(
        "service create --name reader --constraint node.role==worker --stop-grace-period 10m --update-monitor 1s \
         --mount source=rows,target=/rows,readonly postgres:15 sleep 3600",
    );
    scene.refreshes("node-3");
    scene.ok("volume move --detach rows --to node-3");
    scene.cluster.until("the database has stopped", || {
        scene.cluster.running(MANAGER, "db").is_empty()
    });
    scene.cluster.lab.kill("node-2").unwrap();
    scene.status_says("standby-available");
    let captured_ms = scene.captured_ms("node-3").unwrap();
    scene.ok("volume promote rows");
    scene.commits_on("node-3");
    scene.lacks_only_rows_after(captured_ms);

    scene.restart("node-2");
    scene.refreshes("node-2");
    scene.ok("service update --detach --standby auto db");
    scene.cluster.until("nothing is left of the copies", || {
        let find =
            format!("find {VOLUMES}/.standby {VOLUMES}/.backups/standby -mindepth 1 -maxdepth 1");
        ["node-2", "node-3"].map(|node| scene.cluster.shell(node, &find)) == ["", ""]
    });
}

#[test]
#[ignore = "slow tier"]
fn sqlite_on_xfs_leaves_a_full_standby_node_and_fails_over_by_itself() {
    let files = tempfile::tempdir_in(packages::cache()).unwrap();
    let cluster = Cluster::up(SKEP, 1, 3);
    for (node, kind, size) in [
        ("node-2", "xfs", "400M"),
        ("node-3", "ext4", "32M"),
        ("node-4", "xfs", "400M"),
    ] {
        mount_disk(&cluster, files.path(), node, kind, size);
    }
    cluster.until("all nodes are up", || cluster.ready() == 4);
    load_sqlite(&cluster);

    let scene = Scene::new(
        cluster,
        &SQLITE,
        "--on-partition stop --lost-after 5s --standby-failover 2m",
    );
    scene.fails(
        "service update --on-partition keep db",
        "--on-partition stop",
    );
    scene.refreshes("node-3");
    let fill = format!("head -c 40M /dev/urandom >{VOLUMES}/rows/_data/large");
    scene.cluster.shell("node-2", &fill);
    scene.cluster.until("the copy does not fit", || {
        let copy = scene.copy("node-3", "standby").unwrap();
        copy["error"].as_str().unwrap().contains("not enough space")
    });
    scene.ok("node update --availability active node-4");
    scene.refreshes("node-4");
    scene.cluster.until("the first copy is gone", || {
        scene.copy("node-3", "standby").is_none()
    });

    // The old task goes on writing until its lease ends.
    scene.cluster.lab.cut("node-2").unwrap();
    scene.status_says("standby-available");
    let captured_ms = scene.captured_ms("node-4").unwrap();
    scene.commits_on("node-4");
    assert!(!scene.lacks_only_rows_after(captured_ms).is_empty());

    scene.cluster.lab.heal("node-2").unwrap();
    scene.refreshes("node-2");
    assert_eq!(writers(&scene).len(), 2);
}

#[test]
#[ignore = "slow tier"]
fn a_large_table_under_writes_on_ext4_is_from_one_instant_in_its_copy() {
    copies_a_large_table_under_writes("ext4");
}

#[test]
#[ignore = "slow tier"]
fn a_large_table_under_writes_on_xfs_is_from_one_instant_in_its_copy() {
    copies_a_large_table_under_writes("xfs");
}

fn copies_a_large_table_under_writes(file_system: &str) {
    let files = tempfile::tempdir_in(packages::cache()).unwrap();
    let cluster = Cluster::up(SKEP, 1, 2);
    mount_disk(&cluster, files.path(), "node-2", file_system, "2G");
    cluster.until("all nodes are up", || cluster.ready() == 3);
    load_image(&cluster, &programs::postgres());
    let scene = Scene::new(cluster, &POSTGRES, "--mount source=wal,target=/tmp");
    let run = |script: &str| {
        let script = format!("PATH=/usr/lib/postgresql/15/bin:$PATH; export PGHOST=/tmp; {script}");
        let exec = ["task", "exec", "db", "sh", "-ec", &script];
        scene.cluster.skep(MANAGER, &exec)
    };

    // After a checkpoint, the log no longer repairs a page that the copy has missed.
    run("pgbench -q -i -s 4
        { pgbench -n -c 2 -T 600 & while psql -c checkpoint; do sleep 0.1; done; } >/dev/null 2>&1 &");
    for _ in 0..3 {
        scene.refreshes("node-3");
    }
    scene.cluster.lab.kill("node-2").unwrap();
    scene.status_says("skep volume promote rows");
    scene.ok("volume promote rows");
    scene.commits_on("node-3");

    let is_balanced = "select count(*) > 0 and sum(delta) = (select sum(abalance) from pgbench_accounts) from pgbench_history";
    assert_eq!(run(&format!("psql -Atc '{is_balanced}'")), "t\n");
}
