//! A small state with the leader's in-memory data and clock, for testing one planner behaviour at a time.

use std::sync::Arc;

use skep_harness::builders;
use skep_harness::check::same_input_gives_the_same_plan;
use skep_manager::plan::{Ids, Liveness, Plan, SessionState, new_network};
use skep_manager::state::{Change, Entry, State, VolumeOperation};
use skep_manager::testing::plan;
use skep_proto::cluster::Cluster;
use skep_proto::ids::{NetworkId, NodeId, ServiceId};
use skep_proto::network::NetworkSpec;
use skep_proto::node::{Availability, Node};
use skep_proto::option::VolumeLoss;
use skep_proto::service::Service;
use skep_proto::spec::{FailureAction, Mode, PublishMode, ServiceSpec, TaskSpec};
use skep_proto::task::{Task, TaskState, TaskStatus};
use skep_proto::time::{ClusterTime, WallTime};

pub(crate) const WEB: ServiceId = ServiceId::new(100);
pub(crate) const OTHER: ServiceId = ServiceId::new(101);
pub(crate) const NET: NetworkId = NetworkId::new(200);

/// A state with its leader's memory and clock.
#[derive(Clone)]
pub(crate) struct Bench {
    pub(crate) state: State,
    pub(crate) seen: Liveness,
    pub(crate) ids: Ids,
    pub(crate) now: u64,
}

impl Bench {
    /// A cluster with these nodes up, in which a task that has lost its volume starts with an empty one.
    pub(crate) fn new(nodes: Vec<Node>) -> Self {
        let records = VolumeOperation::Enable(Some(VolumeLoss::Empty));
        Self::starting_with(vec![records.into()], nodes)
    }

    /// The same, as an old release has left it: without records of volumes.
    pub(crate) fn without_records(nodes: Vec<Node>) -> Self {
        Self::starting_with(Vec::new(), nodes)
    }

    fn starting_with(operations: Vec<Change>, nodes: Vec<Node>) -> Self {
        let mut bench = Self {
            state: State::default(),
            seen: Liveness::default(),
            ids: Ids::new(1),
            now: 0,
        };
        let first = Entry {
            changes: vec![Change::PutCluster(Arc::new(builders::cluster()))],
            ..Entry::default()
        };
        let outcome = bench.state.apply(1, &first.with(operations));
        assert!(outcome.is_fully_applied());
        for node in nodes {
            bench.seen.nodes.entry(node.id).or_default().session = SessionState::Open;
            bench.put(Change::PutNode(Arc::new(node)));
        }
        bench
    }

    #[track_caller]
    pub(crate) fn put(&mut self, change: Change) {
        assert_eq!(self.attempt(change), None);
    }

    /// The change does not fit, for a reason with these words.
    #[track_caller]
    pub(crate) fn refuses(&mut self, change: Change, words: &str) {
        let why = self.attempt(change).expect("it is refused");
        assert!(why.contains(words), "{why}");
    }

    fn attempt(&mut self, change: Change) -> Option<String> {
        let entry = Entry {
            time: ClusterTime::from_millis(self.now),
            changes: vec![change],
            ..Entry::default()
        };
        let outcome = self.state.apply(self.state.applied() + 1, &entry);
        outcome.dropped.first().map(|it| it.reason.to_string())
    }

    /// The next plan; nothing becomes of it.
    pub(crate) fn pass(&self) -> Plan {
        let (time, wall) = (ClusterTime::from_millis(self.now), WallTime::default());
        plan(&self.state, &self.seen, time, wall, &mut self.ids.clone())
    }

    /// Settles at a time, in milliseconds.
    pub(crate) fn at(&mut self, now: u64) -> Plan {
        self.now = now;
        self.settle()
    }

    /// The task as it is now.
    pub(crate) fn task(&self, task: &Task) -> Arc<Task> {
        self.state.task(task.id).unwrap().clone()
    }

    /// The only task that is to run.
    #[track_caller]
    pub(crate) fn only(&self) -> Arc<Task> {
        let [only] = self.wanted().try_into().unwrap();
        only
    }

    /// A second service.
    pub(crate) fn other(&mut self, replicas: u32, how: impl FnOnce(&mut ServiceSpec)) {
        self.put(other(replicas, how));
        self.settle();
    }

    /// Changes the cluster's own object.
    pub(crate) fn edit_cluster(&mut self, how: impl FnOnce(&mut Cluster)) {
        self.put(Change::PutCluster(edited(
            self.state.cluster().unwrap(),
            how,
        )));
    }

