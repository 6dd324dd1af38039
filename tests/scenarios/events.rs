//! Events: derived in `apply`, kept in a ring buffer and streamed to subscribers.

mod drill;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_harness::builders::{self, up_node};
use skep_harness::in_process::{SingleManager, User, request, until};
use skep_manager::state::{Change, EVENTS_AGE, EVENTS_BYTES, EVENTS_KEPT, Entry, State};
use skep_proto::event::Event;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::node::{Availability, Node};
use skep_proto::service::{Update, UpdateState};
use skep_proto::spec::UpdateConfig;
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::wire;
use tonic::{Code, Request};

use crate::{creation, service};

/// A state that entries are applied to one after another.
#[derive(Default)]
struct EventRecorder {
    state: State,
    time: ClusterTime,
}

impl EventRecorder {
    /// Applies an entry; returns its events as `kind action name`.
    fn apply(&mut self, by: &str, changes: Vec<Change>) -> Vec<String> {
        let before = self.state.applied();
        let entry = Entry {
            time: self.time,
            wall: WallTime::from_unix_millis(5),
            by: by.into(),
            changes,
            ..Entry::default()
        };
        let outcome = self.state.apply(before + 1, &entry);
        assert!(outcome.is_fully_applied(), "{outcome:?}");
        self.events(before).iter().map(describe).collect()
    }

    fn events(&self, after: u64) -> Vec<Event> {
        let events = self.state.events_after((after, u32::MAX));
        events.map(|event| Event::clone(event)).collect()
    }

    fn last(&self) -> Event {
        self.events(0).pop().expect("an event")
    }

    fn node(&self, number: u8) -> Node {
        let id = NodeId::new(number.into());
        Node::clone(self.state.node(id).expect("a node"))
    }
}

fn describe(event: &Event) -> String {
    format!(
        "{} {} {}",
        event.kind, event.action, &event.attributes["name"]
    )
}

fn task(id: u128, node: Option<u8>) -> Task {
    Task {
        id: TaskId::new(id),
        version: 0,
        service: builders::service(1, builders::service_spec("web", 1, builders::task_spec())).id,
        template: 1,
        slot: Slot::Replica(1),
        node: node.map(|number| NodeId::new(number.into())),
        desired: TaskState::Running,
        status: TaskStatus::of(TaskState::New, WallTime::default()),
        created: ClusterTime::ZERO,
        start_at: None,
        lease_end: None,
        condition: None,
        attachments: Vec::new(),
    }
}

fn web() -> Change {
    let mut spec = builders::service_spec("web", 1, builders::task_spec());
    spec.labels.insert("tier".into(), "front".into());
    Change::PutService(Arc::new(builders::service(1, spec)))
}

fn put_node(node: Node) -> Change {
    Change::PutNode(Arc::new(node))
}

fn seen(id: u128, state: TaskState, exit_code: Option<i32>) -> Change {
    let mut status = TaskStatus::of(state, WallTime::default());
    status.exit_code = exit_code;
    status.message = "it said so".into();
    Change::Observed {
        task: TaskId::new(id),
        status,
    }
}

#[test]
fn events_of_one_entry_follow_the_order_of_its_changes() {
    let mut log = EventRecorder::default();
    let lines = log.apply("anna@n1", vec![put_node(up_node(1)), web()]);
    assert_eq!(lines, ["node join node-1", "service create web"]);
    let events = log.events(0);
    assert_eq!(
        events
            .iter()
            .map(|it| (it.revision, it.position))
            .collect::<Vec<_>>(),
        [(1, 0), (1, 1)]
    );
    assert!(
        events
            .iter()
            .all(|it| it.by == "anna@n1" && it.at == WallTime::from_unix_millis(5))
    );
    assert_eq!(&events[1].labels["tier"], "front");
    let rest: Vec<_> = log.state.events_after((1, 0)).collect();
    assert_eq!(rest.len(), 1, "the second alone comes after the first");
}

