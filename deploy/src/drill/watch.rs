//! Interprets snapshots of a cluster during a drill. Pure.
//!
//! It evaluates state, not events: snapshots can be missed, such as during a leader change, and the next one shows the
//! result. Times are milliseconds of the watcher's clock; each leader's clock offset is estimated from the snapshot
//! with the lowest latency.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::drill::{DrillAck, DrillKind};

use super::audit::Findings;
use super::measurements::{ServiceReport, TimelineEvent, Timings};

/// Maximum number of timeline events kept; later ones are dropped.
const MAX_EVENTS: usize = 120;

/// The state of the cluster at one moment of a drill.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DrillSnapshot {
    /// When it arrived.
    pub arrived: u64,
    /// When it was taken, by the clock of the leader that took it.
    pub made: u64,
    /// The name of that leader.
    pub leader: String,
    /// The drill status reported by the target node.
    pub obeyed: Option<DrillAck>,
    /// The drill has been stopped.
    pub ended: bool,
    /// The target node is considered up.
    pub node_up: bool,
    /// The target node's session is open.
    pub node_present: bool,
    /// The killed task has exited.
    pub task_ended: bool,
    /// Services that the drill may affect.
    pub services: Vec<ServiceSnapshot>,
    /// Nodes whose DNS records and addresses are stale.
    pub behind: BTreeSet<String>,
}

/// The state of a service at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServiceSnapshot {
    /// Service name.
    pub name: String,
    /// Number of tasks running on reachable nodes.
    pub running: u32,
    /// Desired number of tasks.
    pub desired: u32,
}

/// The stage that a drill has reached.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Stage {
    /// The node has not accepted the drill yet.
    Asked,
    /// The node has accepted it, and no failure has been detected yet.
    Accepted,
    /// The failure has been detected.
    Detected,
    /// The lost tasks are replaced, and all nodes have their addresses.
    Recovered,
    /// The fault is also undone, and the node is back.
    Back,
}

/// The observations of one drill.
#[derive(Clone, Debug)]
pub struct Watch {
    kind: DrillKind,
    is_reboot: bool,
    is_pause: bool,
    /// Expected delay from acceptance to failure, used until the node reports the exact one.
    fuse: u64,
    /// Per leader: an upper bound on how far its clock is behind the watcher's.
    clocks: BTreeMap<String, i128>,
    first_leader: String,
    last: Option<DrillSnapshot>,
    accepted: Option<u64>,
    detected: Option<u64>,
    replaced: Option<u64>,
    names: Option<u64>,
    leader: Option<u64>,
    returned: Option<u64>,
    lowest: BTreeMap<String, (u32, u32)>,
    moments: Vec<(u64, String)>,
    differences: Vec<String>,
}

impl Watch {
    /// Starts watching before the failure; `leader` is the current leader.
    pub fn new(kind: DrillKind, start_delay: u64, leader: &str) -> Self {
        Self {
            kind,
            is_reboot: false,
            is_pause: false,
            fuse: start_delay,
            clocks: BTreeMap::new(),
            first_leader: leader.to_owned(),
            last: None,
            accepted: None,
            detected: None,
            replaced: None,
            names: None,
            leader: None,
            returned: None,
            lowest: BTreeMap::new(),
            moments: Vec::new(),
            differences: Vec::new(),
        }
    }

    /// In a reboot, tasks are replaced before their node is down.
    pub(super) fn of_reboot(self, is_reboot: bool) -> Self {
        Self { is_reboot, ..self }
    }

    /// A short pause may go unnoticed.
    pub(super) fn of_pause(self, is_pause: bool) -> Self {
        Self { is_pause, ..self }
    }

    /// Returns the current stage.
    pub fn stage(&self) -> Stage {
        match () {
            () if self.accepted.is_none() => Stage::Asked,
            () if self.detected.is_none() => Stage::Accepted,
            () if self.recovered().is_none() => Stage::Detected,
            () if self.returned.is_none() => Stage::Recovered,
            () => Stage::Back,
        }
    }

    /// Returns the error that the node reported for the fault, if any.
    pub fn refused(&self) -> Option<&str> {
        let undone = self.last.as_ref()?.obeyed.as_ref()?.undone.as_ref()?;
        Some(undone.error.as_str()).filter(|error| !error.is_empty())
    }

    /// Returns whether the node reported that it could not inject the fault, so nothing was changed.
    pub fn never(&self) -> bool {
        let elapsed =
            |undone: &skep_proto::drill::UndoReport| undone.failed_after < undone.undone_after;
        self.refused().is_some() && self.undone().is_some_and(|undone| !elapsed(undone))
    }

