//! Kills each party at each step of a backup and a restore, and fills the disks.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use rustix::process::{Signal, pidfd_send_signal};
use skep_harness::cluster::{Cluster, DEADLINE, node, pause};
use skep_lab::DaemonStatus;

use super::site::{ON, S3_SECRET, Site, VOLUMES, conda_restic, debian_restic};
use crate::SKEP;

/// Three managers, and this worker with the service.
const NODE: &str = "node-4";
/// Makes a freeze last for some milliseconds: each pass examines the files that have several names.
const MANY_FILES: &str =
    "mkdir /rows/many; cd /rows/many; seq 2500 | xargs touch; mkdir ../links; ln * ../links";

#[derive(Clone, Copy, PartialEq, Debug)]
enum Step {
    Capture,
    Upload,
    Retention,
    Download,
    Switch,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Victim {
    /// That of the node which does the step.
    Daemon,
    Leader,
    Restic,
    Server,
}

/// Like `Cluster::until`, for a state that lasts only a moment.
fn catch<T>(site: &Site, what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(
            started.elapsed() < DEADLINE,
            "not seen: {what}\n{}",
            site.cluster.logs()
        );
        pause(Duration::from_millis(2));
    }
}

/// Returns whether the process still exists.
fn signal(site: &Site, (node, pid): &(String, String), signal: Signal) -> bool {
    let processes = site.cluster.lab.file(node, Path::new("/proc")).unwrap();
    fs::File::open(processes.join(pid))
        .is_ok_and(|process| pidfd_send_signal(process, signal).is_ok())
}

/// Waits for a command of restic, and returns its node and its PID there. It is stopped, so that it cannot end before the fault.
fn restic_process(site: &Site, command: &str) -> (String, String) {
    // A manager's short backup of the cluster's state is not the one that is meant.
    let first = if command == "backup" { 4 } else { 1 };
    let nodes = (first..=4).map(node).map(|name| {
        (
            site.cluster.lab.file(&name, Path::new("/proc")).unwrap(),
            name,
        )
    });
    let nodes = Vec::from_iter(nodes);
    catch(site, command, || {
        nodes.iter().find_map(|(processes, name)| {
            fs::read_dir(processes)
                .unwrap()
                .flatten()
                .find_map(|process| {
                    let line = fs::read_to_string(process.path().join("cmdline")).ok()?;
                    assert!(!line.contains(S3_SECRET), "{line}");
                    let is_wanted =
                        line.starts_with("/restic\0") && line.contains(&format!("\0{command}\0"));
                    let found = (name.clone(), process.file_name().into_string().unwrap());
                    (is_wanted && signal(site, &found, Signal::STOP)).then_some(found)
                })
        })
    })
}

/// Returns the files that say whether the task of `db` is frozen, on either version of cgroups.
fn freezers(site: &Site) -> Vec<PathBuf> {
    let task = site.task("db");
    let pattern = format!(
        ".*{}[^/]*/\\(freezer.state\\|cgroup.freeze\\)",
        task["id"].as_str().unwrap()
    );
    let found = Command::new("find")
        .args(["/sys/fs/cgroup", "-regex", &pattern])
        .output()
        .unwrap();
    let files = Vec::from_iter(
        String::from_utf8(found.stdout)
            .unwrap()
            .lines()
            .map(PathBuf::from),
    );
    assert!(!files.is_empty());
    files
}

fn is_frozen(freezers: &[PathBuf]) -> bool {
    freezers
        .iter()
        .any(|file| ["FROZEN\n", "1\n"].contains(&&*fs::read_to_string(file).unwrap()))
}

fn spawn(site: &Site, line: &str) -> Child {
    let skep = site.cluster.lab.program().unwrap().display().to_string();
    site.cluster
        .lab
        .spawn(
            ON,
            &Vec::from_iter([&*skep].into_iter().chain(line.split(' '))),
        )
        .unwrap()
}

