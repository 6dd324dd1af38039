//! Drill queries. Pure.

use std::sync::Arc;

use skep_proto::drill::{Drill, DrillKind};
use skep_proto::ids::{DrillId, NodeId};
use skep_proto::task::Task;
use skep_proto::time::{ClusterTime, WallTime};

use super::State;

/// Number of drills kept per kind; the oldest are removed first.
pub(crate) const DRILLS_KEPT: usize = 16;
/// The exit code after SIGKILL.
const KILLED: i32 = 137;

/// The result of `skep drill capacity`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CapacityDrill {
    pub(crate) at: WallTime,
    pub(crate) by: String,
    /// What the nodes were grouped by; empty for single nodes.
    pub(crate) key: String,
    /// The nodes or groups whose loss the cluster would not survive.
    pub(crate) failed: Vec<String>,
}

impl State {
    pub(crate) fn capacity_drills(&self) -> &[CapacityDrill] {
        &self.capacity_drills
    }

    pub(super) fn add_capacity_drill(&mut self, drill: CapacityDrill) {
        let drills = Arc::make_mut(&mut self.capacity_drills);
        drills.push(drill);
        drills.drain(..drills.len().saturating_sub(DRILLS_KEPT));
    }

    /// Returns a drill by id.
    pub fn drill(&self, id: DrillId) -> Option<&Arc<Drill>> {
        self.drills.get(&id)
    }

    /// Returns all stored drills, ascending by id.
    pub fn drills(&self) -> impl Iterator<Item = &Arc<Drill>> {
        self.drills.values()
    }

    /// Returns the drill that is running at `now`.
    pub(crate) fn drill_at(&self, now: ClusterTime) -> Option<&Arc<Drill>> {
        self.drills.values().find(|drill| drill.runs(now))
    }

    /// Returns the drill that blocks new drills at `now`.
    pub(crate) fn drill_before(&self, now: ClusterTime) -> Option<&Arc<Drill>> {
        self.drills.values().find(|drill| drill.blocks(now))
    }

    /// Whether a drill killed this task, which `ended` then. Such an end says nothing about the service.
    pub(crate) fn killed_by_drill(&self, task: &Task, ended: Option<ClusterTime>) -> bool {
        let (Some(ended), Some(running)) = (ended, self.times(task.id).running) else {
            return false;
        };
        let kills = |drill: &Arc<Drill>| {
            let its_node = drill.kind == DrillKind::Node && task.node == Some(drill.node);
            let during = drill.begun_at <= ended && ended <= drill.begun_at.after(drill.lease);
            (drill.task == Some(task.id) || its_node) && running <= drill.begun_at && during
        };
        let killed = task.status.exit_code == Some(KILLED);
        self.rules().excuses_drill_kills() && killed && self.drills.values().any(kills)
    }

    /// Returns the drill that `node` must carry out at `now`.
    pub(crate) fn drill_of(&self, node: NodeId, now: ClusterTime) -> Option<&Arc<Drill>> {
        self.drill_at(now)
            .filter(|drill| drill.node == node && drill.should_send(now))
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};
    use std::time::Duration;

    use skep_proto::drill::{DrillAck, DrillEnd, MAX_REPORT_BYTES, START_DELAY, UndoReport};
    use skep_proto::node::{
        Availability, Node, NodeDescription, NodeSpec, NodeState, NodeStatus, Role,
    };

    use super::*;
    use crate::state::{Change, Entry, Outcome};

    const NODE: NodeId = NodeId::new(1);

