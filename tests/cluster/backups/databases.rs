//! Backs real databases up under writes, and restores every backup. `SKEP_BACKUPS` sets their number.
//!
//! Each database moves money between accounts, and notes in `/out/acked` the number of each write that it has acknowledged.
//! A restored copy must start, have sums that add up, and have all writes that were noted before its backup began.

use std::fs;

use serde_json::json;
use skep_harness::cluster::Cluster;
use skep_harness::{packages, programs};

use super::site::{ON, Site, conda_restic, debian_restic};
use crate::SKEP;

struct Database {
    image: &'static str,
    archive: fn() -> Vec<u8>,
    /// Runs the server. It writes only if `/out` is writable, which it is not in a drill.
    start: &'static str,
    /// Succeeds if the data is whole and has the writes up to `$0`.
    check: &'static str,
}

/// Defines `transfers`, which prints transactions without end. Each is followed by a query for its number.
const TRANSFERS: &str = r#"transfers() {
  n=0
  while n=$((n + 1)); do
    echo "begin; update accounts set balance = balance - $n where id = $((n * 7919 % 20000 + 1));
      update accounts set balance = balance + $n where id = $((n * 104729 % 20000 + 1));
      insert into acked values ($n); commit; select $n;"
    [ $((n % 10)) != 0 ] || sleep 0.03
  done
}
"#;

const POSTGRES: Database = Database {
    image: "postgres:15",
    archive: || fs::read(programs::postgres()).unwrap(),
    start: r#"export PATH=/usr/lib/postgresql/15/bin:$PATH PGDATA=/rows
test -s /rows/PG_VERSION || initdb --auth=trust --no-locale --no-sync --wal-segsize=1
test -w /out && (
  until pg_isready -q -h /tmp; do sleep 0.1; done
  pgbench -h /tmp -i -q; psql -h /tmp -c 'create table acked (id int primary key)'
  pgbench -h /tmp -n -c 2 -R 200 -T 100000 &
  while psql -h /tmp -qc checkpoint; do sleep 0.5; done &
  n=0; while n=$((n + 1)); do echo "insert into acked values ($n) returning id;"; sleep 0.02; done | psql -h /tmp -Atq >>/out/acked
) &
exec postgres -c listen_addresses= -c unix_socket_directories=/tmp -c jit=off -c shared_buffers=8MB -c max_wal_size=16MB -c min_wal_size=2MB"#,
    check: r#"test t = "$(/usr/lib/postgresql/15/bin/psql -h /tmp -Atc "select (select count(*) from acked where id <= $0) = $0
  and (select sum(delta) from pgbench_history) = all (array[(select sum(abalance) from pgbench_accounts),
    (select sum(tbalance) from pgbench_tellers), (select sum(bbalance) from pgbench_branches)])")""#,
};

/// Its table is large enough for the trace of direct I/O.
const MARIADB: Database = Database {
    image: "localhost/mariadb:1",
    archive: || {
        image(
            MARIADB.image,
            &[
                "mariadb-server-core",
                "mariadb-client-core",
                "dash",
                "coreutils",
            ],
        )
    },
    start: r#"sql="mariadb -S /rows/socket -Nn"
test -w /out && (
  until $sql -e 'create database bank'; do sleep 0.1; done
  $sql bank -e "create table acked (id int primary key); create table accounts (id int primary key, balance bigint, filler text);
    insert into accounts select seq, 0, repeat('x', 2000) from seq_1_to_20000"
  transfers | $sql bank >>/out/acked
) &
exec mariadbd --no-defaults --user=root --datadir=/rows --socket=/rows/socket --tmpdir=/dev/shm --skip-networking --skip-grant-tables \
  --innodb-log-file-size=8M --innodb-buffer-pool-size=8M --innodb-use-native-aio=0"#,
    check: r#"test 1 = "$(mariadb -S /rows/socket -N bank -e "select (select count(*) from acked where id <= $0) = $0
  and sum(balance) = 0 and count(*) = 20000 from accounts")""#,
};

