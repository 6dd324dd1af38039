//! Tests of `apply` for each kind of change.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::ids::{NodeId, RaftId, RequestId, ServiceId, TaskId};
use skep_proto::node::{ManagerStatus, Node, Role};
use skep_proto::resources::Resources;
use skep_proto::service::{Revision, Service};
use skep_proto::spec::{ContainerSpec, PortSpec, Protocol, PublishMode, ServiceSpec, TaskSpec};
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::{ClusterTime, WallTime};

use super::{Answer, ApplyError, Change, Entry, State};
use crate::builders;

const WEB: ServiceId = ServiceId::new(1);
const NODE: NodeId = NodeId::new(7);
const OTHER: NodeId = NodeId::new(8);

fn node(id: NodeId) -> Change {
    let mut node = builders::node(id);
    node.description.resources = Resources {
        nano_cpus: 1_000_000_000,
        memory: 1 << 30,
    };
    Change::PutNode(Arc::new(node))
}

fn manager(id: NodeId) -> Node {
    let Change::PutNode(node) = node(id) else {
        panic!("a node");
    };
    let mut node = Node::clone(&node);
    node.spec.role = Role::Manager;
    let address = "192.168.0.1:2377".parse().unwrap();
    let raft = RaftId(u64::try_from(id.bits()).unwrap());
    node.manager = Some(ManagerStatus { raft, address });
    node
}

fn service(id: ServiceId, name: &str, port: Option<u16>) -> Service {
    let task = TaskSpec {
        reservations: Resources {
            nano_cpus: 0,
            memory: 600 << 20,
        },
        ..TaskSpec::new(ContainerSpec::new("skep/hello:latest"))
    };
    let ports = port.into_iter().map(|published| PortSpec {
        protocol: Protocol::Tcp,
        target: 80,
        published: Some(published),
        mode: PublishMode::Ingress,
        address: None,
    });
    let spec = ServiceSpec {
        ports: ports.collect(),
        ..ServiceSpec::new(name, task)
    };
    builders::service(id, spec)
}

fn put(service: Service) -> Change {
    Change::PutService(Arc::new(service))
}

fn task(id: u128, slot: u32, node: Option<NodeId>) -> Task {
    Task {
        slot: Slot::Replica(slot),
        node,
        ..builders::task(TaskId::new(id), WEB)
    }
}

fn put_task(task: Task) -> Change {
    Change::PutTask(Arc::new(task))
}

fn seen(id: u128, state: TaskState) -> Change {
    Change::Observed {
        task: TaskId::new(id),
        status: TaskStatus::of(state, WallTime::default()),
    }
}

/// Applies one entry for each change, from index 1; gives the last one's misfits.
fn after(changes: Vec<Change>) -> (State, Vec<ApplyError>) {
    let mut state = State::default();
    let mut last = Vec::new();
    for (index, change) in (1..).zip(changes) {
        let entry = Entry {
            changes: vec![change],
            ..Entry::default()
        };
        last = state
            .apply(index, &entry)
            .dropped
            .into_iter()
            .map(|it| it.reason)
            .collect();
    }
    (state, last)
}

fn base(more: Vec<Change>) -> (State, Vec<ApplyError>) {
    let mut changes = vec![node(NODE), node(OTHER), put(service(WEB, "web", Some(80)))];
    changes.extend(more);
    after(changes)
}

#[test]
fn observed_state_is_monotonic() {
    let (state, last) = base(vec![
        put_task(task(1, 1, Some(NODE))),
        seen(1, TaskState::Running),
        seen(1, TaskState::Preparing),
    ]);
    assert!(
        matches!(last.as_slice(), [ApplyError::Backwards { .. }]),
        "{last:?}"
    );
    let found = state.task(TaskId::new(1)).unwrap();
    assert_eq!(found.status.state, TaskState::Running);
}

#[test]
fn a_task_keeps_its_node() {
    let mut moved = task(1, 1, Some(OTHER));
    moved.version = 4;
    let (_, last) = base(vec![put_task(task(1, 1, Some(NODE))), put_task(moved)]);
    assert!(
        matches!(last.as_slice(), [ApplyError::SetOnce { .. }]),
        "{last:?}"
    );
}

#[test]
fn a_node_is_not_overcommitted() {
    let (_, last) = base(vec![
        put_task(task(1, 1, Some(NODE))),
        put_task(task(2, 2, Some(NODE))),
    ]);
    assert!(
        matches!(last.as_slice(), [ApplyError::NodeRefuses { .. }]),
        "{last:?}"
    );
    let ended = vec![
        put_task(task(1, 1, Some(NODE))),
        seen(1, TaskState::Failed),
        put_task(task(2, 2, Some(NODE))),
    ];
    assert_eq!(base(ended).1, []);
}

