//! Tests of what a leader decides from the results of its calls and the passing of time.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::cluster::{Authority, Cluster, ClusterSpec, JoinSecrets};
use skep_proto::file::Content;
use skep_proto::ids::{ClusterId, NodeId, ServiceId};
use skep_proto::level;
use skep_proto::node::{NodeState, NodeStatus};
use skep_proto::route::Issuer;
use skep_proto::spec::{ContainerSpec, Mode, ServiceSpec, TaskSpec};
use skep_proto::task::{TaskState, TaskStatus};
use skep_proto::volume_move::{MovePhase, VolumeMove};

use super::*;
use crate::builders;
use crate::decision::MoveStep;
use crate::plan::{Unresponsive, UnresponsiveNodes};
use crate::state::{Change, Entry, Issued, VolumeOperation};

const START: u64 = 1_800_000_000_000;
const HOUR: u64 = 3_600_000;

/// A leader whose entries are committed at once, and whose calls end when a test says so.
struct Leader {
    state: State,
    decider: Decider,
    now: ClusterTime,
    wall: u64,
    running: BTreeMap<CallId, Call>,
    /// Entries are lost, as on a full disk.
    loses_entries: bool,
    unresponsive: UnresponsiveNodes,
    reached: BTreeSet<NodeId>,
    stalled: BTreeSet<NodeId>,
}

impl Leader {
    fn new(volume_moves: Vec<VolumeMove>) -> Self {
        let cluster = Cluster {
            id: ClusterId::new(1),
            version: 0,
            created: WallTime::default(),
            spec: ClusterSpec::default(),
            authority: Authority {
                certificate: Vec::new(),
                key: Vec::new(),
            },
            tokens: JoinSecrets {
                worker: [1; 16],
                manager: [2; 16],
            },
            feature_level: level::KNOWN,
            incarnation: 1,
            unlock: None,
            rotation: None,
            volume_moves,
        };
        let mut changes = vec![Change::PutCluster(Arc::new(cluster))];
        for id in [1, 2] {
            let mut node = builders::node(NodeId::new(id));
            node.description.level = level::KNOWN;
            changes.push(Change::PutNode(Arc::new(node)));
        }

        let mut leader = Self {
            state: State::default(),
            decider: Decider::new(Ids::new(1), ClusterTime::ZERO),
            now: ClusterTime::ZERO,
            wall: START,
            running: BTreeMap::new(),
            loses_entries: false,
            unresponsive: UnresponsiveNodes::new(),
            reached: BTreeSet::new(),
            stalled: BTreeSet::new(),
        };
        let entry = Entry {
            changes,
            ..Entry::default()
        };
        let outcome = leader.apply(entry.with(vec![VolumeOperation::Enable(None).into()]));
        assert!(outcome.is_fully_applied(), "{outcome:?}");
        leader
    }

    fn create(&mut self, mode: Mode, labels: &[(&str, &str)]) {
        let mut spec = ServiceSpec::new("web", TaskSpec::new(ContainerSpec::new("web")));
        spec.mode = mode;
        spec.labels = labels
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        let change = Change::PutService(Arc::new(builders::service(ServiceId::new(1), spec)));
        assert!(self.apply(Entry::new(vec![change])).is_fully_applied());
    }

    fn apply(&mut self, mut entry: Entry) -> Outcome {
        entry.time = self.now;
        self.state.apply(self.state.applied() + 1, &entry)
    }

    /// Decides until nothing is proposed, and returns when the next pass is due.
    fn settle(&mut self) -> Option<ClusterTime> {
        for _ in 0..50 {
            let wall = WallTime::from_unix_millis(self.wall);
            let mut observed = self.decider.observe(Liveness::default(), self.now, wall);
            observed.unresponsive.clone_from(&self.unresponsive);
            observed.reached.clone_from(&self.reached);
            observed.stalled.clone_from(&self.stalled);
            let actions = self.decider.pass(&self.state, &observed);
            self.running.retain(|id, _| !actions.cancel.contains(id));
            self.running
                .extend(actions.start.into_iter().map(|call| (call.id(), call)));
            if !actions.commits_plan && actions.proposals.is_empty() {
                return actions.wake_at;
            }

            if actions.commits_plan {
                self.apply(actions.plan.into_entry(self.now, wall));
            }
            for Proposal {
                source,
                mut entries,
            } in actions.proposals
            {
                let outcome = (!self.loses_entries).then(|| self.apply(entries.remove(0)));
                self.decider
                    .proposal_ended(source, outcome.as_ref(), self.now);
            }
        }
        panic!("the leader keeps proposing");
    }