const SQLITE: Database = Database {
    image: "localhost/sqlite:1",
    archive: || image(SQLITE.image, &["sqlite3", "dash", "coreutils"]),
    start: r#"test -w /out || exec sleep 100000
sqlite3 /rows/bank "pragma journal_mode = wal; create table acked (id integer primary key);
  create table accounts (id integer primary key, balance, filler); insert into accounts select value, 0, randomblob(300) from generate_series(1, 20000)"
transfers | sqlite3 /rows/bank >>/out/acked"#,
    check: r#"test 1 = "$(sqlite3 /rows/bank "select (select count(*) from acked where id <= $0) = $0 and sum(balance) = 0
  and count(*) = 20000 and (select * from pragma_integrity_check) = 'ok' and (select * from pragma_journal_mode) = 'wal' from accounts")""#,
};

pub(crate) fn image(name: &str, packages: &[&str]) -> Vec<u8> {
    packages::image(
        name,
        &packages::tree(packages),
        json!({"Env": ["PATH=/usr/sbin:/usr/bin:/bin"]}),
    )
}

impl Database {
    fn load(&self, site: &Site) {
        site.write("database.tar", (self.archive)());
        site.load(ON, "database.tar");
    }

    /// Creates a service on the volume of the same name.
    fn create(&self, site: &Site, name: &str, flags: &str) {
        let line = format!(
            "service create -q --name {name} --stop-grace-period 0s \
             --mount source={name},target=/rows {flags} {} sh -c",
            self.image
        );
        let script = format!("{TRANSFERS}{}", self.start);
        site.cluster.skep(
            ON,
            &Vec::from_iter(line.split_whitespace().chain([&*script])),
        );
    }

    fn start_writing(&self, site: &Site) {
        self.load(site);
        self.create(
            site,
            "db",
            &format!(
                "--mount type=bind,source={},target=/out --backup-exclude /out",
                site.path("out")
            ),
        );
    }
}

/// Waits for some more writes, and returns the number of the last.
fn acknowledged(site: &Site) -> String {
    let count = || {
        fs::read_to_string(site.path("out/acked"))
            .unwrap_or_default()
            .matches('\n')
            .count()
    };
    let before = count();
    site.cluster
        .until("the database writes", || count() > before + 20);
    count().to_string()
}

fn every_backup_restores(database: &Database, file_system: &str) {
    let (restic, cluster) = if file_system == "xfs" {
        (conda_restic(), Cluster::up(SKEP, 1, 0))
    } else {
        // Without reflinks, the open files are copied within the default pause, which needs a quiet machine.
        (debian_restic(), Cluster::alone(SKEP, 1, 0))
    };
    let mut site = Site::new(cluster, &restic);
    site.mount_disk(ON, file_system, "2G");
    database.start_writing(&site);
    site.start_s3();
    site.configure("");
    let task = site.task("db");

    let count = std::env::var("SKEP_BACKUPS").map_or(2, |count| count.parse().unwrap());
    let backups = Vec::from_iter((0..count).map(|_| (acknowledged(&site), site.back_up("db"))));
    assert_eq!(site.task("db")["id"], task["id"]);
    site.cluster.skep(
        ON,
        &[
            "task",
            "exec",
            "db",
            "sh",
            "-c",
            database.check,
            &acknowledged(&site),
        ],
    );

    for (acknowledged, id) in backups {
        let drill = [
            "drill",
            "restore",
            "db",
            "--backup",
            &id,
            "--start-timeout",
            "1m",
        ];
        site.cluster.skep(
            ON,
            &[
                &drill[..],
                &["--", "sh", "-c", database.check, &acknowledged],
            ]
            .concat(),
        );
    }
}

#[test]
#[ignore = "slow tier"]
fn postgres_on_ext4() {
    every_backup_restores(&POSTGRES, "ext4");
}

#[test]
#[ignore = "slow tier"]
fn postgres_on_xfs() {
    every_backup_restores(&POSTGRES, "xfs");
}

#[test]
#[ignore = "slow tier"]
fn mariadb_on_ext4() {
    every_backup_restores(&MARIADB, "ext4");
}

#[test]
#[ignore = "slow tier"]
fn mariadb_on_xfs() {
    every_backup_restores(&MARIADB, "xfs");
}

