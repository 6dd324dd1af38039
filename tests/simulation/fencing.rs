//! Invariant 18: two tasks of a fenced slot never run at once.
//!
//! The real planner and lease rule face nodes that are cut, drained and removed, slow commits, late responses, and
//! leaders whose clock jumps.

use std::collections::{BTreeMap, BTreeSet};

use skep_harness::world::rng::Rng;
use skep_manager::plan::{SessionState, fence};
use skep_manager::state::Entry;
use skep_manager::testing::plan;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::node::Availability;
use skep_proto::task::{LEASE, Slot, Task, TaskState};
use skep_proto::time::{ClusterTime, WallTime};

use crate::fixture::{Bench, running};

const TICK: u64 = 500;
const NODES: u64 = 4;
const REPLICAS: u32 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    /// A node counts its lease from the response instead of the request.
    CountsFromResponse,
    /// The leader renews whatever a node asks for.
    RenewsRevoked,
    /// A new leader trusts the cluster time of its predecessor.
    TrustsClusterTime,
}

struct World {
    bench: Bench,
    rng: Rng,
    bug: Option<Bug>,
    /// Real time. Cluster time is ahead by the jumps.
    now: u64,
    /// Until when each node cannot reach the leader.
    cut: BTreeMap<NodeId, u64>,
    /// A plan, and when it is committed.
    proposed: Option<(u64, Entry)>,
    /// Grants on their way: when each arrives, and when it was requested.
    responses: Vec<(u64, TaskId, u64)>,
    leases: BTreeMap<TaskId, u64>,
    containers: BTreeMap<TaskId, Slot>,
    started: BTreeSet<TaskId>,
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> Self {
        let mut bench = running(u8::try_from(NODES).unwrap(), 0, |it| it.task.fenced = true);
        bench.scale(REPLICAS);
        Self {
            bench,
            rng: Rng::new(seed),
            bug,
            now: 0,
            cut: BTreeMap::new(),
            proposed: None,
            responses: Vec::new(),
            leases: BTreeMap::new(),
            containers: BTreeMap::new(),
            started: BTreeSet::new(),
        }
    }

    fn disturb(&mut self) {
        let number = u128::from(1 + self.rng.below(NODES));
        let present = self.bench.state.node(NodeId::new(number)).is_some();
        match self.rng.below(200) {
            0..=5 => drop(
                self.cut
                    .insert(NodeId::new(number), self.now + self.rng.below(40_000)),
            ),
            6 => self.bench.revise(|it| it.task.force += 1),
            7 if present => self.bench.set(number, Availability::Surge),
            8..=12 if present => self.bench.set(number, Availability::Active),
            13 if present && number == 1 => self.bench.remove_node(number),
            14..=16 => {
                self.proposed = None;
                self.bench.now += self.rng.below(30_000);
                if self.bug != Some(Bug::TrustsClusterTime) {
                    self.bench.seen.leading_since = ClusterTime::from_millis(self.bench.now);
                }
            }
            _ => {}
        }
    }

    fn is_cut(&self, node: NodeId) -> bool {
        self.cut.get(&node).is_some_and(|until| *until > self.now)
    }

    fn lead(&mut self, slow: bool) {
        for number in 1..=u128::from(NODES) {
            let silent = self.is_cut(NodeId::new(number));
            self.bench.session(
                number,
                if silent {
                    SessionState::Silent
                } else {
                    SessionState::Open
                },
            );
        }
        let bench = &mut self.bench;
        if let Some((_, entry)) = self.proposed.take_if(|(at, _)| *at <= self.now) {
            bench.state.apply(bench.state.applied() + 1, &entry);
        }
        if self.proposed.is_none() {
            let (time, wall) = (ClusterTime::from_millis(bench.now), WallTime::default());
            let entry =
                plan(&bench.state, &bench.seen, time, wall, &mut bench.ids).into_entry(time, wall);
            let delay = if slow && self.rng.in_thousand(50) {
                self.rng.below(10_000)
            } else {
                0
            };
            self.proposed = Some((self.now + delay, entry));
        }
    }

    /// What a node that reaches the leader does for a task.
    fn work(&mut self, task: &Task, node: NodeId, slow: bool) {
        let runs = self.containers.contains_key(&task.id);
        if fence::grants(&self.bench.state, node, task.id)
            || runs && self.bug == Some(Bug::RenewsRevoked)
        {
            let delay = if slow { self.rng.below(10_000) } else { 0 };
            self.responses.push((self.now + delay, task.id, self.now));
        }
        let leased = self
            .leases
            .get(&task.id)
            .is_some_and(|until| *until > self.now);
        let state = match task.desired {
            // A removed node learns nothing more.
            _ if self.bench.state.node(node).is_none() => return,
            TaskState::Running if leased && self.started.insert(task.id) => {
                self.containers.insert(task.id, task.slot);
                TaskState::Running
            }
            TaskState::Running if !runs && self.started.contains(&task.id) => TaskState::Failed,
            TaskState::Ready | TaskState::Running => TaskState::Ready,
            // Programs take their time to stop.
            _ if runs && self.rng.in_thousand(900) => return,
            _ => {
                self.containers.remove(&task.id);
                TaskState::Shutdown
            }
        };
        if state > task.status.state {
            self.bench.see(task, state);
        }
    }

