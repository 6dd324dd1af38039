//! Tests how updates and revisions decide the exit code of a request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::ids::ServiceId;
use skep_proto::login::Logins;
use skep_proto::rollout::{Request, RequestKind, SlotState, Tasks, outcome};
use skep_proto::service::{Revision, Service, Update, UpdateState};
use skep_proto::spec::{ContainerSpec, ServiceSpec, TaskSpec, UpdateConfig};
use skep_proto::time::WallTime;

use super::RolloutResult;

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
        condition: None,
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

/// The exit code while the only task runs; `None` if the outcome is not final.
fn code(request: Request, service: &Service) -> Option<u8> {
    let tasks = Tasks {
        slots: vec![SlotState::Running],
        ..Tasks::default()
    };
    RolloutResult::of_outcome(&outcome(request, service, &tasks)).map(|end| end.code())
}

#[test]
fn a_command_reports_its_own_request() {
    use RequestKind::{Change, Repeat, Scale};
    use UpdateState::{
        Canary, Completed, Paused, RollbackCompleted, RollbackPaused, RollbackStarted, Updating,
    };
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
        assert_eq!(code(request, &aborted), Some(expected), "{request:?}");
    }
}
