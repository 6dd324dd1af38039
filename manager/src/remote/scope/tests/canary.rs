//! Tests of what a deploy token may do with a canary.

use skep_proto::service::{Update, UpdateState};
use skep_proto::spec::UpdateConfig;

use super::*;

/// A cluster where a canary of `web` leads from a revision to the newest.
fn canary_from(from: u64) -> State {
    let mut state = state();
    let mut web = Service::clone(state.service(WEB).expect("it is there"));
    web.update = Some(Update {
        state: UpdateState::Canary,
        from,
        to: 3,
        started: WallTime::default(),
        ended: None,
        message: String::new(),
        config: UpdateConfig::default(),
        total: 3,
        replacing: [].into(),
        failed: [].into(),
        canary: Some(1),
        before: None,
    });
    let entry = Entry {
        changes: vec![Change::PutService(Arc::new(web))],
        ..Entry::default()
    };
    let index = state.applied() + 1;
    assert!(state.apply(index, &entry).is_fully_applied());
    state
}

#[test]
fn a_token_may_promote_or_abort_a_canary_only_within_its_scope() {
    use wire::RolloutAction::{Abort, Pause, Promote, Resume};
    let decide = |from, reference: &str, action: wire::RolloutAction| {
        let (state, bounds) = (canary_from(from), bounds());
        let bearer = Bearer {
            name: "ci",
            bounds: &bounds,
            state: &state,
        };
        let response = bearer.change_rollout(wire::ChangeRolloutRequest {
            request: RequestId::new(5).to_bytes(),
            reference: reference.into(),
            action: action.into(),
            ..Default::default()
        });
        response.map_err(|status| status.message().to_owned())
    };
    for action in [Promote, Abort] {
        let passed = decide(2, "web", action).expect("allowed");
        assert_eq!(passed.revision, Some(3), "no other change comes between");
        let refused = decide(1, "web", action).expect_err("a mount went or came with it");
        assert!(refused.contains("--mount"), "{refused}");
        assert!(decide(2, "db", action).is_err());
    }
    for action in [Pause, Resume] {
        let refused = decide(2, "web", action).expect_err("not its business");
        assert!(refused.contains("promote and abort"), "{refused}");
    }
}
