//! A cluster of three nodes with the real planner, whose entries are committed at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::cluster::{Authority, Cluster, ClusterSpec, JoinSecrets};
use skep_proto::encryption::EncryptionReport;
use skep_proto::ids::{ClusterId, NodeId, ServiceId};
use skep_proto::level;
use skep_proto::node::{Node, NodeState, NodeStatus};
use skep_proto::service::Service;
use skep_proto::spec::{ContainerSpec, ServiceSpec, TaskSpec};
use skep_proto::task::{OUT_OF_MEMORY, Task, TaskState, TaskStatus};
use skep_proto::time::{ClusterTime, WallTime};

use crate::builders;
use crate::decision::{Call, CallId, Output};
use crate::leader::decide::Decider;
use crate::plan::Voters;
use crate::plan::encryption::{self, EncryptionReports};
use crate::plan::probes::ProbeReport;
use crate::plan::{self, Author, Ids, Liveness};
use crate::problems::{Facts, Tracker};
use crate::record::{decode_entry, encode_entry};
use crate::state::{Change, Entry, Problem, State, VolumeOperation};

pub(crate) const START_MS: u64 = 1_800_000_000_000;
const TICK: Duration = Duration::from_millis(500);

pub(crate) struct World {
    pub(crate) state: State,
    pub(crate) facts: Facts,
    pub(crate) decider: Decider,
    pub(crate) calls: BTreeMap<CallId, Call>,
    pub(crate) problems: Arc<[Problem]>,
    /// Every program works, as when the database that it needs is back.
    pub(crate) is_repaired: bool,
    /// Whether the nodes confirm each stage of encryption.
    pub(crate) confirms_encryption: bool,
    pub(crate) images_have_volumes: bool,
    pub(crate) heard: plan::LastHeard,
    pub(crate) liveness: Liveness,
    pub(crate) proxies: Option<plan::routes::ProxyReports>,
    pub(crate) voters: Voters,
    pub(crate) boot_id: Option<String>,
    pub(crate) stalled: BTreeSet<NodeId>,
    pub(crate) shutting_down: BTreeSet<NodeId>,
    /// The size of the largest entry so far.
    pub(crate) largest_entry: usize,
    /// The number of entries so far that have changed a release.
    pub(crate) release_entries: usize,
    tracker: Tracker,
}

/// The image says how the program behaves; see [`next_status`].
pub(crate) fn spec(name: &str, image: &str) -> ServiceSpec {
    ServiceSpec::new(name, TaskSpec::new(ContainerSpec::new(image)))
}

impl World {
    pub(crate) fn new() -> Self {
        let mut world = Self {
            state: State::default(),
            facts: Facts {
                wall: WallTime::from_unix_millis(START_MS),
                ..Facts::default()
            },
            decider: Decider::new(Ids::new(1), ClusterTime::ZERO),
            calls: BTreeMap::new(),
            problems: Arc::default(),
            is_repaired: false,
            confirms_encryption: true,
            images_have_volumes: false,
            heard: plan::LastHeard::default(),
            liveness: Liveness::default(),
            proxies: None,
            voters: Voters::default(),
            boot_id: None,
            stalled: BTreeSet::new(),
            shutting_down: BTreeSet::new(),
            largest_entry: 0,
            release_entries: 0,
            tracker: Tracker::default(),
        };
        world.change(Change::PutCluster(Arc::new(Cluster {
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
            volume_moves: Vec::new(),
        })));
        world.change(VolumeOperation::Enable(None).into());
        for number in 1..=3 {
            let mut node = builders::node(NodeId::new(number));
            node.description.hostname = format!("node-{number}");
            node.description.engine = "1.0.0".to_owned();
            node.description.level = level::KNOWN;
            world.change(Change::PutNode(Arc::new(node)));
        }
        world.run(1);
        world
    }

    pub(crate) fn apply(&mut self, mut entry: Entry) -> crate::state::Outcome {
        (entry.time, entry.wall) = (self.facts.now, self.facts.wall);
        let is_release = |change: &Change| matches!(change, Change::Stack(_));
        self.release_entries += usize::from(entry.changes.iter().any(is_release));
        if entry.changes.iter().any(Change::applies_last) {
            let bytes = encode_entry(&entry);
            self.largest_entry = self.largest_entry.max(bytes.len());
            let mut sorted = entry.clone();
            sorted.changes.sort_by_key(Change::applies_last);
            // A service that is put does not carry its condition.
            for change in &mut sorted.changes {
                if let Change::PutService(service) = change {
                    Arc::make_mut(service).condition = None;
                }
            }
            assert_eq!(decode_entry(&bytes).unwrap(), sorted);
        }
        self.state.apply(self.state.applied() + 1, &entry)
    }

