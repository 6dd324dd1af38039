//! Outcomes from the snapshots of an older manager, which also covers how updates and revisions decide them.

use std::sync::Arc;

use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::login::Logins;
use skep_proto::rollout::Until;
use skep_proto::service::{Revision, Update, UpdateState};
use skep_proto::spec::{ContainerSpec, Mode, ServiceSpec, TaskSpec, UpdateConfig};
use skep_proto::task::TaskStatus;
use skep_proto::time::{ClusterTime, WallTime};

use super::*;
use crate::rollout::RolloutResult;

/// A service at `revision`, all of whose revisions are by `by`, with an update from one revision to another.
fn service(revision: u64, by: &str, update: Option<(UpdateState, u64, u64)>) -> Service {
    let spec = Arc::new(ServiceSpec::new(
        "web",
        TaskSpec::new(ContainerSpec::new("web")),
    ));
    let history = (1..=revision).map(|number| Revision {
        number,
        spec: spec.clone(),
        at: WallTime::default(),
        by: by.to_owned(),
        why: String::new(),
        abandoned: false,
    });
    Service {
        id: ServiceId::new(1),
        version: 1,
        created: WallTime::default(),
        updated: WallTime::default(),
        history: history.collect(),
        spec,
        revision,
        template: 1,
        templates: BTreeMap::new(),
        vips: BTreeMap::new(),
        ports: Vec::new(),
        removed: None,
        logins: Logins::default(),
        moving: BTreeSet::new(),
        rebalance: None,
        scale_reason: String::new(),
        update: update.map(|(state, from, to)| Update {
            state,
            from,
            to,
            started: WallTime::default(),
            ended: None,
            message: String::new(),
            config: UpdateConfig::default(),
            total: 1,
            replacing: BTreeSet::new(),
            failed: BTreeSet::new(),
            canary: None,
            before: None,
        }),
    }
}

/// The exit code after snapshots of the only task: seconds, its id and its state.
fn code(request: Request, service: &Service, seen: &[(u64, u128, TaskState)]) -> Option<u8> {
    let mut fallback = Fallback::new(request);
    let ends = seen.iter().map(|&(seconds, id, state)| {
        let task = Task {
            id: TaskId::new(id),
            version: 1,
            service: service.id,
            template: 1,
            slot: Slot::Replica(1),
            node: (state > TaskState::Pending).then_some(NodeId::new(1)),
            desired: TaskState::Running,
            status: TaskStatus {
                error: "a reason".to_owned(),
                ..TaskStatus::of(state, WallTime::default())
            },
            created: ClusterTime::ZERO,
            start_at: None,
            lease_end: None,
            attachments: Vec::new(),
        };
        let (runs, done) = (
            state == TaskState::Running,
            service.spec.mode.is_job() && state.ended(),
        );
        let snapshot = RolloutSnapshot {
            service,
            tasks: &[task],
            running: runs.into(),
            desired: (!done).into(),
            converged: runs || done,
        };
        RolloutResult::of_outcome(&fallback.outcome(snapshot, Duration::from_secs(seconds)))
    });
    ends.flatten().next().map(|end| end.code())
}

