//! Worlds with a database that has a standby copy and loses its node again and again, and invariant 43.
//!
//! The database adds a row to its volume in each tick. From a promotion on, invariant 20 expects the rows of the capture that the
//! managers have stated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_manager::plan::fence;
use skep_manager::plan::standby::promotion;
use skep_manager::plan::standby_copy::promotable;
use skep_manager::state::{
    Change, Entry, Standby, StandbyCapture, StandbyPhase, State, VolumeOperation, VolumeUser,
};
use skep_manager::testing::{ErrorKind, Output, StandbyOutput, StandbyStep};
use skep_proto::assignment::TaskData;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::level::KNOWN;
use skep_proto::node::{Availability, Node};
use skep_proto::option::{STANDBY, STANDBY_FAILOVER};
use skep_proto::spec::{Mount, MountSource, ServiceSpec, VolumeUse};
use skep_proto::task::{LEASE, Slot, TaskState};
use skep_proto::time::{ClusterTime, WallTime};

use super::calls::{Response, failure};
use super::leader::{Kind, Leader};
use super::links::{Direction, Host, Partition};
use super::{TICK, World};
use crate::builders;
use crate::check::InvariantViolation;

const SERVICE: &str = "db";
const VOLUME: &str = "ledger";
/// Each is followed by an outage of the database's node.
const ROUNDS: u64 = 2;
/// Ticks until the database runs and has a standby copy.
const WARM_UP: u64 = 150;
/// Ticks. It outlasts the wait for a node and a lease.
const OUTAGE: u64 = 350;

type Rows = BTreeSet<TaskId>;

/// A planted bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StandbyBug {
    /// A node reports a refresh as complete, and keeps the earlier capture.
    KeepsEarlierCapture,
}

/// What happened in such a world, so that a test can tell that something did.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StandbySummary {
    /// Whether the service has asked for promotions without a user.
    pub is_automatic: bool,
    /// Copies that were promoted and then written to.
    pub promoted: u64,
}

#[derive(Default)]
pub(super) struct Oracle {
    bug: Option<StandbyBug>,
    /// The complete copy of each standby. It is empty once that has been installed.
    copies: BTreeMap<u64, Option<Rows>>,
    /// The rows of each capture, by the standby and the times that its leader has stated.
    captures: BTreeMap<(u64, ClusterTime, WallTime), Rows>,
    /// Until when each task may write. The simulated agents take no leases themselves.
    leases: BTreeMap<TaskId, u64>,
    /// The node of the last promotion, until the database has written there.
    promoted_to: Option<NodeId>,
    summary: StandbySummary,
}

/// Simulates one such world.
///
/// # Errors
/// The invariants that broke first.
pub fn simulate_with_standby(
    seed: u64,
    bug: Option<StandbyBug>,
) -> Result<StandbySummary, Vec<InvariantViolation>> {
    // Only these seeds give a cluster that has reached this release's level.
    let mut world = World::with_volumes(2 * seed);
    let mut oracle = Oracle {
        bug,
        ..Oracle::default()
    };
    oracle.summary.is_automatic = seed.is_multiple_of(2);
    world.standby = Some(oracle);
    // Other services, drains and removals of nodes make a world several times as slow.
    world.user.is_idle = !seed.is_multiple_of(3);

    // The first outage is the only fault: each new leader starts the wait for a lease again.
    world.heal();
    world.run_calmly(WARM_UP)?;
    world.cut_database_off(OUTAGE);
    world.run_calmly(OUTAGE)?;

    world.faults = true;
    for _ in 0..ROUNDS {
        world.run_with_faults()?;
        // In every other round, the node may be back about when its copy is promoted.
        let length = world.rng.below(2 * OUTAGE).min(OUTAGE);
        world.cut_database_off(length);
        for _ in 0..OUTAGE {
            world.suffer();
            world.tick();
            world.verdict()?;
        }
    }
    world.settle()?;
    Ok(world.standby.unwrap_or_default().summary)
}

fn database(is_automatic: bool) -> Change {
    let mut task = builders::task_spec();
    task.fenced = is_automatic;
    task.container.mounts = vec![Mount {
        source: MountSource::Volume(VolumeUse {
            name: Some(VOLUME.to_owned()),
            ..VolumeUse::default()
        }),
        target: "/data".into(),
        read_only: false,
    }];
    let mut spec = ServiceSpec::new(SERVICE, task);
    spec.lost_after = Some(Duration::from_secs(4));
    spec.labels.insert(STANDBY.label.into(), "1s".into());
    if is_automatic {
        spec.labels
            .insert(STANDBY_FAILOVER.label.into(), "1m".into());
    }
    Change::PutService(Arc::new(builders::service(0xdb, spec)))
}

fn user() -> VolumeUser {
    VolumeUser::new(SERVICE, Slot::Replica(1))
}

impl World {
    fn run_calmly(&mut self, ticks: u64) -> Result<(), Vec<InvariantViolation>> {
        for _ in 0..ticks {
            self.tick();
            self.verdict()?;
        }
        Ok(())
    }

