//! The source, the standby's node and the leader each lose power in each phase of a standby copy.
//!
//! A phase takes milliseconds, so a packet filter on the standby's node holds it until the victim is off.

use std::fs;
use std::path::PathBuf;

use skep_harness::cluster::Cluster;

use super::{SQLITE, Scene, load_sqlite, postgres};
use crate::SKEP;
use crate::backups::site::VOLUMES;

const MANAGERS: [&str; 3] = ["node-1", "node-2", "node-3"];
/// A suspended task holds a planned switch for this long.
const LONG_GRACE: &str = "--stop-grace-period 2m";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// A part of the changes has arrived.
    Refresh,
    /// A planned switch has stopped the database, and a part of its last changes has arrived.
    LastPass,
    /// A planned switch has verified the copy, which is not yet a volume.
    Takeover,
    /// The source is lost, and the promoted copy is not yet a volume.
    Promotion,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Victim {
    Source,
    Standby,
    Leader,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    /// The database runs on the source, with all rows.
    Stays,
    /// It runs on the standby's node, with all rows.
    Switched,
    /// It runs there, with all rows from before the stated time.
    Promoted,
}

const CASES: [(Phase, Victim, Outcome); 12] = [
    (Phase::Refresh, Victim::Source, Outcome::Promoted),
    // The source is lost too before the next refresh, so the copy has to be whole.
    (Phase::Refresh, Victim::Standby, Outcome::Promoted),
    (Phase::Refresh, Victim::Leader, Outcome::Stays),
    (Phase::LastPass, Victim::Source, Outcome::Promoted),
    (Phase::LastPass, Victim::Standby, Outcome::Stays),
    (Phase::LastPass, Victim::Leader, Outcome::Switched),
    (Phase::Takeover, Victim::Source, Outcome::Switched),
    (Phase::Takeover, Victim::Standby, Outcome::Switched),
    (Phase::Takeover, Victim::Leader, Outcome::Switched),
    (Phase::Promotion, Victim::Source, Outcome::Promoted),
    (Phase::Promotion, Victim::Standby, Outcome::Promoted),
    (Phase::Promotion, Victim::Leader, Outcome::Promoted),
];

struct Case<'a> {
    scene: &'a Scene,
    source: &'static str,
    standby: &'static str,
}