#[test]
fn a_command_reports_its_own_request() {
    use RequestKind::{Change, Repeat, Scale};
    use UpdateState::{
        Canary, Completed, Paused, RollbackCompleted, RollbackPaused, RollbackStarted, Updating,
    };
    let runs = [(0, 1, TaskState::Running), (5, 1, TaskState::Running)];
    for (wanted, kind, revision, by, update, expected) in [
        (2, Change, 2, "ann", (Updating, 1, 2), None),
        (2, Change, 2, "ann", (Completed, 1, 2), Some(0)),
        (2, Change, 2, "ann", (Canary, 1, 2), Some(0)),
        (2, Change, 2, "ann", (Paused, 1, 2), Some(11)),
        (3, Repeat, 3, "ann", (Paused, 1, 2), Some(11)),
        (3, Scale, 3, "ann", (Paused, 1, 2), Some(0)),
        (2, Change, 3, "ann", (Completed, 1, 2), Some(0)),
        (2, Change, 3, "skep", (RollbackStarted, 2, 3), None),
        (2, Change, 3, "skep", (RollbackCompleted, 2, 3), Some(10)),
        (2, Change, 3, "skep", (RollbackPaused, 2, 3), Some(11)),
        (3, Repeat, 3, "skep", (RollbackCompleted, 2, 3), Some(0)),
        (4, Scale, 4, "skep", (RollbackCompleted, 2, 3), Some(0)),
        (3, Change, 3, "ann", (RollbackCompleted, 2, 3), Some(0)),
        (2, Change, 3, "bob", (Updating, 1, 3), Some(14)),
        (2, Change, 3, "bob", (RollbackStarted, 2, 3), Some(14)),
        (3, Change, 2, "ann", (Completed, 1, 2), Some(15)),
    ] {
        let found = code(
            Request::new(wanted, kind),
            &service(revision, by, Some(update)),
            &runs,
        );
        assert_eq!(
            found, expected,
            "{wanted} {kind:?} at {revision} by {by}: {update:?}"
        );
    }
}

#[test]
fn an_abort_reports_the_rollback_and_a_later_request_does_not() {
    let mut aborted = service(3, "ann", Some((UpdateState::RollbackCompleted, 2, 3)));
    aborted.update.as_mut().unwrap().canary = Some(1);
    for (request, expected) in [
        (Request::NEWEST, 10),
        (Request::new(2, RequestKind::Change), 10),
        (Request::new(3, RequestKind::Change), 10),
        (Request::new(3, RequestKind::Repeat), 0),
    ] {
        assert_eq!(
            code(request, &aborted, &[(0, 1, TaskState::Running)]),
            Some(expected),
            "{request:?}"
        );
    }
}

#[test]
fn task_states_decide_the_result_without_an_update() {
    use TaskState::{Complete, Failed, Pending, Ready, Running, Starting};
    let (web, mut job, mut once) = (
        service(1, "ann", None),
        service(1, "ann", None),
        service(1, "ann", None),
    );
    Arc::make_mut(&mut job.spec).mode = Mode::GlobalJob;
    Arc::make_mut(&mut once.spec).task.restart.condition = RestartCondition::None;
    let again: Vec<_> = (1..=6).map(|id| (0, id, Ready)).collect();
    for (service, until, seen, expected) in [
        (
            &web,
            Until::Stays,
            &[(1, 1, Running), (5, 1, Running)][..],
            None,
        ),
        (
            &web,
            Until::Stays,
            &[(1, 1, Running), (6, 1, Running)],
            Some(0),
        ),
        (
            &web,
            Until::Stays,
            &[(1, 1, Running), (6, 2, Running)],
            None,
        ),
        (&web, Until::There, &[(1, 1, Running)], Some(0)),
        (&web, Until::Started, &[(1, 1, Starting)], Some(0)),
        (&web, Until::Stays, &again, Some(11)),
        (
            &web,
            Until::Stays,
            &[(0, 1, Pending), (9, 1, Pending)],
            None,
        ),
        (
            &web,
            Until::Stays,
            &[(0, 1, Pending), (10, 1, Pending)],
            Some(13),
        ),
        (&once, Until::Stays, &[(0, 1, Complete)], Some(0)),
        (
            &once,
            Until::Stays,
            &[(0, 1, Failed), (5, 1, Failed)],
            Some(11),
        ),
        (
            &once,
            Until::Completed,
            &[(0, 1, Running), (9, 1, Running)],
            None,
        ),
        (
            &job,
            Until::Stays,
            &[(0, 1, Running), (9, 1, Complete)],
            Some(0),
        ),
        (&job, Until::Stays, &[(0, 1, Failed)], Some(11)),
    ] {
        let request = Request {
            until,
            ..Request::new(1, RequestKind::Change)
        };
        assert_eq!(code(request, service, seen), expected, "{until:?} {seen:?}");
    }
}