    fn cut_database_off(&mut self, ticks: u64) {
        let nodes = self.database_tasks().into_iter().map(|(node, _)| node);
        self.links.cut(Partition {
            part: nodes.map(Host::Machine).collect(),
            way: Direction::Both,
            until: self.now + ticks * TICK,
        });
    }

    /// Returns the tasks of the database whose processes run.
    fn database_tasks(&self) -> Vec<(NodeId, TaskId)> {
        let mut found = Vec::new();
        for machine in self
            .machines
            .values()
            .filter(|machine| machine.runs(self.now))
        {
            let is_database = |id: &TaskId| {
                machine
                    .assigned(*id)
                    .is_some_and(|task| task.service_name == SERVICE)
            };
            found.extend(
                machine
                    .running()
                    .into_iter()
                    .filter(is_database)
                    .map(|id| (machine.node, id)),
            );
        }
        found
    }

    /// Renews the leases of the database by the real rule, on the machines that a leader with a quorum reaches.
    fn renew_leases(&mut self, number: u64, leader: &Leader) {
        let manager = self.managers.get(&number);
        if self.standby.is_none() || !manager.is_some_and(|manager| manager.is_confirmed(self.now))
        {
            return;
        }
        let mut tasks = self.database_tasks();
        tasks.retain(|(node, id)| {
            let task = self.newest.task(*id);
            let asks = task.is_some_and(|task| {
                fence::is_fenced(&self.newest, task) || fence::needs_lease(&self.newest, task)
            });
            asks && self.reaches(number, *node) && fence::grants(&self.newest, *node, *id)
        });

        let tasks = Vec::from_iter(tasks.into_iter().map(|(_, task)| task));
        leader.grant_leases(&tasks, self.now);
        let until = self.now + LEASE.as_secs() * 1000;
        if let Some(oracle) = &mut self.standby {
            oracle
                .leases
                .extend(tasks.into_iter().map(|task| (task, until)));
        }
    }

    /// Returns the reports of leases that the managers have yet to commit.
    fn report_leases(&self, number: u64, state: &State) -> Vec<Change> {
        let has_lease = |id| {
            self.standby
                .iter()
                .any(|oracle| oracle.leases.contains_key(&id))
        };
        let data = TaskData {
            lease: Some(state.witnesses().map(|node| node.id).collect()),
            ..TaskData::default()
        };
        let is_news = |(node, id): &(NodeId, TaskId)| {
            let task = state.task(*id).filter(|_| has_lease(*id));
            self.reaches(number, *node) && task.is_some_and(|task| state.is_news(task, &data))
        };
        let tasks = self.database_tasks().into_iter().filter(is_news);
        tasks
            .map(|(_, id)| VolumeOperation::TaskData(id, data.clone()).into())
            .collect()
    }

    /// Creates the database, keeps the nodes fit for it, and perhaps promotes its copy.
    pub(super) fn use_standby(&mut self, number: u64, leader: &mut Leader) {
        self.renew_leases(number, leader);
        let Some(oracle) = self
            .standby
            .as_ref()
            .filter(|_| !leader.proposed(Kind::Standby))
        else {
            return;
        };
        let is_automatic = oracle.summary.is_automatic;
        let state = self.state(number);
        let (time, wall) = self.time(number);

        // A drain runs its course first: the checks of updates would take its late stops for theirs.
        let is_drained = |node: &Node| {
            let mut tasks = state.tasks_on(node.id);
            node.spec.availability != Availability::Active
                && tasks.all(|task| task.status.state.ended())
        };
        let unfit = state.nodes().filter(|node| {
            node.description.level != KNOWN || node.listen_addr().is_none() || is_drained(node)
        });
        let mut changes = Vec::from_iter(unfit.map(|node| {
            let mut node = Node::clone(node);
            node.description.level = KNOWN;
            node.description.listen_port = Some(2377);
            node.spec.availability = Availability::Active;
            Change::PutNode(Arc::new(node))
        }));
        if state.service_named(SERVICE).is_none() {
            changes.push(database(is_automatic));
        }
        if !is_automatic {
            changes.extend(self.report_leases(number, &state));
        }

        let mut entry = if !changes.is_empty() {
            Entry {
                changes,
                ..Entry::default()
            }
        } else if let Ok(standby) = promotable(&state, VOLUME)
            && !is_automatic
            && fence::unstoppable_writer(&state, standby).is_none()
            && self.rng.in_thousand(30)
        {
            promotion(&state, standby, time)
        } else {
            return;
        };
        entry.time = time;
        entry.wall = wall;
        self.propose(number, leader, entry, Kind::Standby);
    }