impl Case<'_> {
    fn cluster(&self) -> &Cluster {
        &self.scene.cluster
    }

    /// Replaces the filter on the standby's node.
    fn drop_packets(&self, from: &[&str], condition: &str) {
        let address = |node: &&str| self.cluster().lab.address(node).unwrap().to_string();
        let from = Vec::from_iter(from.iter().map(address)).join(", ");
        let script = format!(
            "nft 'add table ip hold; add chain ip hold input {{ type filter hook input priority -400; }}; flush table ip hold; \
             add rule ip hold input ip saddr {{ {from} }} tcp dport 2377 {condition} counter drop'"
        );
        self.cluster().shell(self.standby, &script);
    }

    /// Lets the next transfer stall in its middle.
    fn hold_transfer(&self) {
        self.drop_packets(&[self.source], "quota over 2 mbytes");
        let grow = format!("head -c 4M /dev/urandom >{VOLUMES}/rows/_data/large");
        self.cluster().shell(self.source, &grow);
    }

    fn transfer_stalls(&self) {
        self.cluster().until("the transfer stalls", || {
            let rules = self.cluster().shell(self.standby, "nft list table ip hold");
            !rules.contains("counter packets 0 ")
        });
    }

    fn release(&self) {
        self.cluster()
            .shell(self.standby, "nft delete table ip hold");
    }

    fn output(&self) -> PathBuf {
        self.scene.out.path().join("command")
    }

    /// Starts a command whose output ends with its exit code.
    fn start(&self, arguments: &str) {
        let output = self.output();
        fs::write(&output, "").unwrap();
        let script = format!(
            "setsid -f sh -c '{SKEP} {arguments}; echo exit code $?' >{} 2>&1",
            output.display()
        );
        self.cluster().shell(self.scene.manager.get(), &script);
    }

    fn prints(&self, text: &str) -> String {
        let mut output = String::new();
        self.cluster()
            .until(&format!("the command prints: {text}"), || {
                output = fs::read_to_string(self.output()).unwrap();
                output.contains(text) || output.contains("exit code")
            });
        assert!(output.contains(text), "{output}");
        output
    }

    /// Returns the time before which the copy is said to have all writes. `before` runs once it can be promoted.
    fn start_promotion(&self, phase: Phase, before: impl FnOnce()) -> u64 {
        self.scene.status_says("standby-available");
        let captured_ms = self.scene.captured_ms(self.standby).unwrap();
        before();
        // The source is off, and each wait for its lease would take 20 s.
        let flag = if phase == Phase::Refresh {
            ""
        } else {
            "--force"
        };
        self.start(&format!("volume promote {flag} rows"));
        self.prints("has all writes before");
        captured_ms
    }

    fn enter_last_pass(&self) {
        // The task cannot exit before the filter is in place, which would otherwise hold the first pass.
        let tasks = self.cluster().running(self.scene.manager.get(), "db");
        let pid = &tasks[0]["pid"];
        self.cluster()
            .shell(self.source, &format!("kill -STOP {pid}"));
        self.start(&format!("volume move rows --to {}", self.standby));
        self.prints("Stopping the tasks");

        self.hold_transfer();
        self.cluster()
            .shell(self.source, &format!("kill -CONT {pid}"));
        self.transfer_stalls();
    }

    /// Holds a phase. Returns the stated time of a promotion.
    fn enter(&self, phase: Phase) -> Option<u64> {
        match phase {
            Phase::Refresh => {
                self.hold_transfer();
                self.transfer_stalls();
            }
            Phase::LastPass => self.enter_last_pass(),
            Phase::Takeover => {
                self.enter_last_pass();
                // The leader's next call to that node is the one that installs the copy.
                self.drop_packets(&MANAGERS, "");
                self.prints("to take over");
            }
            Phase::Promotion => {
                self.kill(self.source);
                return Some(self.start_promotion(phase, || self.drop_packets(&MANAGERS, "")));
            }
        }
        None
    }

    fn has_state(&self, node: &str, state: &str) {
        self.cluster().until(&format!("{node} is {state}"), || {
            let nodes = self
                .cluster()
                .try_list(self.scene.manager.get(), &["node", "ls"]);
            let mut nodes = nodes.into_iter().flatten();
            nodes.any(|listed| listed["name"] == node && listed["state"] == state)
        });
    }

    fn kill(&self, node: &str) {
        self.cluster().lab.kill(node).unwrap();
        self.has_state(node, "down");
    }

    fn revive(&self, node: &str) {
        if !self.cluster().listens(node) {
            self.cluster().start(node);
        }
        self.has_state(node, "ready");
    }

    /// Checks that the source has not mounted its old copy since the rows `before`, and does not now.
    fn source_is_idle(&self, before: usize) {
        let containers = self.cluster().skep_ok(self.source, "container ls -q");
        assert_eq!(containers, "");
        assert_eq!(self.scene.committed().len(), before);
    }

    fn run(&self, phase: Phase, victim: Victim, outcome: Outcome) {
        let scene = self.scene;
        let leader = self.cluster().leader(scene.manager.get()).unwrap();
        let follower = MANAGERS.into_iter().find(|node| *node != leader);
        scene.manager.set(follower.unwrap());
        let first_row = scene.committed().len() - 1;

        let mut captured_ms = self.enter(phase);
        let rows = scene.committed().len();
        if phase == Phase::Promotion {
            self.revive(self.source);
            self.source_is_idle(rows);
        }

        match victim {
            Victim::Source => self.kill(self.source),
            Victim::Standby => self.kill(self.standby),
            Victim::Leader => self.kill(&leader),
        }
        if victim == Victim::Standby {
            match phase {
                Phase::Refresh => self.kill(self.source),
                Phase::LastPass => scene.commits_on(self.source),
                Phase::Takeover | Phase::Promotion => self.source_is_idle(rows),
            }
            self.revive(self.standby);
        } else {
            self.release();
        }

        if phase != Phase::Refresh {
            let output = self.prints("exit code");
            let succeeds = phase == Phase::Promotion || outcome == Outcome::Switched;
            assert_eq!(output.contains("exit code 0"), succeeds, "{output}");
        }
        if outcome == Outcome::Promoted && phase != Phase::Promotion {
            captured_ms = Some(self.start_promotion(phase, || {}));
            self.prints("exit code 0");
        }
        self.check(outcome, captured_ms, first_row, &leader);
    }

    fn check(&self, outcome: Outcome, captured_ms: Option<u64>, first_row: usize, leader: &str) {
        let scene = self.scene;
        let (current, other) = if outcome == Outcome::Stays {
            (self.source, self.standby)
        } else {
            (self.standby, self.source)
        };
        scene.commits_on(current);
        if let Some(captured_ms) = captured_ms {
            scene.lacks_only_rows_after(captured_ms);
        }

        // Once all nodes are back, the other worker has the standby copy.
        self.revive(leader);
        self.revive(other);
        scene.refreshes(other);
        assert_eq!(scene.missing(), [""; 0]);
        assert_eq!(self.cluster().skep_ok(other, "container ls -q"), "");

        // Only the first task and the present one have written, one after the other.
        let committed = scene.committed();
        let writers = committed[first_row..]
            .iter()
            .filter_map(|row| row.split('|').nth(1));
        let mut writers = Vec::from_iter(writers);
        writers.dedup();
        assert!(writers.len() <= 2, "{writers:?}");
    }
}

fn survives_each_case(scene: &Scene) {
    let mut case = Case {
        scene,
        source: "node-4",
        standby: "node-5",
    };
    scene.refreshes(case.standby);

    for (phase, victim, outcome) in CASES {
        println!("{phase:?}, {victim:?}");
        case.run(phase, victim, outcome);
        if outcome != Outcome::Stays {
            std::mem::swap(&mut case.source, &mut case.standby);
        }
    }
}

#[test]
#[ignore = "slow tier"]
fn postgres_survives_a_power_loss_in_each_phase() {
    survives_each_case(&postgres(MANAGERS.len(), LONG_GRACE));
}

#[test]
#[ignore = "slow tier"]
fn sqlite_survives_a_power_loss_in_each_phase() {
    let cluster = Cluster::up(SKEP, MANAGERS.len(), 2);
    load_sqlite(&cluster);
    survives_each_case(&Scene::new(cluster, &SQLITE, LONG_GRACE));
}