    /// Lets time pass, with a pass only where the leader has asked for one.
    fn wait(&mut self, millis: u64) {
        let end = self.now.after(Duration::from_millis(millis));
        while self.now < end {
            let soonest = self.now.after(Duration::from_millis(1));
            let next = self.settle().unwrap_or(end).clamp(soonest, end);
            self.wall += next.millis() - self.now.millis();
            self.now = next;
        }
        self.settle();
    }

    fn end(&mut self, id: &CallId, result: Result<Output, CallError>) {
        assert!(
            self.running.remove(id).is_some(),
            "{id:?} is not among {:?}",
            self.running
        );
        self.decider.call_ended(id, result, self.now);
        self.settle();
    }

    fn phase(&self) -> MovePhase {
        self.state.cluster().unwrap().volume_moves[0].phase
    }
}

fn moving(phase: MovePhase) -> Leader {
    let mut leader = Leader::new(vec![VolumeMove {
        id: 7,
        volumes: vec!["data".to_owned()],
        shared: Vec::new(),
        from: NodeId::new(1),
        to: NodeId::new(2),
        phase,
        started: ClusterTime::ZERO,
        since: ClusterTime::ZERO,
        error: String::new(),
    }]);
    leader.settle();
    leader
}

fn failure(kind: ErrorKind) -> Result<Output, CallError> {
    Err(CallError::new(kind, "no"))
}

#[test]
fn an_idle_leader_asks_for_no_further_pass() {
    let mut leader = Leader::new(Vec::new());
    leader.create(
        Mode::Replicated { replicas: 0 },
        &[("skep.route", "http://a.test,port=80")],
    );
    leader.settle();
    leader.now = ClusterTime::from_millis(2000);
    assert_eq!(leader.settle(), None);
    assert!(
        leader
            .running
            .contains_key(&CallId::SyncProxy(NodeId::new(2)))
    );
}

#[test]
fn a_move_is_aborted_only_when_it_cannot_succeed() {
    use ErrorKind::{NotFound, Other, Refused, TimedOut};
    use MovePhase::{Aborting, Copying, Failed, Stopping, Switching};

    for (phase, step, kind, failures, expected) in [
        (Copying, MoveStep::Copy, Other, 5, Copying),
        (Copying, MoveStep::Copy, Other, 6, Failed),
        (Copying, MoveStep::Copy, Refused, 1, Failed),
        (Stopping, MoveStep::Finish, TimedOut, 1, Aborting),
        // The target's copy is the authoritative one.
        (Switching, MoveStep::Install, TimedOut, 20, Switching),
        (Switching, MoveStep::Install, NotFound, 1, Aborting),
    ] {
        let mut leader = moving(phase);
        for _ in 0..failures {
            leader.wait(2000);
            leader.end(&CallId::Move(7, step), failure(kind));
        }
        assert_eq!(
            leader.phase(),
            expected,
            "{step:?} after {failures} times {kind:?}"
        );
    }
}

#[test]
fn a_transfer_is_not_repeated_because_its_entry_was_lost() {
    let mut leader = moving(MovePhase::Copying);
    leader.loses_entries = true;
    leader.end(&CallId::Move(7, MoveStep::Copy), Ok(Output::PhaseDone));
    leader.wait(5000);
    assert_eq!(
        (leader.phase(), leader.running.len()),
        (MovePhase::Copying, 0)
    );

    leader.loses_entries = false;
    leader.wait(200);
    assert_eq!(leader.phase(), MovePhase::Stopping);
    assert!(
        leader
            .running
            .contains_key(&CallId::Move(7, MoveStep::Finish))
    );
}