    /// Returns whether the invariant still holds.
    fn tick(&mut self, faults: bool) -> bool {
        (self.now, self.bench.now) = (self.now + TICK, self.bench.now + TICK);
        if faults {
            self.disturb();
        }
        self.lead(faults);
        let (now, lease) = (self.now, u64::try_from(LEASE.as_millis()).unwrap());
        for (_, task, sent) in self.responses.extract_if(.., |(at, ..)| *at <= now) {
            let from = if self.bug == Some(Bug::CountsFromResponse) {
                now
            } else {
                sent
            };
            let until = self.leases.entry(task).or_default();
            *until = (from + lease).max(*until);
        }
        self.containers.retain(|task, _| self.leases[task] > now);
        for task in self.bench.tasks(|it| !it.status.state.ended()) {
            if let Some(node) = task.node.filter(|node| !self.is_cut(*node)) {
                self.work(&task, node, faults);
            }
        }
        self.containers.values().collect::<BTreeSet<_>>().len() == self.containers.len()
    }
}

#[test]
fn two_tasks_of_a_fenced_slot_never_run_at_once_and_the_service_recovers() {
    check_fencing(10);
}

#[test]
#[ignore = "slow tier"]
fn fencing_holds_for_forty_seeds() {
    check_fencing(40);
}

fn check_fencing(seeds: u16) {
    let mut replaced = 0;
    for seed in 0..u64::from(seeds) {
        let mut world = World::new(seed, None);
        assert!((0..500).all(|_| world.tick(true)), "seed {seed}");
        (2..=u128::from(NODES)).for_each(|number| world.bench.set(number, Availability::Active));
        assert!((0..900).all(|_| world.tick(false)), "seed {seed}");
        assert_eq!(world.containers.len(), REPLICAS as usize, "seed {seed}");
        replaced += world.started.len();
    }
    assert!(
        replaced > 5 * usize::from(seeds),
        "only {replaced} tasks ran"
    );
}

#[test]
fn each_planted_bug_breaks_the_invariant() {
    for bug in [
        Bug::CountsFromResponse,
        Bug::RenewsRevoked,
        Bug::TrustsClusterTime,
    ] {
        let breaks = |seed| {
            let mut world = World::new(seed, Some(bug));
            !(0..500).all(|_| world.tick(true))
        };
        assert!((0..40).any(breaks), "{bug:?} is not caught");
    }
}

#[test]
fn the_replacement_is_held_until_the_last_lease_has_expired() {
    let mut bench = running(2, 1, |it| it.task.fenced = true);
    let old = bench.only();
    bench.session(1, SessionState::Silent);
    let end = bench.at(1_000).wake_at.unwrap();
    assert_eq!(end, ClusterTime::from_millis(1_000).after(fence::WAIT));
    bench.at(end.millis() - 1);
    assert_eq!(bench.only().desired, TaskState::Ready);
    assert!(!fence::grants(
        &bench.state,
        NodeId::new(2),
        bench.only().id
    ));
    bench.at(end.millis());
    assert_eq!(
        (bench.task(&old).status.state, bench.only().desired),
        (TaskState::Orphaned, TaskState::Running)
    );
    assert!(fence::grants(&bench.state, NodeId::new(2), bench.only().id));
    assert!(!fence::grants(
        &bench.state,
        NodeId::new(1),
        bench.only().id
    ));
}

#[test]
fn a_service_that_is_created_again_waits_for_the_lease_of_the_removed_one() {
    let mut bench = running(2, 1, |it| it.task.fenced = true);
    let (old, spec) = (bench.only(), bench.service().spec.as_ref().clone());
    bench.session(1, SessionState::Silent);
    bench.remove(old.service);
    let again = skep_harness::builders::service(777, spec);
    let id = again.id;
    bench.put(skep_manager::state::Change::PutService(again.into()));
    bench.at(1_000);
    let new = bench.state.tasks_of(id).next().unwrap().id;
    assert!(!fence::grants(&bench.state, NodeId::new(2), new));
    bench.at(ClusterTime::from_millis(1_000).after(fence::WAIT).millis());
    assert!(fence::grants(&bench.state, NodeId::new(2), new));
}