    fn node() -> Node {
        Node {
            id: NODE,
            version: 0,
            created: WallTime::default(),
            spec: NodeSpec {
                name: String::new(),
                labels: [].into(),
                role: Role::Worker,
                availability: Availability::Active,
            },
            description: NodeDescription::default(),
            address: IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)),
            status: NodeStatus {
                state: NodeState::Up,
                since: ClusterTime::ZERO,
                message: String::new(),
                paced: false,
            },
            number: 0,
            manager: None,
        }
    }

    fn drill(id: u128, started: u64) -> Drill {
        Drill {
            id: DrillId::new(id),
            version: 0,
            kind: DrillKind::Node,
            node: NODE,
            task: None,
            fill: None,
            target: "n1".into(),
            by: "anna@n1".into(),
            begun: WallTime::default(),
            begun_at: ClusterTime::from_millis(started),
            fuse: START_DELAY,
            lasts: Duration::from_secs(15),
            lease: Duration::from_secs(60),
            services: Vec::new(),
            obeyed: None,
            end: None,
        }
    }

    fn put(state: &mut State, at: u64, change: Change) -> Outcome {
        let entry = Entry {
            time: ClusterTime::from_millis(at),
            changes: vec![change],
            ..Entry::default()
        };
        state.apply(state.applied().saturating_add(1), &entry)
    }

    fn world() -> State {
        let mut state = State::default();
        assert!(put(&mut state, 0, Change::PutNode(Arc::new(node()))).is_fully_applied());
        state
    }

    fn ended(state: &State, id: u128) -> Drill {
        let mut drill = Drill::clone(state.drill(DrillId::new(id)).unwrap());
        drill.end = Some(DrillEnd {
            at: WallTime::default(),
            verdict: "passed".into(),
            report: String::new(),
        });
        drill
    }

    fn drill_sent(state: &State, at: u64) -> Option<DrillId> {
        let sent = state.drill_of(NODE, ClusterTime::from_millis(at));
        sent.map(|drill| drill.id)
    }

    fn acknowledge(state: &State, id: u128, undone: Option<UndoReport>) -> Drill {
        let mut drill = Drill::clone(state.drill(DrillId::new(id)).unwrap());
        drill.obeyed = Some(DrillAck {
            accepted: WallTime::default(),
            undone,
        });
        drill
    }

    fn undone() -> UndoReport {
        UndoReport {
            failed_after: START_DELAY,
            undone_after: Duration::from_secs(16),
            error: String::new(),
        }
    }

    #[test]
    fn a_late_drill_is_not_sent_to_its_node() {
        let mut state = world();
        assert!(put(&mut state, 0, Change::PutDrill(Arc::new(drill(1, 0)))).is_fully_applied());
        let last = 60_000 - 15_000 - 500;
        assert!(drill_sent(&state, last).is_some());
        assert_eq!(drill_sent(&state, last + 1), None);
        // One that suffers already is not told that it is over.
        let accepted = acknowledge(&state, 1, None);
        assert!(put(&mut state, 5, Change::PutDrill(Arc::new(accepted))).is_fully_applied());
        assert!(drill_sent(&state, last + 1).is_some());
        assert_eq!(drill_sent(&state, 60_000), None);
    }

    #[test]
    fn a_stopped_drill_blocks_others_until_its_node_confirms() {
        let mut state = world();
        assert!(put(&mut state, 10, Change::PutDrill(Arc::new(drill(1, 10)))).is_fully_applied());
        let accepted = acknowledge(&state, 1, None);
        assert!(put(&mut state, 11, Change::PutDrill(Arc::new(accepted))).is_fully_applied());
        let end = ended(&state, 1);
        assert!(put(&mut state, 12, Change::PutDrill(Arc::new(end))).is_fully_applied());
        assert_eq!(drill_sent(&state, 12), None);
        assert!(!put(&mut state, 13, Change::PutDrill(Arc::new(drill(2, 13)))).is_fully_applied());
        let over = acknowledge(&state, 1, Some(undone()));
        assert!(put(&mut state, 14, Change::PutDrill(Arc::new(over))).is_fully_applied());
        assert!(put(&mut state, 15, Change::PutDrill(Arc::new(drill(2, 15)))).is_fully_applied());
    }

    #[test]
    fn a_second_drill_is_refused_until_the_first_has_ended_or_its_lease_is_over() {
        let mut state = world();
        assert!(put(&mut state, 10, Change::PutDrill(Arc::new(drill(1, 10)))).is_fully_applied());
        assert_eq!(drill_sent(&state, 10), Some(DrillId::new(1)));
        let second = put(&mut state, 20, Change::PutDrill(Arc::new(drill(2, 20))));
        assert!(
            second
                .dropped
                .iter()
                .any(|it| it.reason.to_string().contains("anna@n1")),
            "{second:?}"
        );
        let end = ended(&state, 1);
        assert!(put(&mut state, 30, Change::PutDrill(Arc::new(end))).is_fully_applied());
        assert!(put(&mut state, 40, Change::PutDrill(Arc::new(drill(2, 40)))).is_fully_applied());
        // This drill is never ended explicitly.
        let late = 40 + 60_000;
        assert!(
            put(&mut state, late, Change::PutDrill(Arc::new(drill(3, late)))).is_fully_applied()
        );
    }

    #[test]
    fn the_request_and_the_result_are_set_once() {
        let mut state = world();
        assert!(put(&mut state, 10, Change::PutDrill(Arc::new(drill(1, 10)))).is_fully_applied());
        let mut other = Drill::clone(state.drill(DrillId::new(1)).unwrap());
        other.lasts = Duration::from_secs(500);
        assert!(!put(&mut state, 11, Change::PutDrill(Arc::new(other))).is_fully_applied());
        let over = acknowledge(&state, 1, Some(undone()));
        assert!(put(&mut state, 12, Change::PutDrill(Arc::new(over))).is_fully_applied());
        assert_eq!(drill_sent(&state, 12), None);
        let mut back = Drill::clone(state.drill(DrillId::new(1)).unwrap());
        back.obeyed = None;
        assert!(!put(&mut state, 13, Change::PutDrill(Arc::new(back))).is_fully_applied());
        let mut long = ended(&state, 1);
        long.end.as_mut().unwrap().report = "x".repeat(MAX_REPORT_BYTES + 1);
        assert!(!put(&mut state, 14, Change::PutDrill(Arc::new(long))).is_fully_applied());
        let mut end = ended(&state, 1);
        end.end.as_mut().unwrap().report = "x".repeat(MAX_REPORT_BYTES);
        assert!(put(&mut state, 15, Change::PutDrill(Arc::new(end))).is_fully_applied());
        let mut anew = Drill::clone(state.drill(DrillId::new(1)).unwrap());
        anew.end = None;
        assert!(!put(&mut state, 16, Change::PutDrill(Arc::new(anew))).is_fully_applied());
    }

    #[test]
    fn recent_drills_are_retained_and_the_node_must_exist() {
        let mut state = world();
        for number in 0..DRILLS_KEPT as u64 + 5 {
            let started = 1 + number * 100_000;
            let one = drill(u128::from(number) + 1, started);
            assert!(put(&mut state, started, Change::PutDrill(Arc::new(one))).is_fully_applied());
        }
        assert_eq!(state.drills().count(), DRILLS_KEPT);
        assert_eq!(state.drill(DrillId::new(5)), None);
        assert!(state.drill(DrillId::new(6)).is_some());
        // One of another kind pushes out none of these.
        let started = 100_000 * (DRILLS_KEPT as u64 + 6);
        let other = Drill {
            kind: DrillKind::Link,
            ..drill(77, started)
        };
        assert!(put(&mut state, started, Change::PutDrill(Arc::new(other))).is_fully_applied());
        assert_eq!(state.drills().count(), DRILLS_KEPT + 1);
        let stray = Drill {
            node: NodeId::new(9),
            ..drill(99, u64::MAX / 2)
        };
        assert!(
            !put(&mut state, u64::MAX / 2, Change::PutDrill(Arc::new(stray))).is_fully_applied()
        );
        let pieces: Vec<_> = state.objects().collect();
        assert_eq!(State::from_objects(pieces), state);
    }
}