    pub(crate) fn change(&mut self, change: Change) {
        let condition = plan::condition_after(&self.state, &change);
        let mut entry = Entry::new(vec![change]);
        entry.changes.extend(condition);
        let outcome = self.apply(entry);
        assert!(outcome.is_fully_applied(), "{outcome:?}");
    }

    pub(crate) fn service(&self, name: &str) -> Arc<Service> {
        self.state.service_named(name).unwrap().clone()
    }

    pub(crate) fn author(&self) -> Author {
        Author {
            by: "anna".to_owned(),
            why: String::new(),
            at: self.facts.wall,
        }
    }

    pub(crate) fn create(&mut self, spec: ServiceSpec) {
        let mut service = builders::service(ServiceId::new(self.state.applied().into()), spec);
        service.history = vec![plan::first_revision(&service.spec, self.author())];
        (service.created, service.updated) = (self.facts.wall, self.facts.wall);
        self.change(Change::PutService(Arc::new(service)));
    }

    pub(crate) fn update(&mut self, name: &str, edit: impl FnOnce(&mut ServiceSpec)) {
        let old = self.service(name);
        let mut spec = ServiceSpec::clone(&old.spec);
        edit(&mut spec);
        let new = plan::revised(&self.state, &old, spec, self.author());
        self.change(Change::PutService(Arc::new(new)));
    }

    pub(crate) fn set_image(&mut self, name: &str, image: &str) {
        self.update(name, |spec| {
            image.clone_into(&mut spec.task.container.image.name)
        });
    }

    pub(crate) fn edit_node(&mut self, number: u128, edit: impl FnOnce(&mut Node)) {
        let mut node = Node::clone(self.state.node(NodeId::new(number)).unwrap());
        edit(&mut node);
        self.change(Change::PutNode(Arc::new(node)));
    }

    pub(crate) fn describe_kernel(&mut self, number: u128, has_wireguard: bool) {
        self.edit_node(number, |node| {
            node.description.os = "linux".to_owned();
            node.description.network.wireguard = has_wireguard;
        });
    }

    pub(crate) fn set_encryption(&mut self, enabled: bool) {
        let operation = encryption::request(&self.state, enabled);
        self.change(operation.unwrap().unwrap());
    }

    /// Returns the reports with which all nodes confirm the current stage of encryption.
    pub(crate) fn confirmations(&self) -> EncryptionReports {
        let version = self.state.encryption().version;
        let nodes = self.state.nodes();
        nodes
            .map(|node| {
                (
                    node.id,
                    EncryptionReport {
                        version,
                        ..Default::default()
                    },
                )
            })
            .collect()
    }

    pub(crate) fn turn(&mut self, number: u128, state: NodeState) {
        let status = NodeStatus {
            state,
            since: self.facts.now,
            message: String::new(),
            paced: false,
        };
        let node = NodeId::new(number);
        self.change(Change::Turned { node, status });
    }

    /// Returns the report of a node's probes, for editing.
    pub(crate) fn probes(&mut self, number: u128) -> &mut ProbeReport {
        self.facts.probes.entry(NodeId::new(number)).or_default()
    }

    /// Takes a node down twice, and leaves it up.
    pub(crate) fn flap(&mut self, number: u128) {
        for state in [NodeState::Down, NodeState::Up].repeat(2) {
            self.turn(number, state);
            self.run(2);
        }
    }

    /// Loses all that the leader has in memory.
    pub(crate) fn elect(&mut self) {
        self.decider = Decider::new(Ids::new(self.state.applied().into()), self.facts.now);
        self.tracker = Tracker::default();
        self.calls.clear();
    }

    pub(crate) fn names(&self) -> Vec<&str> {
        self.problems
            .iter()
            .map(|problem| &*problem.key.name)
            .collect()
    }