#[test]
fn the_ca_brings_forward_the_renewal_of_the_certificate_that_it_means() {
    let mut leader = Leader::new(Vec::new());
    let route = ("skep.route", "https://a.test,port=80,tls=acme");
    leader.create(Mode::Replicated { replicas: 0 }, &[route]);
    leader.settle();
    assert!(
        !leader.running.contains_key(&CallId::CheckRenewals),
        "ACME is off"
    );

    let acme = [("acme".to_owned(), "on".to_owned())].into();
    let settings = crate::routes::Settings::default().with(&acme).unwrap();
    let settings = leader.state.put_route_settings(settings);
    leader.apply(Entry::new(vec![settings]));
    let [now, expiry] = [START, START + 100 * HOUR].map(WallTime::from_unix_millis);
    let served = crate::routes::served(&leader.state);
    let order = &crate::routes::certificates::wanted(&leader.state, &served)["a.test"];
    let issued = order.succeed(
        &leader.state,
        Issued::new(Content::new(vec![1]), now, expiry),
        now,
    );
    leader.apply(Entry::new(vec![issued]));

    for (not_after, is_due) in [(now, false), (expiry, true)] {
        leader.wait(2000);
        let hosts = vec![("a.test".to_owned(), not_after)];
        leader.end(&CallId::CheckRenewals, Ok(Output::Renewals(hosts)));
        assert_eq!(order.is_due(&leader.state, now), is_due);
    }
}

#[test]
fn the_limits_of_a_ca_count_only_its_own_orders() {
    let mut leader = Leader::new(Vec::new());
    leader.create(
        Mode::Replicated { replicas: 0 },
        &[("skep.route", "https://a.test,port=80,tls=acme")],
    );
    let mut orders_at = |directory: &str| {
        let changes = [("acme", "on"), ("acme-directory", directory)]
            .map(|(name, text)| (name.into(), text.into()));
        let settings = crate::routes::Settings::default()
            .with(&changes.into())
            .unwrap();
        let put = leader.state.put_route_settings(settings);
        leader.apply(Entry::new(vec![put]));

        let order = crate::routes::certificates::wanted(
            &leader.state,
            &crate::routes::served(&leader.state),
        )["a.test"]
            .clone();
        let mut count = 0;
        while let Ok(force) = order.force(&leader.state, leader.now) {
            leader.apply(Entry::new(vec![force]));
            leader.now = leader.now.after(std::time::Duration::from_secs(1));
            let start = order.start(
                &leader.state,
                (leader.now, WallTime::from_unix_millis(START)),
            );
            leader.apply(Entry::new(vec![start.unwrap()]));
            count += 1;
        }
        count
    };
    let directories = [
        "https://staging.test",
        "https://ca.test",
        "https://staging.test",
    ];
    assert_eq!(directories.map(&mut orders_at), [5, 5, 0]);
}

#[test]
fn a_certificate_is_requested_after_its_attempt_is_committed_and_renewed_in_time() {
    let call = Call::Certificate("a.test".to_owned(), Issuer::Internal);
    let mut leader = Leader::new(Vec::new());
    leader.create(
        Mode::Replicated { replicas: 0 },
        &[("skep.route", "https://a.test,port=80,tls=internal")],
    );
    let settings = leader.state.put_route_settings(Default::default());
    leader.apply(Entry::new(vec![settings]));

    leader.loses_entries = true;
    leader.wait(1000);
    assert!(!leader.running.contains_key(&call.id()));
    leader.loses_entries = false;
    leader.wait(200);
    assert_eq!(leader.running.get(&call.id()), Some(&call));

    let [from, until] = [START, START + 3 * HOUR].map(WallTime::from_unix_millis);
    let issued = Issued::new(Content::new(vec![1]), from, until);
    leader.end(&call.id(), Ok(Output::Certificate(Ok(issued))));
    leader.wait(2 * HOUR - 5000);
    assert!(!leader.running.contains_key(&call.id()));

    // The pass for the next scan comes first.
    leader.now = leader.now.after(SCAN_INTERVAL);
    leader.wall += 1000;
    let due = leader.settle().unwrap();
    assert_eq!(
        leader.wall + due.millis() - leader.now.millis(),
        START + 2 * HOUR
    );
    leader.wait(5000);
    assert!(leader.running.contains_key(&call.id()));
}