#[test]
fn node_events_have_old_and_new_values() {
    let mut log = EventRecorder::default();
    log.apply("", vec![put_node(up_node(1))]);
    let mut node = log.node(1);
    node.spec.availability = Availability::Drain;
    node.spec.labels.insert("disk".into(), "ssd".into());
    assert_eq!(
        log.apply("anna@n1", vec![put_node(node)]),
        ["node update node-1"]
    );
    let event = log.last();
    for (name, value) in [
        ("availability.old", "active"),
        ("availability.new", "drain"),
        ("labels.new", "disk=ssd"),
    ] {
        assert_eq!(&event.attributes[name], value, "{event:?}");
    }
    let mut status = log.node(1).status;
    status.state = skep_proto::node::NodeState::Down;
    status.message = "silent for 3s".into();
    let turned = Change::Turned {
        node: NodeId::new(1),
        status,
    };
    assert_eq!(log.apply("", vec![turned]), ["node down node-1"]);
    assert_eq!(&log.last().attributes["reason"], "silent for 3s");
    let mut node = log.node(1);
    node.description.volumes = vec!["cache".into(), "rows".into()];
    assert_eq!(
        log.apply("", vec![put_node(node)]),
        ["volume create cache", "volume create rows"]
    );
    assert_eq!(&log.last().attributes["node"], "node-1");
    let mut node = log.node(1);
    node.description.volumes = vec!["rows".into()];
    assert_eq!(log.apply("", vec![put_node(node)]), ["volume remove cache"]);
    // What changed is nothing that people ask about.
    let mut node = log.node(1);
    node.number = 9;
    assert_eq!(log.apply("", vec![put_node(node)]), Vec::<String>::new());
}

#[test]
fn update_state_changes_emit_events_and_steps_do_not() {
    let mut log = EventRecorder::default();
    log.apply("", vec![web()]);
    let service = log.state.services().next().expect("a service").id;
    let update = |state, message: &str, replacing: &[u32]| Update {
        state,
        from: 1,
        to: 2,
        started: WallTime::default(),
        ended: None,
        message: message.into(),
        config: UpdateConfig::default(),
        total: 3,
        replacing: replacing.iter().map(|slot| Slot::Replica(*slot)).collect(),
        failed: BTreeSet::new(),
        canary: None,
        before: None,
    };
    let mut step = |update: Update| {
        let version = log.state.service(service).expect("it is there").version;
        let events = log.apply(
            "",
            vec![Change::Progressed {
                service,
                version,
                update: Arc::new(update),
            }],
        );
        let attributes = log.last().attributes;
        let of = |name: &str| attributes[name].to_owned();
        let turned = (of("updatestate.old"), of("updatestate.new"), of("reason"));
        assert!(events.iter().all(|one| one == "service update web"));
        (events.len(), turned.0, turned.1, turned.2)
    };
    let one = |old: &str, new: &str, reason: &str| (1, old.into(), new.into(), reason.into());
    use UpdateState::{Paused, RollbackCompleted, RollbackStarted, Updating};
    assert_eq!(step(update(Updating, "", &[1])), one("", "updating", ""));
    assert_eq!(step(update(Updating, "1 of 3", &[2])).0, 0);
    assert_eq!(
        step(update(Paused, "task web.2 failed", &[])),
        one("updating", "paused", "task web.2 failed")
    );
    assert_eq!(
        step(update(RollbackStarted, "task web.2 failed", &[2])),
        one("paused", "rollback_started", "task web.2 failed")
    );
    assert_eq!(
        step(update(RollbackCompleted, "done", &[])),
        one("rollback_started", "rollback_completed", "")
    );
}

#[test]
fn notable_task_states_emit_events() {
    let mut log = EventRecorder::default();
    log.apply("", vec![put_node(up_node(1)), web()]);
    let placed = vec![Change::PutTask(Arc::new(task(7, Some(1))))];
    assert_eq!(
        log.apply("", placed),
        ["task new web.1", "task assigned web.1"]
    );
    let mut rungs = Vec::new();
    for (state, code) in [
        (TaskState::Preparing, None),
        (TaskState::Starting, None),
        (TaskState::Running, None),
        (TaskState::Running, None),
    ] {
        rungs.extend(log.apply("", vec![seen(7, state, code)]));
    }
    assert_eq!(&log.last().attributes["note"], "it said so");
    rungs.extend(log.apply("", vec![seen(7, TaskState::Failed, Some(137))]));
    assert_eq!(rungs, ["task running web.1", "task failed web.1"]);
    let event = log.last();
    for (name, value) in [
        ("service", "web"),
        ("node", "node-1"),
        ("slot", "1"),
        ("exitCode", "137"),
        ("reason", "it said so"),
        ("image", skep_proto::image::BUILT_IN),
    ] {
        assert_eq!(&event.attributes[name], value, "{event:?}");
    }
    assert_eq!(
        &event.labels["tier"], "front",
        "a task has its service's labels"
    );
}