    /// A node.
    pub(crate) fn node(&self, number: u128) -> Arc<Node> {
        self.state.node(NodeId::new(number)).unwrap().clone()
    }

    /// Takes a node out of the cluster.
    pub(crate) fn remove_node(&mut self, number: u128) {
        let (node, version) = (NodeId::new(number), self.node(number).version);
        self.put(Change::DeleteNode { node, version });
    }

    /// What removes the network.
    pub(crate) fn no_network(&self) -> Change {
        let (network, version) = (NET, self.state.network(NET).unwrap().version);
        Change::DeleteNetwork { network, version }
    }

    /// A task is seen there, and says why it does not run.
    pub(crate) fn complains(
        &mut self,
        task: &Task,
        state: TaskState,
        error: &str,
        exit_code: Option<i32>,
    ) {
        let status = TaskStatus {
            error: error.into(),
            exit_code,
            ..TaskStatus::of(state, WallTime::default())
        };
        self.put(Change::Observed {
            task: task.id,
            status,
        });
    }

    /// Plans until there is nothing to do, and remembers having looked, as a leader does; gives the last plan.
    pub(crate) fn settle(&mut self) -> Plan {
        let time = ClusterTime::from_millis(self.now);
        for _ in 0..20 {
            let ids = self.ids.clone();
            let wall = WallTime::from_unix_millis(self.now);
            let made = plan(&self.state, &self.seen, time, wall, &mut self.ids);
            let (state, seen) = (&self.state, &self.seen);
            same_input_gives_the_same_plan(&made, state, seen, (time, wall), &ids).unwrap();
            if made.changes.is_empty() {
                self.seen.looked = made.looked.unwrap_or(self.seen.looked);
                return made;
            }
            let entry = made.into_entry(time, wall);
            assert!(
                self.state
                    .apply(self.state.applied() + 1, &entry)
                    .is_fully_applied()
            );
        }
        panic!("it does not settle");
    }

    pub(crate) fn create(&mut self, replicas: u32, task: TaskSpec) {
        let spec = builders::service_spec("web", replicas, task);
        self.put(Change::PutService(Arc::new(builders::service(
            WEB.bits(),
            spec,
        ))));
    }

    /// A service of this mode.
    pub(crate) fn create_as(&mut self, mode: Mode, task: TaskSpec) {
        let spec = ServiceSpec {
            mode,
            ..builders::service_spec("web", 0, task)
        };
        self.put(Change::PutService(Arc::new(builders::service(
            WEB.bits(),
            spec,
        ))));
    }

    /// Changes the service.
    pub(crate) fn edit(&mut self, change: impl FnOnce(&mut Service)) {
        let mut service = self.state.service(WEB).unwrap().as_ref().clone();
        change(&mut service);
        self.put(Change::PutService(Arc::new(service)));
    }

    /// Changes a node.
    pub(crate) fn edit_node(&mut self, number: u128, change: impl FnOnce(&mut Node)) {
        let node = self.state.node(NodeId::new(number));
        let mut node = node.unwrap().as_ref().clone();
        change(&mut node);
        self.put(Change::PutNode(Arc::new(node)));
    }

    /// Sets a node's availability.
    pub(crate) fn set(&mut self, number: u128, availability: Availability) {
        self.edit_node(number, |node| node.spec.availability = availability);
    }

    /// Sets a node's label.
    pub(crate) fn label(&mut self, number: u128, name: &str, value: &str) {
        self.edit_node(number, |node| {
            node.spec.labels.insert(name.into(), value.into());
        });
    }

    /// What a node's session is.
    pub(crate) fn session(&mut self, number: u128, session: SessionState) {
        let node = self.seen.nodes.entry(NodeId::new(number)).or_default();
        node.session = session;
    }

    /// A node joins and is up.
    pub(crate) fn join(&mut self, node: Node) {
        self.seen.nodes.entry(node.id).or_default().session = SessionState::Open;
        self.put(Change::PutNode(Arc::new(node)));
    }

    /// Numbers of the nodes of the tasks that are to run, ascending; 0 for none.
    pub(crate) fn places(&self) -> Vec<u128> {
        let node = |task: &Arc<Task>| task.node.map_or(0, NodeId::bits);
        let mut places: Vec<u128> = self.wanted().iter().map(node).collect();
        places.sort_unstable();
        places
    }

    pub(crate) fn scale(&mut self, replicas: u32) {
        let mut service = self.state.service(WEB).unwrap().as_ref().clone();
        let mode = Mode::Replicated { replicas };
        service.spec = Arc::new(ServiceSpec {
            mode,
            ..ServiceSpec::clone(&service.spec)
        });
        self.put(Change::PutService(Arc::new(service)));
    }