#[test]
fn a_slot_has_one_task_desired_running() {
    let (_, last) = base(vec![put_task(task(1, 1, None)), put_task(task(2, 1, None))]);
    assert!(
        matches!(last.as_slice(), [ApplyError::SlotTaken { .. }]),
        "{last:?}"
    );
}

#[test]
fn names_and_ports_are_unique() {
    let (_, last) = base(vec![put(service(ServiceId::new(2), "web", None))]);
    assert!(
        matches!(last.as_slice(), [ApplyError::NameTaken { .. }]),
        "{last:?}"
    );
    let (_, last) = base(vec![put(service(ServiceId::new(2), "db", Some(80)))]);
    let [rejection] = last.as_slice() else {
        panic!("{last:?}")
    };
    let text = "port 80/tcp is already published by service \"web\"; choose another port";
    assert_eq!(rejection.to_string(), text);
    let mut gone = service(WEB, "web", Some(80));
    (gone.version, gone.removed) = (3, Some(ClusterTime::ZERO));
    let (_, last) = base(vec![
        put(gone),
        put(service(ServiceId::new(2), "web", Some(80))),
    ]);
    assert_eq!(last, [], "a removed service holds neither");
}

#[test]
fn a_separately_written_revision_joins_the_retained_ones() {
    let revision = |number: u64, why: &str| Revision {
        number,
        spec: Arc::new(ServiceSpec::new(
            "web",
            TaskSpec::new(ContainerSpec::new("web")),
        )),
        at: WallTime::default(),
        by: String::new(),
        why: why.to_owned(),
        abandoned: false,
    };
    let mut first = service(WEB, "web", None);
    first.history = vec![revision(1, "first"), revision(2, "second")];
    let with = |version, history| Service {
        version,
        history,
        ..first.clone()
    };
    let alone = |version| Change::Revised {
        service: Arc::new(with(version, vec![revision(3, "third")])),
        kept: vec![2],
    };
    let (mut state, dropped) = after(vec![put(first.clone())]);
    assert_eq!(dropped, []);
    let made_from = state.service(WEB).expect("a service").version;
    let mut apply = |change| {
        let entry = Entry {
            changes: vec![change],
            ..Entry::default()
        };
        let index = state.applied() + 1;
        let fits = state.apply(index, &entry).is_fully_applied();
        (fits, state.service(WEB).expect("a service").history.clone())
    };
    let both = vec![revision(2, "second"), revision(3, "third")];
    assert_eq!(apply(alone(made_from)), (true, both.clone()));
    assert_eq!(
        apply(alone(made_from)),
        (false, both),
        "it has changed meanwhile"
    );
}

#[test]
fn a_command_is_atomic_and_applied_once() {
    let (mut state, _) = base(Vec::new());
    let mut entry = Entry {
        request: Some(RequestId::new(5)),
        answer: Answer::Service(ServiceId::new(2)),
        atomic: true,
        changes: vec![
            put(service(ServiceId::new(2), "db", None)),
            put(service(ServiceId::new(3), "web", None)),
        ],
        ..Entry::default()
    };
    assert!(!state.apply(10, &entry).is_fully_applied());
    assert!(state.service_named("db").is_none());
    entry.changes.pop();
    assert!(
        state.apply(11, &entry).is_fully_applied(),
        "a refused request may be tried again"
    );
    let repeat = state.apply(12, &entry);
    assert_eq!(repeat.repeated, Some(Answer::Service(ServiceId::new(2))));
    assert_eq!(state.service_named("db").unwrap().version, 11);
    let late = Entry {
        time: ClusterTime::from_millis(600_001),
        ..Entry::default()
    };
    state.apply(13, &late);
    assert!(state.answered(RequestId::new(5)).is_none());
    let mut untouched = state.clone();
    untouched.apply(14, &Entry::default());
    assert!(!state.apply(14, &entry).is_fully_applied());
    assert_eq!(
        state, untouched,
        "a single change that is refused leaves no trace"
    );
}