#[test]
fn refused_and_planned_changes_emit_nothing() {
    let mut log = EventRecorder::default();
    log.apply("", vec![put_node(up_node(1))]);
    let entry = Entry {
        atomic: true,
        changes: vec![web(), Change::PutTask(Arc::new(task(7, Some(9))))],
        ..Entry::default()
    };
    assert!(!log.state.apply(2, &entry).is_fully_applied());
    assert_eq!(log.events(1), []);
    let mut draft = log.state.draft();
    let entry = Entry {
        changes: vec![web()],
        ..Entry::default()
    };
    assert!(draft.apply(3, &entry).is_fully_applied());
    assert_eq!(draft.events_after((0, 0)).count(), 0);
}

#[test]
fn the_event_buffer_is_bounded_by_count_and_reports_gaps() {
    let mut log = EventRecorder::default();
    log.apply("", vec![put_node(up_node(1))]);
    for turn in 0..EVENTS_KEPT + 9 {
        let mut node = log.node(1);
        node.spec.availability = if turn % 2 == 0 {
            Availability::Drain
        } else {
            Availability::Active
        };
        log.apply("", vec![put_node(node)]);
    }
    assert_eq!(log.state.events_after((0, 0)).count(), EVENTS_KEPT);
    // The join and nine of the turns.
    assert_eq!(log.state.events_gone(), 10);
    assert_eq!(
        State::from_objects(log.state.objects()),
        log.state,
        "snapshots hold them"
    );
}

#[test]
fn long_labels_reduce_the_number_of_buffered_events() {
    let mut log = EventRecorder::default();
    for turn in 0..40 {
        let mut node = up_node(turn + 1);
        node.spec.labels = BTreeMap::from([(String::new(), "x".repeat(EVENTS_BYTES / 8))]);
        log.apply("", vec![put_node(node)]);
    }
    let kept = log.state.events_after((0, 0)).count();
    assert!((1..8).contains(&kept), "{kept}");
}

#[test]
fn expired_events_are_dropped_on_the_next_event() {
    let mut log = EventRecorder::default();
    log.apply("", vec![put_node(up_node(1))]);
    log.time = ClusterTime::ZERO.after(EVENTS_AGE);
    log.apply("", vec![put_node(up_node(2))]);
    assert_eq!((log.events(0).len(), log.state.events_gone()), (2, 0));
    log.time = log.time.after(Duration::from_millis(1));
    log.apply("", vec![web()]);
    assert_eq!((log.events(0).len(), log.state.events_gone()), (2, 1));
}

fn since(revision: u64, filters: &[(&str, &str)]) -> wire::EventsRequest {
    let filters = filters.iter().map(|(key, value)| wire::EventFilter {
        key: (*key).into(),
        value: (*value).into(),
    });
    wire::EventsRequest {
        since: Some(at(revision)),
        until: None,
        filters: filters.collect(),
        only_changes: false,
    }
}

fn at(revision: u64) -> wire::Moment {
    let revision = wire::moment::Revision {
        revision,
        position: None,
    };
    wire::Moment {
        moment: Some(wire::moment::Moment::Revision(revision)),
    }
}

/// The first `count` events of an answer.
async fn first(user: &mut User, request: wire::EventsRequest, count: usize) -> Vec<Event> {
    let mut stream = user.events(request).await.expect("events").into_inner();
    let mut events = Vec::new();
    while events.len() < count {
        let response = stream.message().await.expect("an answer").expect("no end");
        if let Some(wire::events_answer::Answer::Batch(batch)) = response.answer {
            events.extend(
                batch
                    .events
                    .into_iter()
                    .map(|it| Event::try_from(it).expect("an event")),
            );
        }
    }
    events
}