#[test]
#[ignore = "slow tier"]
fn sqlite_on_ext4() {
    every_backup_restores(&SQLITE, "ext4");
}

#[test]
#[ignore = "slow tier"]
fn sqlite_on_xfs() {
    every_backup_restores(&SQLITE, "xfs");
}

#[test]
#[ignore = "slow tier"]
fn a_dump_of_postgres_under_writes_passes_its_drill() {
    dump_passes_its_drill(
        &POSTGRES,
        "/usr/lib/postgresql/15/bin/pg_dump -h /tmp",
        "/usr/lib/postgresql/15/bin/psql -h /tmp -v ON_ERROR_STOP=1",
    );
}

#[test]
#[ignore = "slow tier"]
fn a_dump_of_mariadb_under_writes_passes_its_drill() {
    // The image has no `mariadb-dump`.
    let dump = r#"mariadb -S /rows/socket -N bank -e "start transaction with consistent snapshot;
  select 'create database bank; use bank; create table acked (id int); create table accounts (balance bigint); begin;';
  select concat('insert into acked values (', id, ');') from acked;
  select concat('insert into accounts values (', balance, ');') from accounts; select 'commit;'""#;
    dump_passes_its_drill(
        &MARIADB,
        &dump.replace('\n', " "),
        "mariadb -S /rows/socket",
    );
}

#[test]
#[ignore = "slow tier"]
fn a_dump_is_restored_only_into_a_redis_that_saves_it() {
    const REDIS: Database = Database {
        image: "localhost/redis:1",
        archive: || {
            image(
                REDIS.image,
                &[
                    "redis-server",
                    "redis-tools",
                    "dash",
                    "coreutils",
                    "busybox-static",
                ],
            )
        },
        start: r#"exec redis-server --dir /rows --logfile log --save "$SAVE""#,
        check: "redis-cli get answer",
    };
    let site = Site::new(Cluster::up(SKEP, 1, 0), &debian_restic());
    REDIS.load(&site);
    REDIS.create(&site, "db", "--update-monitor 1s");
    site.configure("");
    let update = |flag| site.cluster.skep(ON, &["service", "update", flag, "db"]);
    update("--backup-load=redis-cli -e");
    update(
        "--backup-dump=keys=$(redis-cli -e --scan); for key in $keys; do echo set $key $(redis-cli get $key); done",
    );
    site.exec(
        ON,
        "db",
        "until redis-cli set answer 42; do sleep 0.1; done",
    );
    site.back_up("db");
    site.fails("backup restore db", "of the data is missing");

    update("--env-add=SAVE=60 1");
    let ended = site.cluster.skep_output(ON, "backup restore db");
    assert!(
        ended.code == 0 && !ended.err.contains("still used"),
        "{ended:?}"
    );
    assert_eq!(site.exec(ON, "db", REDIS.check), "42");

    // A load that leaves out one of two keys, as if it had expired.
    site.exec(ON, "db", "redis-cli set visits 17");
    site.back_up("db");
    update("--backup-load=busybox grep answer >/rows/kept; redis-cli -e </rows/kept");
    site.fails("backup restore db", "50% of the data is missing");
    // A check that passes does not vouch for the rest.
    update("--backup-drill-command=test $(redis-cli get answer) = 42");
    site.fails("backup restore db", "50% of the data is missing");

    // A tolerance that the user has set is exact.
    update("--backup-load-tolerance=0");
    site.exec(
        ON,
        "db",
        "redis-cli set visits 17; redis-cli set answers $(seq -s, 400)",
    );
    site.back_up("db");
    let drill = "drill restore db -- redis-cli ping";
    site.fails(drill, "--backup-load-tolerance 1");
    site.fails("backup restore db", "--backup-load-tolerance 1");
    assert_eq!(site.exec(ON, "db", "redis-cli get visits"), "17");
    update("--backup-load-tolerance=1");
    assert!(site.ok("backup restore db").contains("14 bytes smaller"));
    assert!(site.ok(drill).contains("14 bytes smaller"));

    // Without -e, the client goes on after an error.
    update("--backup-load=busybox sed 's/set visits/wrong/' >/rows/kept; redis-cli </rows/kept");
    site.fails("backup restore db", "has printed: ERR unknown command");
}