#[test]
fn the_last_manager_cannot_be_demoted() {
    let to_be_worker = |version| {
        let mut node = manager(NODE);
        (node.version, node.spec.role) = (version, Role::Worker);
        Change::PutNode(Arc::new(node))
    };
    let deletion = |version| Change::DeleteNode {
        node: NODE,
        version,
    };
    let one = || Change::PutNode(Arc::new(manager(NODE)));
    let two = || Change::PutNode(Arc::new(manager(OTHER)));
    for change in [to_be_worker(1), deletion(1)] {
        let (state, last) = after(vec![one(), change.clone()]);
        assert_eq!(last, [ApplyError::LastManager { node: NODE }]);
        assert_eq!(state.managers().count(), 1);
        // One that has no number in the Raft group yet decides nothing.
        let mut promoted = manager(OTHER);
        promoted.manager = None;
        let promoted = Change::PutNode(Arc::new(promoted));
        assert_eq!(after(vec![one(), promoted, change.clone()]).1.len(), 1);
        let (state, last) = after(vec![one(), two(), change]);
        assert_eq!(last, []);
        let managers: Vec<NodeId> = state.managers().map(|node| node.id).collect();
        assert_eq!(managers, [OTHER]);
    }
    let (_, last) = after(vec![one(), two(), to_be_worker(1), deletion(3)]);
    assert_eq!(last, [], "one that is on its way out may go");
}

#[test]
fn a_plan_clears_dirty_marks() {
    let (mut state, _) = base(Vec::new());
    assert_eq!(state.marks().count(), 3);
    state.apply(
        9,
        &Entry {
            looked: Some(2),
            ..Entry::default()
        },
    );
    assert_eq!(state.marks().count(), 1);
}

#[test]
fn a_serialized_state_loads_equal() {
    let (state, _) = base(vec![
        put_task(task(1, 1, Some(NODE))),
        seen(1, TaskState::Failed),
        Change::SetDesired {
            task: TaskId::new(1),
            desired: TaskState::Shutdown,
        },
        put_task(Task {
            start_at: Some(ClusterTime::ZERO),
            ..task(2, 1, Some(OTHER))
        }),
    ]);
    assert_eq!(State::from_objects(state.objects()), state);
    assert_eq!(state.failures(WEB, NODE).len(), 1);
    assert_eq!(state.restarts(WEB, Slot::Replica(1)).unwrap().total, 1);
}

#[test]
fn a_requested_stop_is_not_a_node_failure() {
    let stopped = Change::SetDesired {
        task: TaskId::new(1),
        desired: TaskState::Shutdown,
    };
    let ended = seen(1, TaskState::Failed);
    let (state, _) = base(vec![
        put_task(task(1, 1, Some(NODE))),
        stopped.clone(),
        ended.clone(),
    ]);
    assert_eq!(state.failures(WEB, NODE).len(), 0);
    let (state, _) = base(vec![put_task(task(1, 1, Some(NODE))), ended, stopped]);
    assert_eq!(state.failures(WEB, NODE).len(), 1);
}

#[test]
fn a_label_change_affects_nodes_only_through_templates() {
    let web = |env: &str, label: &str, port: u16, version: u64| {
        let mut web = service(WEB, "web", Some(port));
        let mut spec = ServiceSpec::clone(&web.spec);
        spec.labels = BTreeMap::from([("tier".to_owned(), label.to_owned())]).into();
        spec.task.container.env = vec![env.to_owned()];
        web.templates = BTreeMap::from([(1, Arc::new(spec.task.clone()))]);
        (web.version, web.spec) = (version, Arc::new(spec));
        put(web)
    };
    let is_news = |env: &str, port: u16| {
        let (before, _) = after(vec![web(env, "front", 80, 0)]);
        let mut now = before.clone();
        let entry = Entry {
            changes: vec![web(env, "back", port, 1)],
            ..Entry::default()
        };
        assert!(now.apply(2, &entry).is_fully_applied());
        now.concerned_since(&before).has(NODE)
    };
    assert!(!is_news("WHO=web", 80));
    assert!(is_news("WHO=web", 81), "its port is another");
    assert!(is_news("WHO={{.Service.Name}}", 80), "it has a template");
}

#[test]
fn a_task_affects_its_node_only_if_the_assignment_changes() {
    let (before, _) = base(vec![put_task(task(1, 1, Some(NODE)))]);
    let concerned = |change: Change| {
        let mut now = before.clone();
        let entry = Entry {
            changes: vec![change],
            ..Entry::default()
        };
        assert!(now.apply(9, &entry).is_fully_applied());
        let concerned = now.concerned_since(&before);
        [NODE, OTHER].map(|node| concerned.has(node))
    };
    assert_eq!(concerned(seen(1, TaskState::Running)), [false, false]);
    assert_eq!(concerned(seen(1, TaskState::Failed)), [true, false]);
    assert_eq!(concerned(put_task(task(2, 2, Some(OTHER)))), [false, true]);
    assert_eq!(concerned(put_task(task(2, 2, None))), [false, false]);
}