    pub(crate) fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 2 {
            self.tick();
        }
    }

    pub(crate) fn tick(&mut self) {
        self.facts.now = self.facts.now.after(TICK);
        self.facts.wall = WallTime::from_unix_millis(self.facts.wall.unix_millis() + 500);

        let is_silent = |node| self.facts.unresponsive.contains_key(&node);
        let tasks = self
            .state
            .tasks()
            .filter(|task| !task.node.is_some_and(is_silent));
        let reports =
            Vec::from_iter(tasks.filter_map(|task| {
                Some((task.id, next_status(&self.state, task, self.is_repaired)?))
            }));
        for (task, status) in reports {
            self.change(Change::Observed { task, status });
        }
        self.list();
        self.decide();
        self.list();
    }

    /// Also checks that the incremental list equals a full one.
    fn list(&mut self) {
        let problems = self.tracker.list(&self.state, &self.facts);
        let outline = |problems: &[Problem]| {
            Vec::from_iter(
                problems
                    .iter()
                    .map(|problem| (problem.key.clone(), problem.severity)),
            )
        };
        let full = Tracker::default().list(&self.state, &self.facts);
        assert_eq!(outline(&problems), outline(&full));
        if *self.problems != *problems {
            self.problems = problems.into();
        }
    }

    fn decide(&mut self) {
        let (now, wall) = (self.facts.now, self.facts.wall);
        for _ in 0..50 {
            let mut observed = self.decider.observe(self.liveness.clone(), now, wall);
            observed.unresponsive.clone_from(&self.facts.unresponsive);
            observed.probes.clone_from(&self.facts.probes);
            observed.reached.extend(self.facts.unresponsive.keys());
            observed.stalled.clone_from(&self.stalled);
            observed.heard.clone_from(&self.heard);
            observed.proxies = self.proxies.clone().unwrap_or_default();
            observed.voters.clone_from(&self.voters);
            observed.boot_id.clone_from(&self.boot_id);
            observed.shutting_down.clone_from(&self.shutting_down);
            observed.problems = Some(self.problems.clone());
            if self.confirms_encryption {
                observed.encryption = self.confirmations();
            }
            let actions = self.decider.pass(&self.state, &observed);
            self.calls.retain(|id, _| !actions.cancel.contains(id));
            for call in actions.start {
                let output = match call {
                    Call::Pull(_) => Output::Nothing,
                    Call::FindImageVolumes(_) => Output::ImageVolumes(self.images_have_volumes),
                    _ => {
                        self.calls.insert(call.id(), call);
                        continue;
                    }
                };
                self.decider.call_ended(&call.id(), Ok(output), now);
            }
            if !actions.commits_plan && actions.proposals.is_empty() {
                return;
            }

            if actions.commits_plan {
                self.apply(actions.plan.into_entry(now, wall));
            }
            for mut proposal in actions.proposals {
                let outcome = self.apply(proposal.entries.remove(0));
                self.decider
                    .proposal_ended(proposal.source, Some(&outcome), now);
            }
        }
        panic!("the leader keeps proposing");
    }
}

/// Returns what the node of a task reports next.
fn next_status(state: &State, task: &Task, is_repaired: bool) -> Option<TaskStatus> {
    task.node
        .filter(|node| !state.is_down(*node) && !task.status.state.ended())?;
    let times = state.times(task.id);
    if times.lost && !times.drained {
        return None;
    }
    let image = &state
        .template(task.service, task.template)?
        .container
        .image
        .name;
    let (next, error) = match (task.desired, task.status.state, image.as_str()) {
        (desired, ..) if desired > TaskState::Running => (TaskState::Shutdown, ""),
        (_, _, "absent") if !is_repaired => (TaskState::Preparing, ""),
        (TaskState::Ready, ..) => (TaskState::Ready, ""),
        // As the dispatcher tells its node.
        (_, present, _) if present < TaskState::Starting && state.volume_delay(task).is_some() => {
            (TaskState::Ready, "")
        }
        _ if is_repaired => (TaskState::Running, ""),
        (_, present, "slow") => (present.max(TaskState::Starting), ""),
        (_, TaskState::Running, "crashes") => (TaskState::Failed, "exited with code 3"),
        (_, TaskState::Running, "crashes-on-2") if task.node == Some(NodeId::new(2)) => {
            (TaskState::Failed, "exited with code 3")
        }
        (_, TaskState::Running, "leaks") => (TaskState::Failed, OUT_OF_MEMORY),
        (_, TaskState::Running, "exits") => (TaskState::Complete, ""),
        _ => (TaskState::Running, ""),
    };
    let mut status = TaskStatus::of(next, WallTime::default());
    error.clone_into(&mut status.error);
    status.exit_code = next.ended().then_some(if error.is_empty() { 0 } else { 3 });
    if image == "loses-a-child" && next == TaskState::Running {
        status.message = format!("a process was {OUT_OF_MEMORY}");
    }
    if image == "paused" && next == TaskState::Running {
        skep_proto::task::PAUSED.clone_into(&mut status.message);
    }
    (next != task.status.state).then_some(status)
}