#[test]
fn scheduled_jobs_start_and_time_out_without_polling() {
    let mut leader = Leader::new(Vec::new());
    let mode = Mode::ReplicatedJob {
        total: 1,
        max_concurrent: 1,
    };
    leader.create(
        mode,
        &[("skep.schedule", "0 * * * *"), ("skep.max-run-time", "10m")],
    );
    leader.wait(HOUR + 30 * 60_000);

    let runs = &leader.state.job(ServiceId::new(1)).unwrap().runs;
    let times = runs
        .iter()
        .map(|run| (run.started.0.millis(), run.ended.map(|(at, _)| at.millis())));
    assert_eq!(Vec::from_iter(times), [(HOUR, Some(HOUR + 600_000))]);
}

/// Returns the nodes of the tasks that are desired to run, ascending; 0 for none.
fn places(leader: &Leader) -> Vec<u128> {
    let wanted = leader
        .state
        .tasks()
        .filter(|task| task.desired <= TaskState::Running);
    let mut nodes = Vec::from_iter(wanted.map(|task| task.node.map_or(0, NodeId::bits)));
    nodes.sort_unstable();
    nodes
}

#[test]
fn an_unresponsive_node_gets_no_new_task_until_it_responds() {
    let mut leader = Leader::new(Vec::new());
    leader.unresponsive = [
        (NodeId::new(1), Unresponsive::Stopped),
        (NodeId::new(2), Unresponsive::Overdue),
    ]
    .into();
    leader.create(Mode::Replicated { replicas: 2 }, &[]);
    leader.settle();
    assert_eq!(places(&leader), [0, 0]);

    leader.unresponsive.remove(&NodeId::new(2));
    leader.settle();
    assert_eq!(places(&leader), [2, 2]);
}

#[test]
fn a_task_that_its_node_cannot_have_accepted_goes_to_another() {
    for (why, expected) in [
        (Unresponsive::Stopped, [2, 2]),
        (Unresponsive::Refusing, [2, 2]),
        (Unresponsive::Overdue, [1, 2]),
    ] {
        let mut leader = Leader::new(Vec::new());
        leader.create(Mode::Replicated { replicas: 2 }, &[]);
        leader.settle();
        leader.unresponsive.insert(NodeId::new(1), why);
        leader.settle();
        assert_eq!(places(&leader), expected, "{why:?}");
    }
}

/// Lets the nodes that respond bring their tasks to the desired state, until nothing changes.
fn obey(leader: &mut Leader) {
    for _ in 0..10 {
        leader.wait(2000);
        let responds = |node| !leader.unresponsive.contains_key(&node);
        let tasks = leader.state.tasks();
        let reports = tasks.filter(|task| task.node.is_some_and(responds));
        let reports = reports.filter_map(|task| {
            let state = task.desired.min(TaskState::Shutdown);
            (task.status.state < state).then(|| Change::Observed {
                task: task.id,
                status: TaskStatus::of(state, WallTime::default()),
            })
        });
        leader.apply(Entry::new(reports.collect()));
    }
}

/// The disk of the first node fills up once it has stopped its old task and prepared the new one.
fn update_on_a_full_disk(mode: Mode) -> Leader {
    let mut leader = Leader::new(Vec::new());
    let full = NodeId::new(1);
    let container = ContainerSpec::new(skep_proto::image::BUILT_IN);
    let mut spec = ServiceSpec::new("web", TaskSpec::new(container));
    (spec.mode, spec.update.parallelism) = (mode, 0);
    let service = builders::service(ServiceId::new(1), spec.clone());
    leader.apply(Entry::new(vec![Change::PutService(Arc::new(service))]));
    obey(&mut leader);

    spec.task.force += 1;
    let old = leader.state.service(ServiceId::new(1)).unwrap();
    let new = crate::plan::revised(&leader.state, old, spec, crate::plan::Author::default());
    leader.apply(Entry::new(vec![Change::PutService(Arc::new(new))]));
    leader.settle();

    let tasks = leader.state.tasks().filter(|task| task.node == Some(full));
    let reports = Vec::from_iter(tasks.map(|task| Change::Observed {
        task: task.id,
        status: TaskStatus::of(task.desired, WallTime::default()),
    }));
    assert_eq!(reports.len(), 2);
    leader.apply(Entry::new(reports));
    leader.unresponsive.insert(full, Unresponsive::Refusing);
    obey(&mut leader);
    leader
}

