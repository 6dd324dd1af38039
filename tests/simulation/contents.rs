//! Revisions of a secret: their order, which tasks have which, and when one is deleted.

use skep_harness::world::files;
use skep_manager::dispatch::assign::assign;
use skep_manager::state::Change;
use skep_proto::file::{Content, File, FileId, Rotation};
use skep_proto::ids::{NodeId, SecretId};
use skep_proto::spec::FailureAction;
use skep_proto::task::TaskState;
use skep_proto::time::WallTime;

use crate::fixture::{Bench, edited, plain, running};

const FILE: FileId = files::FILES[0];

/// One task runs with the first revision.
fn using() -> Bench {
    let mut bench = running(1, 0, plain);
    files::at_first().for_each(|file| bench.put(file));
    let used = files::used(&bench.state, files::KEY, "/key");
    bench.edit(|it| {
        it.spec = edited(&it.spec, |spec| spec.task.container.secrets = vec![used]);
        (it.revision, it.template) = (2, 2);
        it.templates = [(2, it.spec.task.clone().into())].into();
    });
    bench.scale(1);
    bench.converge();
    bench
}

fn put(bench: &Bench, bytes: Option<usize>, how: impl FnOnce(&mut File)) -> Change {
    Change::PutFile {
        file: edited(bench.state.file(FILE).unwrap(), how),
        content: bytes.map(|bytes| Content::new(vec![0; bytes])),
    }
}

#[test]
fn revisions_are_added_one_at_a_time_with_their_content() {
    let mut bench = using();
    for (numbers, bytes, words) in [
        (&[1, 1][..], None, "the order"),
        (&[1, 2, 3], Some(8), "the order"),
        (&[1, 2], Some(7), "the content of"),
        (&[2], Some(8), "whose content is kept"),
    ] {
        let numbered = |file: &mut File| {
            file.revisions = vec![file.revisions[0].clone(); numbers.len()];
            file.revisions
                .iter_mut()
                .zip(numbers)
                .for_each(|(it, number)| it.number = *number);
        };
        bench.refuses(put(&bench, bytes, numbered), words);
    }
    let namesake = put(&bench, Some(8), |it| {
        (it.id, it.version) = (SecretId::new(9).into(), 0)
    });
    bench.refuses(namesake, "is taken by another secret");
    bench.put(put(&bench, None, |it| {
        it.spec.labels = [("a".into(), "b".into())].into()
    }));
    assert_eq!(bench.state.superseded().count(), 0);
}

#[test]
fn old_content_is_retained_while_an_update_may_roll_back() {
    let mut bench = using();
    bench.put(files::rotated(&bench.state, FILE, Rotation::Rolling).unwrap());
    let have = |bench: &Bench| [1, 2].map(|revision| bench.state.tasks_with(FILE, revision));
    assert_eq!(have(&bench), [1, 0]);
    bench.change(|it| it.task.container.secrets[0].revision = Some(2));
    bench.converge();
    assert_eq!(have(&bench), [0, 1]);
    assert!(bench.state.content(FILE, 1).is_some());
    bench.now = 60_000;
    let ends = bench.pass().changes;
    assert!(
        matches!(ends[..], [Change::Progressed { .. }]),
        "its end is committed first: {ends:?}"
    );
    bench.settle();
    assert_eq!(bench.state.content(FILE, 1), None);
}

#[test]
fn a_task_gets_template_inputs_if_a_file_is_a_template() {
    let mut bench = using();
    let warned = |bench: &Bench| {
        assign(&bench.state, NodeId::new(1), 1).tasks[&bench.only().id]
            .surroundings
            .is_some()
    };
    assert!(!warned(&bench));
    bench.put(put(&bench, None, |it| it.spec.template = true));
    assert!(warned(&bench));
}

#[test]
fn an_automatic_rollback_warns_of_revoked_content() {
    for revokes in [false, true] {
        let mut bench = using();
        bench.change(|it| {
            it.update.failure_action = FailureAction::Rollback;
            it.task.container.secrets[0].revision = Some(1);
        });
        bench.converge();
        bench.at(60_000);
        bench.change(|it| it.task.force += 1);
        bench.converge();
        if revokes {
            bench.put(put(&bench, Some(8), |file| {
                let mut next = file.revisions[0].clone();
                (next.number, next.rotation) = (2, Rotation::InPlace { signal: None });
                next.at = WallTime::from_unix_millis(u64::MAX);
                file.revisions.push(next);
            }));
        }
        bench.reports(&bench.only(), TaskState::Failed, Some(1));
        bench.settle();
        let why = bench.service().history.last().unwrap().why.clone();
        assert!(why.contains("failed"), "{why}");
        assert_eq!(why.contains("keeps its new content"), revokes, "{why}");
    }
}

#[test]
fn a_rollback_keeps_a_rotation_unless_that_is_all_that_failed() {
    for (has_new_version, content) in [(true, 2), (false, 1)] {
        let mut bench = using();
        bench.change(|it| {
            it.update.failure_action = FailureAction::Rollback;
            it.task.container.secrets[0].revision = Some(1);
        });
        bench.at(60_000);
        bench.put(files::rotated(&bench.state, FILE, Rotation::Rolling).unwrap());
        bench.revise(|it| it.task.container.secrets[0].revision = Some(2));
        if has_new_version {
            bench.revise(|it| it.task.force += 1);
        }
        bench.converge();

        bench.reports(&bench.only(), TaskState::Failed, Some(1));
        bench.converge();
        assert_eq!(bench.service().spec.task.force, 0);
        assert_eq!(bench.state.tasks_with(FILE, content), 1);
    }
}
