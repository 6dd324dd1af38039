//! What an operator does while the fault lasts.

use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, thread};

use skep_harness::cluster::{Cluster, pause};
use skep_harness::packages;
use skep_lab::DaemonStatus;

use crate::site::{AS_STORE, BYSTANDER, HOST, MANAGER, SHARED_FLAGS, Site, VICTIM};
use crate::timeline::{Command, Goal, Recorder};

/// A setting that is newer than the version to which a rollback returns.
const ALLOW_LIST: &str = "allow=10.9.0.0/16";
const CHANGE_NETWORKS: &str = "service update --network-rm back --network-add name=back,alias=store,alias=redis --network-add other cache";
const PG_BIN: &str = "/usr/lib/postgresql/15/bin";

/// A file that says that the refresh has exited with 0.
const REFRESHED: &str = "refreshed";

/// Starts the daemon under a stand-in for systemd, so that SIGTERM means a shutdown of the machine.
const START_UNDER_SYSTEMD: &str = r#"
    mkdir /tmp/bin; printf '#!/bin/sh\necho stopping\n' >/tmp/bin/systemctl; chmod +x /tmp/bin/systemctl
    PATH=/tmp/bin:$PATH NOTIFY_SOCKET=/tmp/notify setsid -f xargs -0 -a /tmp/cmdline \
        sh -c 'echo $$ >/tmp/pid; exec "$@"' sh >/tmp/log 2>&1"#;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Nothing,
    GoodUpdate,
    BadUpdate,
    UpdateBehind,
    Rollback,
    Scaling,
    Drain,
    Shutdown,
    Maintenance,
    Rename,
    Backup,
    GoodRelease,
    BadRelease,
    Dump,
    Canary,
    Networks,
    BlueGreen,
    Standby,
    Refresh,
}