#[test]
#[ignore = "slow tier"]
fn a_dump_that_is_shorter_after_its_load_is_restored() {
    let site = Site::new(Cluster::up(SKEP, 1, 0), &debian_restic());
    POSTGRES.load(&site);
    POSTGRES.create(&site, "db", "--update-monitor 1s");
    site.configure("");
    let bin = "/usr/lib/postgresql/15/bin";
    let dump = format!("--backup-dump={bin}/pg_dump -h /tmp -Fc");
    let load = format!("--backup-load={bin}/pg_restore -h /tmp --exit-on-error -d postgres");
    site.cluster
        .skep(ON, &["service", "update", &dump, &load, "db"]);

    let sql = |text: &str| {
        let psql = format!("{bin}/psql");
        site.cluster
            .attempt(ON, &["task", "exec", "db", &psql, "-h/tmp", "-Atc", text])
    };
    site.cluster
        .until("the database runs", || sql("select 1").code == 0);
    // The archive lists object IDs as text. This uses the short ones up, which a load gives out again.
    let use_ids = "do $$ begin for i in 1..90000 loop perform lo_unlink(lo_create(0)); commit; end loop; end $$";
    assert_eq!(
        sql("alter database postgres set synchronous_commit = off").code,
        0
    );
    assert_eq!(sql(use_ids).code, 0);
    for table in 0..20 {
        let create = format!(
            "create table t{table} (id serial primary key); insert into t{table} default values"
        );
        assert_eq!(sql(&create).code, 0);
    }

    site.back_up("db");
    assert!(site.ok("backup restore db").contains("bytes smaller"));
    site.cluster
        .until("the rows are back", || sql("table t19").out == "1\n");
}

fn dump_passes_its_drill(database: &Database, dump: &str, load: &str) {
    let site = Site::new(Cluster::up(SKEP, 1, 0), &conda_restic());
    database.start_writing(&site);
    site.configure("");
    site.cluster.skep(
        ON,
        &[
            "service",
            "update",
            &format!("--backup-dump={dump}"),
            &format!("--backup-load={load}"),
            "db",
        ],
    );

    let acknowledged = acknowledged(&site);
    site.back_up("db");
    site.cluster.skep(
        ON,
        &[
            "drill",
            "restore",
            "db",
            "--start-timeout=1m",
            "--",
            "sh",
            "-c",
            database.check,
            &acknowledged,
        ],
    );
}

/// Saves the database's volume to a destination that takes a few seconds, starts a copy, and returns whether that is whole.
fn archive_is_whole(site: &Site, name: &str, flags: &str) -> bool {
    let acknowledged = acknowledged(site);
    let slowly = "while [ $(head -c 4M | tee -a /tmp/db.tar | wc -c) != 0 ]; do sleep 0.2; done";
    let skep = site.cluster.lab.program().unwrap().display().to_string();
    let script = format!(
        "rm -f /tmp/db.tar; {skep} volume backup {flags} db | {slowly}; {skep} volume restore {name} /tmp/db.tar"
    );
    site.cluster.shell(ON, &script);

    POSTGRES.create(site, name, "--detach --restart-condition none");
    let run = |script| {
        site.cluster
            .attempt(
                ON,
                &["task", "exec", name, "sh", "-c", script, &acknowledged],
            )
            .code
            == 0
    };
    site.cluster
        .until("the copy accepts connections, or gives up", || {
            let tasks = site.cluster.list(ON, &["service", "ps", name]);
            tasks.iter().any(|task| task["state"] == "failed")
                || run("/usr/lib/postgresql/15/bin/pg_isready -h /tmp")
        });
    let is_whole = run(POSTGRES.check);
    site.ok(&format!("service rm {name}"));
    is_whole
}

#[test]
#[ignore = "slow tier"]
fn the_same_check_fails_without_the_freeze() {
    let site = Site::new(Cluster::up(SKEP, 1, 0), &debian_restic());
    POSTGRES.start_writing(&site);

    assert!(archive_is_whole(&site, "frozen", ""));
    assert!((0..5).any(|number| !archive_is_whole(
        &site,
        &format!("live-{number}"),
        "--consistent=false"
    )));
}