#[test]
fn an_update_moves_a_prepared_task_off_a_full_disk() {
    let leader = update_on_a_full_disk(Mode::Replicated { replicas: 2 });
    assert_eq!(places(&leader), [2, 2]);
    let service = leader.state.service(ServiceId::new(1)).unwrap();
    let update = service.update.as_ref().unwrap();
    let tasks = Vec::from_iter(leader.state.tasks());
    let is_done = update.failed.is_empty() && update.replacing.is_empty();
    assert!(is_done, "{update:?} {tasks:?}");
    let running = tasks
        .iter()
        .filter(|task| task.status.state == TaskState::Running);
    let templates = Vec::from_iter(running.map(|task| task.template));
    assert_eq!(templates, [update.to; 2]);
}

#[test]
fn an_update_fails_for_a_task_that_has_to_stay_on_a_full_disk() {
    let leader = update_on_a_full_disk(Mode::Global);
    let service = leader.state.service(ServiceId::new(1)).unwrap();
    let update = service.update.as_ref().unwrap();
    assert!(service.updating().is_none(), "{update:?}");
    assert!(update.message.contains("free disk space"), "{update:?}");
}

/// The only task runs on the first node, which is down while a peer reaches its containers.
fn with_silent_daemon() -> Leader {
    let (mut leader, node) = (Leader::new(Vec::new()), NodeId::new(1));
    leader.create(Mode::Replicated { replicas: 1 }, &[]);
    leader.wait(10_000);
    let running = Change::Observed {
        task: leader.state.tasks().next().unwrap().id,
        status: TaskStatus::of(TaskState::Running, WallTime::default()),
    };
    leader.apply(Entry::new(vec![running]));

    leader.unresponsive.insert(node, Unresponsive::Overdue);
    leader.reached.insert(node);
    leader.wait(1000);
    let status = NodeStatus {
        state: NodeState::Down,
        since: leader.now,
        message: String::new(),
        paced: false,
    };
    leader.apply(Entry::new(vec![Change::Turned { node, status }]));
    leader
}

#[test]
fn a_task_that_peers_reach_is_replaced_only_after_the_grace_of_a_restart() {
    let mut leader = with_silent_daemon();
    leader.wait(30_000);
    assert_eq!(leader.state.reloaded(), leader.state);

    // A new leader knows nothing at first.
    leader.decider = Decider::new(Ids::new(2), leader.now);
    let (unresponsive, reached) = (
        std::mem::take(&mut leader.unresponsive),
        std::mem::take(&mut leader.reached),
    );
    leader.wait(2000);
    (leader.unresponsive, leader.reached) = (unresponsive, reached);

    leader.wait(26_000);
    assert_eq!(places(&leader), [1]);
    leader.wait(1000);
    assert_eq!(places(&leader), [2]);
}

#[test]
fn a_node_that_no_peer_probes_serves_until_the_grace_ends() {
    let mut leader = with_silent_daemon();
    leader.reached.clear();
    leader.wait(50_000);
    assert_eq!(places(&leader), [1]);

    leader.wait(11_000);
    assert_eq!(places(&leader), [2]);
    assert_eq!(leader.state.serving_nodes().count(), 0);
}

#[test]
fn a_task_is_replaced_if_one_peer_cannot_reach_it() {
    let mut leader = with_silent_daemon();
    let mut peer = (**leader.state.node(NodeId::new(2)).unwrap()).clone();
    peer.description.network.unreachable = vec![NodeId::new(1)];
    leader.apply(Entry::new(vec![Change::PutNode(Arc::new(peer))]));
    leader.settle();
    assert_eq!(places(&leader), [2]);

    // The peers that reach it go on using it until the replacement runs.
    leader.wait(5000);
    assert_eq!(leader.state.serving_nodes().count(), 1);
    leader.reached.clear();
    leader.settle();
    assert_eq!(leader.state.serving_nodes().count(), 0);
}

#[test]
fn the_tasks_of_a_stalled_node_lose_their_grace_but_not_their_traffic() {
    let mut leader = with_silent_daemon();
    leader.wait(5000);
    assert_eq!(places(&leader), [1]);

    leader.stalled.insert(NodeId::new(1));
    leader.settle();
    assert_eq!(places(&leader), [2]);
    assert_eq!(leader.state.serving_nodes().count(), 1);
}
