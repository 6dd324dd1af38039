//! PostgreSQL under writes on a disk that two nodes share.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use skep_harness::cluster::Cluster;
use skep_harness::packages;
use tempfile::TempDir;

const MOVES: usize = 10;
const WORKERS: [&str; 2] = ["node-2", "node-3"];

/// The server, and beside it a client that inserts without a pause and appends each committed id to `$OUT/committed`. Each
/// start first notes how the last run ended.
pub(crate) const DATABASE: &str = "set -e; PATH=/usr/lib/postgresql/15/bin:$PATH; export PGDATA=/rows/db PGHOST=/tmp
if test ! -d $PGDATA; then
  initdb --auth=trust --no-locale --no-sync --wal-segsize=1
  echo 'create table kept (id bigserial primary key)' | postgres --single postgres
fi
pg_controldata | while read -r line; do case $line in *'cluster state'*) echo $line;; esac; done >>$OUT/starts
while :; do yes 'insert into kept default values returning id;' | psql -Atq >>$OUT/committed 2>/dev/null || sleep 0.05; done &
exec postgres -c listen_addresses= -c unix_socket_directories=/tmp -c jit=off -c shared_buffers=8MB";

/// A directory for what [`DATABASE`] reports. All machines of a lab see it.
pub(crate) fn reports() -> TempDir {
    let directory = tempfile::tempdir_in("/var/tmp").unwrap();
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o777)).unwrap();
    directory
}

/// The flags that give a task its [`reports`]. They mount a directory of the system, which is not the task's data.
pub(crate) fn reporting(out: &Path) -> String {
    format!(
        "--mount type=bind,source=/var/tmp,target=/var/tmp --env OUT={}",
        out.display()
    )
}

/// Two loop devices on one file, each with the cache that a machine of its own would have.
struct Devices(Vec<String>);

impl Drop for Devices {
    fn drop(&mut self) {
        let _ = Command::new("losetup").arg("-d").args(&self.0).status();
    }
}

/// Runs a script of this machine with a path as `$0`.
fn shell(script: &str, path: &Path) -> String {
    let ended = Command::new("sh")
        .args(["-ec", script])
        .arg(path)
        .output()
        .unwrap();
    assert!(ended.status.success(), "{script}: {ended:?}");
    String::from_utf8(ended.stdout).unwrap()
}

pub(crate) fn lines(path: &Path) -> Vec<String> {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Starts the database on the first worker.
fn deploy(cluster: &Cluster, devices: &Devices, out: &Path) {
    for (worker, device) in WORKERS.iter().zip(&devices.0) {
        cluster.skep_ok(
            worker,
            &format!("volume create -o type=ext4 -o device={device} disk"),
        );
    }
    cluster.skep_ok("node-1", "node update --availability drain node-3");
    let create = format!(
        "service create -d --name on-disk --constraint node.role==worker --stop-grace-period 60s --mount source=disk,target=/rows \
         {} postgres:15 sh -c",
        reporting(out)
    );
    let create: Vec<&str> = create.split_whitespace().chain([DATABASE]).collect();
    cluster.skep("node-1", &create);
}

/// Drains PostgreSQL back and forth between the two workers, and then lets its node leave. The cluster has the image.
pub(crate) fn survives_drains_and_a_leave(cluster: &Cluster) {
    // Machines of a lab have a /tmp of their own, and see this.
    let dir = tempfile::tempdir_in(packages::cache()).unwrap();
    let (disk, reports) = (dir.path().join("disk"), reports());
    let out = reports.path();
    let make = "truncate -s 256M $0; mkfs.ext4 -q $0; losetup -f --show $0; losetup -f --show $0";
    let devices = Devices(shell(make, &disk).lines().map(str::to_owned).collect());
    deploy(cluster, &devices, out);

    let commits_after = |starts: usize| {
        cluster.until("it starts", || lines(&out.join("starts")).len() >= starts);
        let before = lines(&out.join("committed")).len();
        cluster.until("it commits", || {
            lines(&out.join("committed")).len() > before + 10
        });
    };
    let mounts = |node| cluster.shell(node, "grep -c /volumes/disk/ /proc/mounts || true");
    commits_after(1);
    for round in 0..=MOVES {
        let (from, to) = (WORKERS[round % 2], WORKERS[1 - round % 2]);
        cluster.skep_ok("node-1", &format!("node update --availability active {to}"));
        if round < MOVES {
            cluster.skep_ok(
                "node-1",
                &format!("node update --availability drain {from}"),
            );
        } else {
            cluster.skep_ok(from, "swarm leave");
        }
        commits_after(round + 2);
        assert_eq!([mounts(from), mounts(to)], ["0\n", "1\n"], "round {round}");
    }

    has_every_commit(cluster, "node-3", out);
    assert_eq!(
        lines(&out.join("starts")),
        ["Database cluster state: shut down"; MOVES + 2]
    );
    cluster.skep_ok("node-1", "service rm on-disk");
    cluster.until("the disk is unmounted", || mounts("node-3") == "0\n");
    cluster.until("the task is gone", || {
        cluster.skep_ok("node-3", "container ls -aq").is_empty()
    });
    shell("e2fsck -fn $0", &disk);
}

/// Checks that the only container of a node has every row that the client saw committed.
pub(crate) fn has_every_commit(cluster: &Cluster, node: &str, out: &Path) {
    has_every_commit_in(
        cluster,
        node,
        &cluster.skep_ok(node, "container ls -q"),
        out,
    );
}

pub(crate) fn has_every_commit_in(cluster: &Cluster, node: &str, container: &str, out: &Path) {
    let committed = lines(&out.join("committed"));
    let psql = "/usr/lib/postgresql/15/bin/psql";
    let select = [
        "exec",
        container.trim(),
        psql,
        "-h",
        "/tmp",
        "-Atc",
        "select id from kept",
    ];
    let rows = cluster.skep(node, &[&["container"], &select[..]].concat());
    let mut rows: BTreeSet<&str> = rows.lines().collect();
    // An id that was lost and given again is missing the second time.
    let lost: Vec<_> = committed
        .iter()
        .filter(|id| !rows.remove(id.as_str()))
        .collect();
    assert!(lost.is_empty(), "{lost:?}");
}