impl Operation {
    pub const ALL: [Self; 19] = [
        Self::Nothing,
        Self::GoodUpdate,
        Self::BadUpdate,
        Self::UpdateBehind,
        Self::Rollback,
        Self::Scaling,
        Self::Drain,
        Self::Shutdown,
        Self::Maintenance,
        Self::Rename,
        Self::Backup,
        Self::GoodRelease,
        Self::BadRelease,
        Self::Dump,
        Self::Canary,
        Self::Networks,
        Self::BlueGreen,
        Self::Standby,
        Self::Refresh,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::GoodUpdate => "good-update",
            Self::BadUpdate => "bad-update",
            Self::UpdateBehind => "update-behind",
            Self::Rollback => "rollback",
            Self::Scaling => "scaling",
            Self::Drain => "drain",
            Self::Shutdown => "shutdown",
            Self::Maintenance => "maintenance",
            Self::Rename => "rename",
            Self::Backup => "backup",
            Self::GoodRelease => "good-release",
            Self::BadRelease => "bad-release",
            Self::Dump => "dump",
            Self::Canary => "canary",
            Self::Networks => "networks",
            Self::BlueGreen => "blue-green",
            Self::Standby => "standby",
            Self::Refresh => "refresh",
        }
    }

    /// The healthy nodes, through which clients connect.
    pub fn entry_nodes(self) -> &'static [&'static str] {
        if matches!(self, Self::Shutdown | Self::Maintenance) {
            &[MANAGER]
        } else {
            &[MANAGER, BYSTANDER]
        }
    }

    pub fn prepare_machines(self, cluster: &Cluster) {
        for node in cluster.lab.nodes().unwrap() {
            match (self, node.daemon) {
                (Self::Backup | Self::Dump | Self::Refresh, _) => {
                    let restic = packages::tree(&["restic"]).join("usr/bin/restic");
                    cluster.shell(
                        &node.name,
                        &format!("ln -s {} /run/lab/bin", restic.display()),
                    );
                }
                (Self::Shutdown | Self::Maintenance, DaemonStatus::Running(pid))
                    if node.name == BYSTANDER =>
                {
                    cluster.shell(BYSTANDER, &format!("cat /proc/{pid}/cmdline >/tmp/cmdline"));
                    cluster.lab.stop_daemon(BYSTANDER).unwrap();
                    cluster.shell(BYSTANDER, START_UNDER_SYSTEMD);
                    cluster.until("the daemon listens", || cluster.listens(BYSTANDER));
                }
                _ => {}
            }
        }
    }

    pub fn prepare(self, site: &Site) {
        let files = site.files.path().display();
        match self {
            Self::GoodRelease | Self::BadRelease => {
                site.require("service rm web");
                site.cluster.until("the stack has taken its place", || {
                    site.skep(&site.release("1", "1")).code == 0
                });
            }
            Self::Rollback => {
                site.require("service update --env-add VERSION=2 web");
                site.require(&format!("service update --route http://{HOST},port=80 --route http://staff.test,port=80,{ALLOW_LIST} web"));
            }
            Self::Backup | Self::Dump | Self::Refresh => {
                if self == Self::Refresh {
                    site.deploy_staging();
                }
                if self == Self::Dump {
                    site.require(&format!(
                        "service update --backup-dump '{PG_BIN}/pg_dump -h 127.0.0.1' \
                         --backup-load '{PG_BIN}/psql -h 127.0.0.1 -v ON_ERROR_STOP=1' db"
                    ));
                }
                fs::write(format!("{files}/key"), "open-sesame").unwrap();
                site.require(&format!("secret create key {files}/key"));
                site.require(&format!(
                    "backup config --repository {files}/repository --password-secret key"
                ));
            }
            Self::Standby => add_standby(site),
            Self::Networks => site.require("network create other"),
            Self::BlueGreen => site.require(&format!(
                "service create --name cache-green --replicas 0 --network {AS_STORE} {SHARED_FLAGS} redis:7"
            )),
            _ => {}
        }
    }

    /// Lets a standby copy get the clients' table and their first rows, which no promotion may lose then. A refresh gets them too.
    pub fn await_first_writes(self, site: &Site) {
        if self == Self::Refresh {
            site.require("backup now db");
        }
        if self == Self::Standby {
            let written = SystemTime::now();
            site.cluster.until("the standby copy is refreshed", || {
                standby_copy(site).is_some_and(|(_, captured)| captured > written)
            });
        }
    }

    pub fn run(self, site: &Site, recorder: &Recorder) {
        let run = |line: &str, goal: Goal| {
            record(site, recorder, line, goal);
        };
        match self {
            Self::Nothing => {}
            Self::GoodUpdate => run("service update --env-add VERSION=2 web", Goal::Version("2")),
            Self::BadUpdate => run(
                "service update --env-add VERSION=bad web",
                Goal::Version("bad"),
            ),
            Self::UpdateBehind => run("service update --force cache", Goal::Serve("cache")),
            Self::Rollback => run("service rollback web", Goal::Version("1")),
            Self::Scaling => {
                run("service scale web=5", Goal::Other);
                run("service scale web=1", Goal::Other);
            }
            Self::Drain => run(&format!("node drain --wait {VICTIM}"), Goal::Other),
            Self::Shutdown => shut_down(&site.cluster),
            Self::Maintenance => reboot_on_request(site, |program| {
                run(
                    &format!("node maintain --timeout 30s {BYSTANDER} -- {program}"),
                    Goal::Other,
                );
            }),
            Self::Rename => {
                run("service rm db", Goal::Stop("db"));
                run(&site.database("db-renamed", ""), Goal::Serve("db"));
            }
            Self::Backup => run("backup now db", Goal::Other),
            Self::GoodRelease => run(
                &site.release("2", "2"),
                Goal::Release { new: "2", old: "1" },
            ),
            Self::BadRelease => run(
                &site.release("2", "bad"),
                Goal::Release {
                    new: "bad",
                    old: "1",
                },
            ),
            Self::Dump => {
                run("backup now db", Goal::Other);
                run(
                    &format!(
                        "drill restore db --start-timeout 30s -- {PG_BIN}/psql -h 127.0.0.1 -c 'table writes'"
                    ),
                    Goal::Other,
                );
            }
            Self::Canary => {
                run(
                    "service update --canary 1 --env-add VERSION=2 web",
                    Goal::Other,
                );
                run("rollout promote web", Goal::Version("2"));
            }
            Self::Standby => switch_or_promote(site, recorder),
            Self::Refresh => refresh_staging(site, recorder),
            Self::Networks => run(CHANGE_NETWORKS, Goal::Serve("cache")),
            Self::BlueGreen => {
                if record(site, recorder, "service scale cache-green=1", Goal::Other) == 0 {
                    run(
                        "service update --network-rm back --network-add back cache",
                        Goal::Other,
                    );
                }
            }
        }
    }

    /// Gives the cluster its nodes back.
    pub fn undo(self, site: &Site) {
        match self {
            Self::Rollback => assert!(
                site.skep("service inspect web").out.contains(ALLOW_LIST),
                "invariant 42: the allow list is gone"
            ),
            Self::Drain => site.require(&format!("node update --availability active {VICTIM}")),
            Self::Shutdown => site.cluster.start(BYSTANDER),
            Self::Refresh => check_staging(site),
            _ => {}
        }
    }
}