    /// Every task that is to run is seen there.
    pub(crate) fn run(&mut self) {
        let to_run = self.tasks(|task| {
            task.node.is_some()
                && task.desired == TaskState::Running
                && task.status.state < TaskState::Running
        });
        for task in to_run {
            self.see(&task, TaskState::Running);
        }
        self.settle();
    }

    pub(crate) fn see(&mut self, task: &Task, state: TaskState) {
        let status = TaskStatus::of(state, WallTime::default());
        self.put(Change::Observed {
            task: task.id,
            status,
        });
    }

    pub(crate) fn tasks(&self, of: impl Fn(&Task) -> bool) -> Vec<Arc<Task>> {
        self.state
            .tasks_of(WEB)
            .filter(|task| of(task))
            .cloned()
            .collect()
    }

    pub(crate) fn wanted(&self) -> Vec<Arc<Task>> {
        self.tasks(|task| task.desired <= TaskState::Running)
    }

    pub(crate) fn network(&mut self) {
        self.network_as(builders::network_spec("front"));
    }

    /// A network that has five addresses to give.
    pub(crate) fn small_network(&mut self) {
        self.network_as(NetworkSpec {
            subnet: Some("10.200.0.0/29".parse().unwrap()),
            ..builders::network_spec("front")
        });
    }

    pub(crate) fn network_as(&mut self, spec: NetworkSpec) {
        let network = new_network(&self.state, NET, spec, WallTime::default()).unwrap();
        self.put(Change::PutNetwork(Arc::new(network)));
    }

    /// Removes a service.
    pub(crate) fn remove(&mut self, id: ServiceId) {
        let mut service = self.state.service(id).unwrap().as_ref().clone();
        service.removed = Some(self.state.time());
        self.put(Change::PutService(Arc::new(service)));
    }

    /// Every node acknowledges everything.
    pub(crate) fn acknowledge(&mut self) {
        let revision = self.state.applied();
        for live in self.seen.nodes.values_mut() {
            let networks = self.state.networks().map(|network| (network.id, revision));
            live.acknowledged = networks.collect();
        }
    }
}

pub(crate) fn two() -> Bench {
    Bench::new(vec![builders::up_node(1), builders::up_node(2)])
}

/// So many nodes, the network, and the service with all of its tasks running that have a place.
pub(crate) fn running(nodes: u8, replicas: u32, how: impl FnOnce(&mut ServiceSpec)) -> Bench {
    let mut bench = Bench::new((1..=nodes).map(builders::up_node).collect());
    bench.network();
    let mut spec = builders::service_spec("web", replicas, builders::task_spec());
    // A paused update keeps the tasks that the tests look at.
    spec.update.failure_action = FailureAction::Pause;
    how(&mut spec);
    bench.put(Change::PutService(
        builders::service(WEB.bits(), spec).into(),
    ));
    bench.converge();
    bench
}

/// What makes a second service.
pub(crate) fn other(replicas: u32, how: impl FnOnce(&mut ServiceSpec)) -> Change {
    let mut spec = builders::service_spec("other", replicas, builders::task_spec());
    how(&mut spec);
    Change::PutService(builders::service(OTHER.bits(), spec).into())
}

pub(crate) fn plain(_: &mut ServiceSpec) {}

pub(crate) fn attached(spec: &mut ServiceSpec) {
    spec.task.networks = vec![builders::on(NET)];
}

/// Tasks have this constraint.
pub(crate) fn only_on(constraint: &str) -> impl Fn(&mut ServiceSpec) {
    move |spec| spec.task.constraints = vec![constraint.parse().unwrap()]
}

/// Port 8080 is published so.
pub(crate) fn published(mode: PublishMode) -> impl Fn(&mut ServiceSpec) {
    move |spec| spec.ports = vec![builders::publish(Some(8080), mode)]
}

/// A copy with something else in it.
pub(crate) fn edited<T: Clone>(object: &Arc<T>, how: impl FnOnce(&mut T)) -> Arc<T> {
    let mut copy = T::clone(object);
    how(&mut copy);
    Arc::new(copy)
}

/// Keeps a lost task from being taken back when its node returns before the replacement runs. The rules of `apply` at
/// level 7 do that for every task, without the writes or impairments that would otherwise be needed.
pub(crate) fn without_returning_tasks(bench: &mut Bench) {
    bench.edit_cluster(|cluster| cluster.feature_level = 7);
}