    /// Lets the database write. The second half of 43: two of its copies never have writers at once.
    pub(super) fn write_rows(&mut self) {
        let Some(oracle) = &self.standby else {
            return;
        };
        let is_fenced = oracle.summary.is_automatic;
        let mut tasks = self.database_tasks();
        for (node, task) in &tasks {
            // A fenced task that has yet to get its first lease has not started on a real node.
            let is_over = match oracle.leases.get(task) {
                Some(until) => *until <= self.now,
                None => {
                    (is_fenced || self.newest.node(*node).is_none())
                        && self
                            .newest
                            .task(*task)
                            .is_none_or(|task| task.status.state.ended())
                }
            };
            if let Some(machine) = self.machines.get_mut(node).filter(|_| is_over) {
                machine.kill(*task, self.now);
            }
        }
        tasks = self.database_tasks();
        tasks.retain(|(_, task)| {
            oracle
                .leases
                .get(task)
                .map_or(!is_fenced, |until| *until > self.now)
        });
        if tasks.len() > 1 {
            self.note(43, Err(format!("these tasks write at once: {tasks:?}")));
        }
        let Some((oracle, disks)) = self.standby.as_mut().zip(self.disks.as_mut()) else {
            return;
        };
        for (node, id) in tasks {
            let row = TaskId::new(self.now.into());
            disks
                .copies
                .entry((node, VOLUME.to_owned()))
                .or_default()
                .insert(row);
            if self
                .newest
                .task(id)
                .is_some_and(|task| task.desired <= TaskState::Running)
            {
                disks
                    .expected
                    .entry((VOLUME.to_owned(), user()))
                    .or_default()
                    .insert(row);
                oracle.summary.promoted += u64::from(oracle.promoted_to.take() == Some(node));
            }
        }
    }

    /// 43: a promoted copy is one captured instant, which is no older than stated. Returns whether the entry has promoted one.
    pub(super) fn check_promotions(&mut self, before: &State, after: &State) -> bool {
        let is_promoted = |standby: &&Standby| {
            let was_active =
                |old: &Standby| old.id == standby.id && old.phase == StandbyPhase::Active;
            standby.phase == StandbyPhase::Promoting && before.standbys().any(was_active)
        };
        let promoted = after.standbys().find(is_promoted);
        let Some((standby, (oracle, disks))) =
            promoted.zip(self.standby.as_mut().zip(self.disks.as_mut()))
        else {
            return false;
        };

        let stated = standby
            .capture
            .and_then(|capture| oracle.captures.get(&(standby.id, capture.at, capture.wall)));
        let copy = oracle.copies.get(&standby.id).and_then(Option::as_ref);
        let is_sound = stated
            .zip(copy)
            .is_some_and(|(stated, copy)| stated.is_subset(copy));
        disks.expected.insert(
            (VOLUME.to_owned(), user()),
            stated.cloned().unwrap_or_default(),
        );
        oracle.promoted_to = Some(standby.node);
        if !is_sound {
            self.note(
                43,
                Err(format!(
                    "the promoted copy lacks rows of its stated capture: {standby:?}"
                )),
            );
        }
        true
    }

    /// Has the two machines serve a call for a standby copy. A response may be lost after the work is done.
    pub(super) fn serve_standby(&mut self, number: u64, id: u64, step: StandbyStep) -> Response {
        if self.rng.in_thousand(600) {
            return None;
        }
        let state = self.state(number);
        let standby = state.standbys().find(|standby| standby.id == id)?;
        let needs_source = matches!(step, StandbyStep::Refresh(_));
        let is_reached = |node| self.reaches(number, node) || state.node(node).is_none();
        if !self.managers.get(&number)?.is_confirmed(self.now)
            || !is_reached(standby.node)
            || needs_source && !self.reaches(number, standby.source)
        {
            return failure(ErrorKind::Other, "the node cannot be reached");
        }

        let (at, wall) = self.time(number);
        let (oracle, disks) = self.standby.as_mut().zip(self.disks.as_mut())?;
        let output = match step {
            StandbyStep::Refresh(_) => {
                let Some(rows) = disks.copies.get(&(standby.source, VOLUME.to_owned())) else {
                    return failure(ErrorKind::Refused, "the source has no such volume");
                };
                let copy = oracle
                    .copies
                    .entry(id)
                    .or_insert_with(|| Some(rows.clone()));
                if let Some(copy) = copy.as_mut().filter(|_| oracle.bug.is_none()) {
                    copy.clone_from(rows);
                }
                oracle.captures.insert((id, at, wall), rows.clone());
                let capture = StandbyCapture {
                    at,
                    wall,
                    origin: 0,
                    duration: Duration::ZERO,
                };
                StandbyOutput::Refreshed(capture, Duration::ZERO)
            }
            StandbyStep::Install => {
                let copy = oracle.copies.get_mut(&id);
                let was_found = copy.is_some();
                if let Some(rows) = copy.and_then(Option::take) {
                    let key = (standby.node, VOLUME.to_owned());
                    disks.uses.remove(&key);
                    if let Some(former) = disks.copies.insert(key, rows) {
                        disks
                            .copies
                            .insert((standby.node, format!("{VOLUME}.outdated-{id}")), former);
                    }
                }
                StandbyOutput::Installed(was_found)
            }
            StandbyStep::CleanUp => {
                oracle.copies.remove(&id);
                StandbyOutput::CleanedUp
            }
        };
        if self.rng.in_thousand(100) {
            return failure(ErrorKind::Other, "the connection was reset");
        }
        Some(Ok(Output::Standby(output)))
    }
}