/// Runs a command, and returns its exit code.
fn record(site: &Site, recorder: &Recorder, line: &str, goal: Goal) -> i32 {
    let started = recorder.now();
    let output = site.skep(line);
    recorder.edit().commands.push(Command {
        line: line.to_owned(),
        goal,
        started,
        ended: recorder.now(),
        code: output.code,
        output: output.out + &output.err,
    });
    output.code
}

/// Returns the node of the database's standby copy, and the time before which that copy has all writes.
fn standby_copy(site: &Site) -> Option<(String, SystemTime)> {
    let copies = site
        .cluster
        .try_list(MANAGER, &["volume", "ls", "--cluster"])?;
    let copy = copies.iter().find(|copy| copy["status"] == "standby")?;
    let captured: jiff::Timestamp = copy["captured"].as_str()?.parse().ok()?;
    let captured = UNIX_EPOCH + captured.as_duration().unsigned_abs();
    Some((copy["node"].as_str()?.to_owned(), captured))
}

/// Puts the copy on the other worker, so the fault strikes either the database or its copy.
fn add_standby(site: &Site) {
    site.require(&format!("node update --availability pause {MANAGER}"));
    site.require("service update --standby 2s db");
    site.cluster.until("the standby copy has the data", || {
        standby_copy(site).is_some()
    });
    site.require(&format!("node update --availability active {MANAGER}"));
}

/// Switches to the standby copy without a loss. Where that fails, it gives up the writes that the copy lacks.
fn switch_or_promote(site: &Site, recorder: &Recorder) {
    let (node, _) = standby_copy(site).unwrap();
    let switch = format!("volume move rows --to {node}");
    if record(site, recorder, &switch, Goal::Serve("db")) == 0 {
        return;
    }

    // A move whose task has failed on the target leaves no standby copy.
    let Some((_, captured)) = standby_copy(site) else {
        return;
    };
    let captured = recorder.now().saturating_sub(captured.elapsed().unwrap());
    if record(site, recorder, "volume promote rows", Goal::Serve("db")) == 0 {
        recorder.edit().given_up = captured..recorder.now();
    }
}

/// The command marks the rows of production, and the migration of staging counts the marked ones.
fn refresh_staging(site: &Site, recorder: &Recorder) {
    let line = format!(
        "backup restore staging_db --from db --start-timeout 30s -- {PG_BIN}/psql -h 127.0.0.1 -c \
         'alter table writes add if not exists scrubbed bool default true'"
    );
    if record(site, recorder, &line, Goal::Other) == 0 {
        fs::write(site.files.path().join(REFRESHED), "").unwrap();
    }
}

/// A refresh that has succeeded has run its command and then the migration.
fn check_staging(site: &Site) {
    if site.files.path().join(REFRESHED).exists() {
        let query = "select rows > 0 from migrated";
        let line = format!("exec staging_db {PG_BIN}/psql -h 127.0.0.1 -Atc '{query}'");
        site.cluster
            .until("invariant 35: staging has the changed rows", || {
                site.skep(&line).out.trim() == "t"
            });
    }
}

fn shut_down(cluster: &Cluster) {
    cluster.shell(
        BYSTANDER,
        "kill $(cat /tmp/pid); tail --pid $(cat /tmp/pid) -f /dev/null",
    );
    cluster.lab.kill(BYSTANDER).unwrap();
}

/// Gives `command` a program that reboots the bystander. Only this process can do that, so the program asks for it by a file.
fn reboot_on_request(site: &Site, command: impl FnOnce(&str) + Send) {
    let request = site.files.path().join("reboot");
    let program = format!(
        "sh -c 'touch $0; while test -e $0; do sleep 0.2; done' {}",
        request.display()
    );
    thread::scope(|scope| {
        let command = scope.spawn(|| command(&program));
        while !command.is_finished() {
            if request.exists() {
                shut_down(&site.cluster);
                site.cluster.start(BYSTANDER);
                fs::remove_file(&request).unwrap();
            }
            pause(Duration::from_millis(100));
        }
    });
}