/// Starts a command, and waits until it is at a step. Returns it, the node at work and restic's PID there.
fn reach(site: &Site, step: Step, backup: &str) -> (Child, (String, String)) {
    let here = (NODE.to_owned(), String::new());
    match step {
        Step::Capture => {
            let (freezers, command) = (freezers(site), spawn(site, "backup now db"));
            catch(site, "the freeze", || is_frozen(&freezers).then_some(()));
            (command, here)
        }
        Step::Upload => {
            site.exec(ON, "db", "head -c 20000000 /dev/urandom >/rows/new");
            let locks = || site.restic("list locks --no-lock --quiet");
            let command = spawn(site, "backup now db");
            let process = restic_process(site, "backup");
            catch(site, "the lock", || {
                signal(site, &process, Signal::CONT);
                pause(Duration::from_millis(100));
                signal(site, &process, Signal::STOP);
                (!locks().is_empty()).then_some(())
            });
            (command, process)
        }
        Step::Retention => {
            // The state before this one stays, because it belongs to the backups of db.
            site.back_up("--cluster");
            (
                spawn(site, "backup now --cluster"),
                restic_process(site, "forget"),
            )
        }
        Step::Download => {
            let mut command = spawn(site, &format!("backup restore db --backup {backup}"));
            // It prints nothing there if it is refused.
            let has_begun = command
                .stdout
                .as_mut()
                .unwrap()
                .read_exact(&mut [0])
                .is_ok();
            assert!(has_begun, "{:?}", command.wait_with_output());
            (command, restic_process(site, "restore"))
        }
        Step::Switch => {
            let mut command = spawn(site, &format!("backup restore db --backup {backup}"));
            let mut progress = BufReader::new(command.stderr.as_mut().unwrap()).lines();
            assert!(progress.any(|line| line.unwrap().starts_with("Stopping the tasks")));
            (command, here)
        }
    }
}

fn kill(site: &mut Site, victim: Victim, step: Step, (at, pid): (String, String), leader: String) {
    if victim != Victim::Restic && !pid.is_empty() {
        signal(site, &(at.clone(), pid.clone()), Signal::CONT);
    }
    let daemon = match victim {
        Victim::Daemon => at,
        Victim::Leader => leader,
        Victim::Restic => return drop(site.cluster.shell(&at, &format!("kill -KILL {pid}"))),
        Victim::Server => {
            site.kill_s3();
            // It dies after the process that entered its node, and must not be taken for its successor.
            site.cluster
                .until("the S3 server is gone", || !site.s3_listens());
            // Longer than three attempts that fail at once.
            if step == Step::Download {
                pause(Duration::from_secs(30));
            }
            return site.start_s3();
        }
    };
    site.cluster.lab.kill_daemon(&daemon).unwrap();
    if step == Step::Capture && daemon == NODE {
        let count = || {
            site.cluster
                .shell(NODE, &format!("wc -l <{VOLUMES}/db-rows/_data/count"))
        };
        let before = count();
        site.cluster
            .until("the supervisor thaws the task", || count() != before);
    }
    site.cluster.start(&daemon);
}

fn survives(victim: Victim, restic: &Path, steps: &[Step]) {
    let mut site = Site::new(Cluster::up(SKEP, 3, 1), restic);
    site.ok("swarm update --down-after 1m");
    site.start_s3();
    site.configure("--cluster-keep last=1 --limit-io 3m");
    site.create_counter("db", NODE, "--stop-grace-period 2s --backup-max-pause 5s");
    site.exec(ON, "db", "echo first >/rows/mark");
    let first = site.back_up("db");

    for step in steps {
        if *step == Step::Capture {
            site.exec(ON, "db", MANY_FILES);
        }
        let (task, leader) = (site.task("db"), site.cluster.leader(ON).unwrap());
        let (command, worker) = reach(&site, *step, &first);
        kill(&mut site, victim, *step, worker, leader);

        // Only a client whose own daemon was killed may fail, and then its work goes on without it.
        let ended = command.wait_with_output().unwrap();
        assert!(
            ended.status.success() || matches!(victim, Victim::Daemon | Victim::Leader),
            "{step:?}: {ended:?}"
        );
        if matches!(step, Step::Download | Step::Switch) {
            site.cluster.until("the restore ends", || {
                site.cluster
                    .running(ON, "db")
                    .first()
                    .is_some_and(|new| new["id"] != task["id"])
            });
            assert_eq!(
                site.exec(ON, "db", "cat /rows/mark; echo changed >/rows/mark"),
                "first"
            );
        } else {
            assert_eq!(site.task("db")["id"], task["id"], "{step:?}");
        }
        site.assert_counts("db");
    }

    // No lock that was left stops a backup, or the removal of old ones.
    let last = site.back_up("--cluster");
    site.cluster
        .until("only the newest state and that of db are kept", || {
            let rows = site.cluster.list(ON, &["backup", "ls"]);
            rows.iter()
                .filter(|row| row["service"] == "" && row["id"] != *last)
                .count()
                == 1
        });
    site.restic("check --no-lock --read-data");
    assert_eq!(
        site.restic(&format!("dump --no-lock {first} /volumes/db-rows/mark")),
        "first\n"
    );
}