    /// Returns whether the drill was stopped by another client.
    pub fn ended(&self) -> bool {
        self.last.as_ref().is_some_and(|last| last.ended)
    }

    /// Returns the time of the failure, by the watcher's clock.
    pub fn failed_at(&self) -> Option<u64> {
        let after = self.undone().map_or(self.fuse, |undone| {
            u64::try_from(undone.failed_after.as_millis()).unwrap_or(u64::MAX)
        });
        Some(self.accepted?.saturating_add(after))
    }

    /// When its node was back and nothing that the drill touched was missing.
    pub fn returned_at(&self) -> Option<u64> {
        self.returned
    }

    /// Takes the result of the comparison with the cluster before the fault.
    pub fn audited(&mut self, findings: Findings) {
        if let Some(at) = findings.recovered_at.filter(|at| Some(*at) > self.names) {
            (self.replaced, self.names) = (Some(at), Some(at));
            self.returned = self.returned.map(|returned| returned.max(at));
            self.note(at, "the last replacement runs".to_owned());
        }
        self.differences = findings.reasons;
    }

    /// How the cluster differs from before the fault.
    pub fn differences(&self) -> &[String] {
        &self.differences
    }

    /// Records a leader observed outside the snapshots, at this time of the watcher's clock.
    pub fn led_by(&mut self, leader: &str, at: u64) {
        if leader != self.first_leader && self.leader.is_none() {
            self.leader = Some(at);
            self.note(at, format!("{leader} is the leader"));
        }
    }

    /// Processes the next snapshot.
    pub fn see(&mut self, snapshot: DrillSnapshot) {
        let at = self.clock(&snapshot);
        if let Some(ack) = snapshot.obeyed.as_ref().filter(|_| self.accepted.is_none()) {
            let accepted = self.by_first_clock(ack.accepted.unix_millis(), at);
            self.accepted = Some(accepted);
            self.note(accepted, "the node accepts the drill".to_owned());
        }
        self.note_turns(&snapshot, at);
        for service in &snapshot.services {
            let low = self.lowest.entry(service.name.clone());
            let low = low.or_insert((service.running, service.desired));
            *low = (low.0.min(service.running), service.desired);
        }
        self.last = Some(snapshot);
        self.judge(at);
    }

    fn judge(&mut self, at: u64) {
        let Some(now) = self.last.clone().filter(|_| self.accepted.is_some()) else {
            return;
        };
        let leader = now.leader.clone();
        self.led_by(&leader, at);
        let whole = now.services.iter().all(|it| it.running >= it.desired);
        let there = match self.kind {
            _ if self.is_reboot => !now.node_up || !whole,
            DrillKind::Task => now.task_ended,
            DrillKind::RestartDaemon => !now.node_present,
            DrillKind::Node | DrillKind::Link | DrillKind::Leader => !now.node_up,
            DrillKind::Disk => !now.node_up || !now.node_present || !whole,
        };
        if self.detected.is_none() && there {
            self.detected = Some(at);
        }
        if self.detected.is_none() && self.undone().is_some() {
            self.unseen(at);
        }
        if self.detected.is_none() {
            return;
        }
        let present = self.kind != DrillKind::RestartDaemon || now.node_present;
        if self.replaced.is_none() && whole && present {
            self.replaced = Some(at);
            self.note(at, "all desired tasks are running".to_owned());
        }
        if self.replaced.is_some() && self.names.is_none() && now.behind.is_empty() && whole {
            self.names = Some(at);
            self.note(
                at,
                "all nodes have the current DNS records and addresses".to_owned(),
            );
        }
        let back = now.node_up && now.node_present && whole && now.behind.is_empty();
        if self.returned.is_none() && self.undone().is_some() && self.names.is_some() && back {
            self.returned = Some(at);
            self.note(at, "the node is back, and nothing is missing".to_owned());
        }
    }

    /// Handles a fault that was undone before it was detected.
    fn unseen(&mut self, at: u64) {
        match self.kind {
            _ if self.is_reboot => self.detected = Some(at),
            // A daemon can restart before its absence is noticed.
            DrillKind::RestartDaemon => self.detected = Some(at),
            // A full disk or a short pause may affect nothing, in which case there is nothing to recover from.
            kind if kind == DrillKind::Disk || self.is_pause => {
                let failed = self.failed_at();
                (self.detected, self.replaced, self.names) = (failed, failed, failed);
                self.note(at, "nothing was affected".to_owned());
            }
            _ => {}
        }
    }

