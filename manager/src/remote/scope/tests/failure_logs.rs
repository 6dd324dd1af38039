//! Tests of the right to read the output of failed tasks.

use skep_proto::ids::TokenId;
use skep_proto::token::{StoredToken, Token, TokenRole, TokenSpec};

use super::*;
use crate::record::{decode_entry, encode_entry};
use crate::state::{Change, Entry};

const TOKEN: TokenId = TokenId::new(3);

/// Task 5 of `web` and task 6 of `db` have failed, and task 7 of `web` runs.
fn with_token(has_right: bool) -> State {
    let token = Token {
        id: TOKEN,
        version: 0,
        created: WallTime::default(),
        by: String::new(),
        expires: None,
        spec: TokenSpec {
            name: "ci".into(),
            role: TokenRole::Deploy(bounds()),
        },
    };
    let digest = FOREIGN;
    let mut changes = vec![
        Change::PutToken(Arc::new(StoredToken { token, digest })),
        Change::PutTask(Arc::new(Task {
            template: 3,
            slot: Slot::Replica(2),
            ..crate::builders::task(TaskId::new(7), WEB)
        })),
    ];
    changes.extend([5, 6].map(|id| Change::Observed {
        task: TaskId::new(id),
        status: TaskStatus::of(TaskState::Failed, WallTime::default()),
    }));
    let entry = Entry {
        changes,
        ..Entry::default()
    };
    let right = has_right.then_some(Change::AllowFailureLogs(TOKEN));
    let stored = encode_entry(&entry.with(Vec::from_iter(right)));

    let mut state = state();
    let outcome = state.apply(2, &decode_entry(&stored).unwrap());
    assert!(outcome.is_fully_applied(), "{outcome:?}");
    state.reloaded()
}

fn logs(state: &State, reference: &str) -> Result<wire::LogsRequest, Status> {
    let bearer = Bearer {
        name: "ci",
        bounds: &bounds(),
        state,
    };
    bearer.logs(wire::LogsRequest {
        references: vec![reference.to_owned()],
        range: Some(wire::LogRange {
            follow: true,
            until_ns: Some(1),
            ..Default::default()
        }),
        tasks: false,
    })
}

#[test]
fn only_the_last_lines_of_its_own_failed_tasks_are_read() {
    let state = with_token(true);
    let [failed, foreign, running] = [5, 6, 7].map(|id| TaskId::new(id).to_string());
    for reference in ["web", failed.as_str()] {
        let passed = logs(&state, reference).unwrap();
        let range = passed.range.unwrap();
        assert_eq!(passed.references, [failed.as_str()]);
        assert_eq!(
            (range.follow, range.tail, range.until_ns),
            (false, Some(100), None)
        );
    }
    for reference in ["db", "none", foreign.as_str(), running.as_str()] {
        let refused = logs(&state, reference).unwrap_err();
        assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{reference}");
    }
}

#[test]
fn a_token_without_the_right_reads_nothing() {
    let refused = logs(&with_token(false), "web").unwrap_err();
    assert!(refused.message().contains("--failure-logs"), "{refused}");
}

#[test]
fn the_right_ends_with_its_token() {
    let mut state = with_token(true);
    let (token, version) = (TOKEN, 2);
    let entry = Entry {
        changes: vec![Change::DeleteToken { token, version }],
        ..Entry::default()
    };
    assert!(state.apply(3, &entry).is_fully_applied());
    assert!(!state.reads_failure_logs(TOKEN));
}