#[tokio::test(flavor = "multi_thread")]
async fn command_events_name_the_actor_and_the_effects() {
    let manager = SingleManager::found().await;
    let _worker = manager.worker("one").await;
    let mut user = manager.user();
    let mut asked = Request::new(creation(&service("web", 1)));
    let by = "anna@laptop".parse().expect("a header");
    asked.metadata_mut().insert(skep_manager::actor::HEADER, by);
    user.create_service(asked).await.expect("a service");
    let wanted = [("service", "web")];
    let events = first(&mut user, since(0, &wanted), 4).await;
    let lines: Vec<String> = events.iter().map(describe).collect();
    assert_eq!(
        lines,
        [
            "service create web",
            "task new web.1",
            "task assigned web.1",
            "task running web.1"
        ]
    );
    let by: Vec<&str> = events.iter().map(|event| event.by.as_str()).collect();
    assert_eq!(by, ["anna@laptop", "", "", ""]);
    assert_eq!(&events[3].attributes["node"], "one");
    let places: Vec<_> = events.iter().map(|it| (it.revision, it.position)).collect();
    assert!(places.is_sorted_by(|a, b| a < b), "{places:?}");

    // Who goes on at a revision gets the rest, nothing twice.
    let rest = first(&mut user, since(events[0].revision, &wanted), 3).await;
    assert_eq!(rest, events[1..]);
    let failed = first(
        &mut user,
        since(0, &[("type", "task"), ("event", "running")]),
        1,
    )
    .await;
    assert_eq!(failed, events[3..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_stream_stops_at_the_until_revision() {
    let alone = SingleManager::found().await;
    let _worker = alone.worker("one").await;
    let mut user = alone.user();
    user.create_service(creation(&service("web", 1)))
        .await
        .expect("a service");
    until("it runs", async || {
        crate::counts(&mut user, "web").await == (1, 1)
    })
    .await;
    let created = first(&mut user, since(0, &[("type", "service")]), 1).await;
    let asked = wire::EventsRequest {
        until: Some(at(created[0].revision)),
        ..since(0, &[("service", "web")])
    };
    let mut stream = user.events(asked).await.expect("events").into_inner();
    let mut count = 0;
    while let Some(answer) = stream.message().await.expect("an answer") {
        if let Some(wire::events_answer::Answer::Batch(batch)) = answer.answer {
            count += batch.events.len();
        }
    }
    assert_eq!(count, 1, "the creation, and not what the cluster did then");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_command_learns_of_a_change_and_gets_no_events() {
    let alone = SingleManager::found().await;
    let mut user = alone.user();
    let request = wire::EventsRequest {
        only_changes: true,
        ..Default::default()
    };
    let mut stream = user.events(request).await.unwrap().into_inner();
    let empty = Some(wire::EventsAnswer::default());
    assert_eq!(stream.message().await.unwrap(), empty);

    let web = creation(&service("web", 0));
    user.create_service(web).await.unwrap();
    assert_eq!(stream.message().await.unwrap(), empty);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_disconnected_before_any_event_misses_nothing() {
    let alone = SingleManager::found().await;
    let mut user = alone.user();
    let mut asked = since(0, &[("type", "service")]);
    asked.since = None;
    let stream = user.events(asked.clone()).await.expect("events");
    let mut stream = stream.into_inner();
    let next = tokio::time::timeout(Duration::from_secs(10), stream.message()).await;
    let next = next.expect("at once").expect("an answer").expect("no end");
    drop(stream);
    let batch = match next.answer {
        Some(wire::events_answer::Answer::Batch(batch)) => batch,
        other => panic!("{other:?}"),
    };
    let web = creation(&service("web", 0));
    user.create_service(web).await.expect("a service");
    let moment = batch.looked.map(wire::moment::Moment::Revision);
    asked.since = Some(wire::Moment { moment });
    let events = first(&mut user, asked, 1).await;
    assert_eq!(describe(&events[0]), "service create web");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_event_requests_are_refused() {
    let alone = SingleManager::found().await;
    let mut user = alone.user();
    for (asked, code, words) in [
        (
            since(0, &[("typ", "node")]),
            Code::InvalidArgument,
            "filtered by type",
        ),
        (
            since(0, &[("type", "pod")]),
            Code::InvalidArgument,
            "one of cluster",
        ),
        (since(1 << 40, &[]), Code::OutOfRange, "has not happened"),
    ] {
        let refused = user.events(asked).await.expect_err(words);
        assert_eq!(refused.code(), code);
        assert!(refused.message().contains(words), "{refused}");
    }
    // A repeated request ID emits its event once.
    let message = creation(&service("web", 0));
    user.create_service(message.clone())
        .await
        .expect("a service");
    user.create_service(message).await.expect("a service");
    let other = creation(&service("other", 0));
    user.create_service(wire::CreateServiceRequest {
        request: request(),
        ..other
    })
    .await
    .expect("a service");
    let events = first(&mut user, since(0, &[("type", "service")]), 2).await;
    let lines: Vec<String> = events.iter().map(describe).collect();
    assert_eq!(lines, ["service create web", "service create other"]);
}
