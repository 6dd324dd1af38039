//! Tests what the journal writes, and that it reads back as the last assignment.

use std::sync::Arc;

use futures_util::FutureExt;
use skep_proto::assignment::AssignedTask;
use skep_proto::difference::difference;
use skep_proto::ids::TaskId;
use skep_proto::image::RegistryAuth;
use skep_proto::task::TaskState;

use super::*;

fn with_tasks(count: u32) -> Assignment {
    let (mut assignment, task) = (
        Assignment::default(),
        crate::agent::tests::task(TaskState::Running),
    );
    assignment.generation.index = count.into();
    for id in (1..=count.into()).map(TaskId::new) {
        assignment
            .tasks
            .insert(id, Arc::new(AssignedTask { id, ..task.clone() }));
    }
    assignment
}

async fn open(tasks: u32) -> (tempfile::TempDir, Db) {
    let directory = tempfile::tempdir().unwrap();
    let db = Db::open(directory.path()).unwrap();
    db.keep_assignment(&with_tasks(tasks)).await.unwrap();
    (directory, db)
}

/// Returns the records afterwards.
async fn change(db: &Db, from: u32, next: Assignment) -> Vec<Vec<u8>> {
    db.keep_difference(&difference(&with_tasks(from), &next), &next)
        .await
        .unwrap();
    db.0.with(records).unwrap()
}

/// Returns the bytes that the only blocking thread has written.
async fn written() -> u64 {
    let read = tokio::task::spawn_blocking(|| std::fs::read_to_string("/proc/thread-self/io"));
    let text = read.await.unwrap().unwrap();
    text.lines()
        .find_map(|it| it.strip_prefix("wchar: ")?.parse().ok())
        .unwrap()
}

#[test]
fn one_more_task_writes_as_much_beside_2000_as_beside_200() {
    let cost = async |tasks| {
        let (_directory, db) = open(tasks).await;
        let before = written().await;
        for count in tasks..tasks + 4 {
            change(&db, count, with_tasks(count + 1)).await;
        }
        (written().await - before) / 4
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime
        .max_blocking_threads(1)
        .thread_keep_alive(std::time::Duration::from_secs(3600));
    runtime.build().unwrap().block_on(async {
        let (few, many) = (cost(200).await, cost(2000).await);
        assert!(many < 2 * few, "{few}, {many}");
    });
}

#[tokio::test]
async fn the_journal_is_compacted_and_survives_a_restart() {
    let (directory, db) = open(4).await;
    for count in 4..20 {
        let records = change(&db, count, with_tasks(count + 1)).await;
        assert!(records.concat().len() <= 2 * records[0].len());
        assert_eq!(db.assignment().unwrap(), Some(with_tasks(count + 1)));
    }
    db.keep_assignment(&with_tasks(20)).await.unwrap();
    assert_eq!(change(&db, 20, with_tasks(18)).await.len(), 2);
    db.close().await;
    let db = Db::open(directory.path()).unwrap();
    assert_eq!(db.assignment().unwrap(), Some(with_tasks(18)));
}

#[tokio::test]
async fn a_write_whose_caller_has_gone_is_no_base_for_the_next() {
    let (_directory, db) = open(20).await;
    db.keep_assignment(&with_tasks(30)).now_or_never();
    change(&db, 20, with_tasks(21)).await;
    assert_eq!(db.assignment().unwrap(), Some(with_tasks(21)));
}

#[tokio::test]
async fn a_single_record_is_newer_than_the_journal_until_the_next_write() {
    let (_directory, db) = open(20).await;
    let record = encode(&wire::Assignment::from(&with_tasks(3)));
    db.put(ASSIGNMENT, record).await.unwrap();
    assert_eq!(db.assignment().unwrap(), Some(with_tasks(3)));

    change(&db, 3, with_tasks(4)).await;
    assert_eq!(db.get(ASSIGNMENT).unwrap(), None);
    assert_eq!(db.assignment().unwrap(), Some(with_tasks(4)));
}

#[tokio::test]
async fn a_difference_is_stored_without_credentials() {
    let (_directory, db) = open(20).await;
    let mut next = with_tasks(21);
    let auth = RegistryAuth {
        identity_token: "token".to_owned(),
        ..RegistryAuth::default()
    };
    Arc::make_mut(next.tasks.values_mut().next().unwrap()).auth = Some(Arc::new(auth));
    assert_eq!(change(&db, 20, next).await.len(), 2);
    assert_eq!(db.assignment().unwrap(), Some(with_tasks(21)));
}