const BACKUP: [Step; 3] = [Step::Upload, Step::Retention, Step::Capture];
const RESTORE: [Step; 2] = [Step::Download, Step::Switch];
const TRANSFERS: [Step; 3] = [Step::Upload, Step::Retention, Step::Download];

#[test]
#[ignore = "slow tier"]
fn the_daemon_is_killed_at_each_step_of_a_backup() {
    survives(Victim::Daemon, &debian_restic(), &BACKUP);
}

#[test]
#[ignore = "slow tier"]
fn the_daemon_is_killed_at_each_step_of_a_restore() {
    survives(Victim::Daemon, &conda_restic(), &RESTORE);
}

#[test]
#[ignore = "slow tier"]
fn the_leader_is_killed_at_each_step_of_a_backup() {
    survives(Victim::Leader, &conda_restic(), &BACKUP);
}

#[test]
#[ignore = "slow tier"]
fn the_leader_is_killed_at_each_step_of_a_restore() {
    survives(Victim::Leader, &debian_restic(), &RESTORE);
}

#[test]
#[ignore = "slow tier"]
fn restic_is_killed_in_each_transfer() {
    survives(Victim::Restic, &conda_restic(), &TRANSFERS);
}

#[test]
#[ignore = "slow tier"]
fn the_server_is_killed_in_each_transfer() {
    survives(Victim::Server, &debian_restic(), &TRANSFERS);
}

#[test]
#[ignore = "slow tier"]
fn a_capture_that_stalls_once_is_repeated() {
    let site = Site::new(Cluster::alone(SKEP, 1, 0), &debian_restic());
    site.configure("");
    site.create_counter("db", ON, "");
    site.exec(ON, "db", MANY_FILES);
    let mut nodes = site.cluster.lab.nodes().unwrap().into_iter();
    let DaemonStatus::Running(pid) = nodes.find(|node| node.name == ON).unwrap().daemon else {
        panic!("the daemon does not run");
    };
    let daemon = (ON.to_owned(), pid.to_string());
    let freezers = freezers(&site);

    let (command, _) = reach(&site, Step::Capture, "");
    assert!(signal(&site, &daemon, Signal::STOP));
    catch(&site, "the thaw", || (!is_frozen(&freezers)).then_some(()));
    signal(&site, &daemon, Signal::CONT);
    catch(&site, "the second freeze", || {
        is_frozen(&freezers).then_some(())
    });

    let ended = command.wait_with_output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
    site.assert_counts("db");
}

#[test]
#[ignore = "slow tier"]
fn full_disks_and_a_long_pause_fail_the_backup_and_not_the_service() {
    let site = Site::new(Cluster::up(SKEP, 1, 0), &debian_restic());
    site.mount_disk(ON, "ext4", "1G");
    let repository = &site.repository;
    site.cluster.shell(
        ON,
        &format!("mkdir {repository}; mount -t tmpfs -o size=20m none {repository}"),
    );
    site.configure("");
    site.create_counter("db", ON, "");
    site.exec(ON, "db", "echo first >/rows/mark");
    let (first, task) = (site.back_up("db"), site.task("db"));

    site.exec(ON, "db", "head -c 30000000 /dev/urandom >/rows/large");
    site.cluster.shell(
        ON,
        &format!(
            "fallocate -l $(($(df --output=avail {VOLUMES} | tail -1) - 10000))K {VOLUMES}/.ballast"
        ),
    );
    site.fails("backup now db", "space");
    site.fails("drill restore db -- /bin/busybox true", "space");
    site.cluster.shell(ON, &format!("rm {VOLUMES}/.ballast"));

    site.fails("backup now db", "no space left on device");

    site.exec(ON, "db", MANY_FILES);
    site.fails(
        "volume backup --consistent --max-pause 1ms -o /tmp/db.tar db-rows",
        "--backup-max-pause",
    );
    site.cluster.shell(ON, "test ! -e /tmp/db.tar");

    site.assert_counts("db");
    assert_eq!(site.task("db")["id"], task["id"]);
    assert_eq!(site.backups("db"), [first]);
    site.ok("drill restore db -- /bin/busybox grep first /rows/mark");
}