    /// Returns when everything except the target node had recovered.
    fn recovered(&self) -> Option<u64> {
        let names = self.names?;
        match self.kind {
            DrillKind::Leader => Some(names.max(self.leader?)),
            _ => Some(names),
        }
    }

    fn undone(&self) -> Option<&skep_proto::drill::UndoReport> {
        self.last.as_ref()?.obeyed.as_ref()?.undone.as_ref()
    }

    /// Returns the measured times since the failure.
    pub fn measured(&self) -> Timings {
        let zero = self.failed_at();
        let since = |at: Option<u64>| Some(at?.saturating_sub(zero?));
        // Killing a task is not undone: the task is replaced.
        let lasts = self.kind != DrillKind::Task;
        let elapsed = self.undone().filter(|_| lasts).map(|undone| {
            let elapsed = undone.undone_after.saturating_sub(undone.failed_after);
            u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
        });
        Timings {
            detected_ms: since(self.detected),
            leader_ms: since(self.leader),
            replaced_ms: since(self.replaced),
            names_ms: since(self.names),
            recovered_ms: since(self.recovered()),
            lasted_ms: elapsed,
            returned_ms: since(self.returned).filter(|_| self.differences.is_empty()),
        }
    }

    /// Returns each service with its lowest number of running tasks.
    pub fn services(&self) -> Vec<ServiceReport> {
        let all = self.lowest.iter();
        all.map(|(name, (lowest, desired))| ServiceReport {
            name: name.clone(),
            desired: *desired,
            lowest: *lowest,
        })
        .collect()
    }

    /// Returns the timeline in order, with times relative to the failure.
    pub fn moments(&self) -> Vec<TimelineEvent> {
        let zero = i128::from(self.failed_at().unwrap_or_default());
        let mut all = self.moments.clone();
        if let Some(failed) = self.failed_at() {
            all.push((failed, "the failure".to_owned()));
            if let Some(elapsed) = self.measured().lasted_ms.filter(|elapsed| *elapsed > 0) {
                all.push((
                    failed.saturating_add(elapsed),
                    "the failure is undone".to_owned(),
                ));
            }
        }
        all.sort_by_key(|(at, _)| *at);
        let timeline = all.into_iter().map(|(at, what)| TimelineEvent {
            at_ms: i64::try_from(i128::from(at) - zero).unwrap_or(i64::MAX),
            what,
        });
        timeline.collect()
    }

    fn note_turns(&mut self, now: &DrillSnapshot, at: u64) {
        let Some(before) = self.last.take() else {
            return;
        };
        if before.node_present != now.node_present {
            self.note(
                at,
                match now.node_present {
                    true => "the node's session is open".to_owned(),
                    false => "the node's session is closed".to_owned(),
                },
            );
        }
        if before.node_up != now.node_up {
            self.note(
                at,
                match now.node_up {
                    true => "the node is marked up".to_owned(),
                    false => "the node is marked down".to_owned(),
                },
            );
        }
        if !before.task_ended && now.task_ended {
            self.note(at, "the task has exited".to_owned());
        }
        for service in &now.services {
            let same = |it: &&ServiceSnapshot| it.name == service.name;
            let running = before.services.iter().find(same).map(|it| it.running);
            if running.is_some_and(|running| running != service.running) {
                let (name, running, desired) = (&service.name, service.running, service.desired);
                self.note(at, format!("{name}: {running} of {desired} tasks running"));
            }
        }
        self.last = Some(before);
    }

    fn note(&mut self, at: u64, what: String) {
        if self.moments.len() < MAX_EVENTS {
            self.moments.push((at, what));
        }
    }

    /// Returns when a snapshot was taken, by the watcher's clock.
    fn clock(&mut self, snapshot: &DrillSnapshot) -> u64 {
        let behind = i128::from(snapshot.arrived) - i128::from(snapshot.made);
        let least = self.clocks.entry(snapshot.leader.clone()).or_insert(behind);
        *least = (*least).min(behind);
        let at = i128::from(snapshot.made).saturating_add(*least);
        u64::try_from(at).unwrap_or_default()
    }

    /// Converts a time of the initial leader's clock to the watcher's, capped at `seen`.
    fn by_first_clock(&self, made: u64, seen: u64) -> u64 {
        let behind = self.clocks.get(&self.first_leader).copied();
        let at = i128::from(made).saturating_add(behind.unwrap_or_default());
        u64::try_from(at).unwrap_or_default().min(seen)
    }
}
