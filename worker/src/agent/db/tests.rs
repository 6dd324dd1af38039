//! Tests the state that survives a restart.

use std::sync::Arc;

use nix::mount::MsFlags;
use skep_proto::assignment::{Assignment, Generation};
use skep_proto::file::{FileId, FileKind};
use skep_proto::time::WallTime;
use skep_proto::view::View;

use super::*;
use crate::agent::step::{Cause, Ending, Stage};

fn reopened(directory: &tempfile::TempDir, db: Db) -> Db {
    drop(db);
    Db::open(directory.path()).unwrap()
}

#[tokio::test]
async fn the_assignment_and_the_managers_are_persisted() {
    let directory = tempfile::tempdir().unwrap();
    let db = Db::open(directory.path()).unwrap();
    assert_eq!(db.assignment().unwrap(), None);
    assert!(db.managers().unwrap().is_empty());
    let assignment = Assignment {
        generation: Generation {
            incarnation: 1,
            term: 2,
            index: 3,
        },
        view: Arc::new(View {
            data_path_port: 4789,
            ..View::default()
        }),
        ..Assignment::default()
    };
    db.keep_assignment(&assignment).await.unwrap();
    let managers: Vec<SocketAddr> = vec!["10.0.0.1:2377".parse().unwrap()];
    db.keep_managers(&managers).await.unwrap();
    let db = reopened(&directory, db);
    assert_eq!(db.assignment().unwrap(), Some(assignment));
    assert_eq!(db.managers().unwrap(), managers);
}

#[tokio::test]
async fn task_exits_persist_until_they_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let db = Db::open(directory.path()).unwrap();
    let now = Moment::default();
    let ended = Local {
        stage: Stage::Removed(Ending {
            cause: Cause::Exited(143),
            error: "why".to_owned(),
        }),
        since: WallTime::from_unix_millis(9),
        stopped: Some(now),
        killed: false,
        unwell: Some("unhealthy".into()),
        files: [
            (FileId::new(FileKind::Secret, 3), 2),
            (FileId::new(FileKind::Config, 3), 7),
        ]
        .into(),
        ..Local::default()
    };
    let stopping = Local {
        stage: Stage::Running { pid: 1 },
        killed: true,
        ..Local::default()
    };
    db.keep_task(TaskId::new(1), &ended).await.unwrap();
    db.keep_task(TaskId::new(2), &stopping).await.unwrap();
    let db = reopened(&directory, db);
    let found = db.tasks(now).unwrap();
    assert_eq!(found.first(), Some(&(TaskId::new(1), ended)));
    assert!(found[1].1.killed && found[1].1.stage == Stage::Absent);
    db.forget_task(TaskId::new(1)).await.unwrap();
    db.forget_task(TaskId::new(2)).await.unwrap();
    assert!(reopened(&directory, db).tasks(now).unwrap().is_empty());
}

#[tokio::test]
async fn a_record_of_a_later_release_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let db = Db::open(directory.path()).unwrap();
    let later = |writing: &redb::WriteTransaction| {
        let mut table = writing.open_table(SINGLE)?;
        table.insert(ASSIGNMENT, [3, 0].as_slice())?;
        Ok(())
    };
    db.write("test", later).await.unwrap();
    drop(db);
    let refused = Db::open(directory.path()).unwrap_err().to_string();
    assert!(
        refused.contains("version 3") && refused.contains(FILE),
        "{refused}"
    );
    assert!(Db::exists(directory.path()));
}

#[tokio::test]
async fn a_write_refused_by_a_full_disk_is_saved_later() {
    let directory = tempfile::tempdir().unwrap();
    let none = None::<&str>;
    let (kind, size) = (Some("tmpfs"), Some("size=8m"));
    nix::mount::mount(none, directory.path(), kind, MsFlags::empty(), size).unwrap();
    let db = Db::open(directory.path()).unwrap();
    let (filler, kept) = (directory.path().join("filler"), Local::default());
    let full = std::fs::write(&filler, vec![1; 16 << 20]);
    assert!(full.is_err(), "the disk is full");
    let large = Local {
        unwell: Some("x".repeat(100_000)),
        ..Local::default()
    };
    let mut refused = None;
    for number in 0..1_000 {
        if let Err(error) = db.keep_task(TaskId::new(number), &large).await {
            refused = Some(error.to_string());
            break;
        }
    }
    let refused = refused.expect("nothing fits for ever");
    assert!(refused.contains("save a task"), "{refused}");
    let last = TaskId::new(5_000);
    assert!(db.managers().is_ok(), "it can be read");
    std::fs::remove_file(&filler).unwrap();
    db.keep_task(last, &kept).await.unwrap();
    let tasks = db.tasks(Moment::default()).unwrap();
    assert!(tasks.iter().any(|(task, _)| *task == last));
    drop(db);
    nix::mount::umount(directory.path()).unwrap();
}

/// Records in the positional format.
const OLD_TASK: &[u8] =
    b"\x01\x09\x01\x00\x01\x00\x9e\x02\x03why\x01\x00\x01\x03bad\x01\x03\x02\x01\x03\x07";
const OLD_MANAGERS: &[u8] = b"\x01\x01\x00\x0a\x00\x00\x01\xc9\x12";
const OLD_DRILL: &[u8] = b"\x01\x05\x06\x07\x01\x01\x08\x09\x02no";

fn raw(db: &Db) -> [Vec<u8>; 3] {
    let task = db.0.with(|database| {
        let table = database.begin_read()?.open_table(TASKS)?;
        Ok(table.get(1)?.unwrap().value().to_vec())
    });
    let single = |key| db.get(key).unwrap().unwrap();
    [task.unwrap(), single(MANAGERS), single(DRILL)]
}

#[tokio::test]
async fn positional_records_are_migrated_on_opening() {
    let directory = tempfile::tempdir().unwrap();
    let db = Db::open(directory.path()).unwrap();
    let now = Moment::default();
    let task = Local {
        stage: Stage::Removed(Ending {
            cause: Cause::Exited(143),
            error: "why".to_owned(),
        }),
        since: WallTime::from_unix_millis(9),
        stopped: Some(now),
        unwell: Some("bad".into()),
        files: [
            (FileId::new(FileKind::Secret, 3), 2),
            (FileId::new(FileKind::Config, 3), 7),
        ]
        .into(),
        ..Local::default()
    };
    let managers: Vec<SocketAddr> = vec!["10.0.0.1:2377".parse().unwrap()];
    let drill = DrillRecord {
        id: 5,
        accepted_ms: 6,
        fuse_ms: 7,
        restarts: true,
        undone: Some(UndoneRecord {
            failed_after_ms: 8,
            undone_after_ms: 9,
            error: "no".into(),
        }),
    };
    let write = async |db: &Db| {
        db.keep_task(TaskId::new(1), &task).await.unwrap();
        db.keep_managers(&managers).await.unwrap();
        db.keep_drill(&drill).await.unwrap();
    };
    let reads_back = |db: &Db| {
        assert_eq!(db.tasks(now).unwrap(), [(TaskId::new(1), task.clone())]);
        assert_eq!(db.managers().unwrap(), managers);
        assert_eq!(db.drill().unwrap().as_ref(), Some(&drill));
    };
    let positional = |writing: &redb::WriteTransaction| {
        writing.open_table(TASKS)?.insert(1, OLD_TASK)?;
        let mut single = writing.open_table(SINGLE)?;
        single.insert(MANAGERS, OLD_MANAGERS)?;
        single.insert(DRILL, OLD_DRILL)?;
        single.remove(MIGRATED)?;
        Ok(())
    };
    db.write("test", positional).await.unwrap();
    reads_back(&db);

    let db = reopened(&directory, db);
    let migrated = raw(&db);
    assert!(
        migrated
            .iter()
            .all(|record| record[0] == Format::Tagged as u8)
    );
    assert!(db.get(MIGRATED).unwrap().is_some());
    reads_back(&db);
    write(&db).await;
    assert_eq!(raw(&db), migrated);
}

#[test]
fn a_field_of_a_later_release_is_skipped() {
    let record = TaskRecord::from_bytes(OLD_TASK).unwrap();
    let mut bytes = record.to_bytes();
    // Tag 15, the number 1.
    bytes.extend([15 << 3, 1]);
    assert_eq!(TaskRecord::from_bytes(&bytes).unwrap(), record);
}

#[tokio::test]
async fn a_damaged_file_is_set_aside_and_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(FILE);
    let aside = directory.path().join("worker.redb.damaged");
    let db = Db::open(directory.path()).unwrap();
    db.keep_task(TaskId::new(1), &Local::default())
        .await
        .unwrap();
    drop(db);
    let good = std::fs::read(&path).unwrap();
    let mut overwritten = good.clone();
    overwritten[4096..].fill(0xa5);
    for damaged in [
        &good[..good.len() / 2],
        &good[..100],
        &good[..5],
        &overwritten,
        b"not a database",
    ] {
        std::fs::write(&path, damaged).unwrap();
        let db = Db::open(directory.path()).unwrap();
        assert_eq!(db.tasks(Moment::default()).unwrap(), []);
        std::fs::remove_file(&aside).unwrap();
    }
    std::fs::write(&path, good).unwrap();
    let db = Db::open(directory.path()).unwrap();
    assert_eq!(db.tasks(Moment::default()).unwrap().len(), 1);
    assert!(Db::open(directory.path()).is_err(), "it is in use");
    assert!(!aside.exists(), "a database that is in use is not damaged");
}

#[tokio::test]
async fn a_changed_byte_is_noticed_after_a_crash_and_after_a_clean_stop() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(FILE);
    let id = TaskId::new(0x1122_3344_5566_7788_99aa_bbcc_ddee_ff01);
    let db = Db::open(directory.path()).unwrap();
    db.keep_task(id, &Local::default()).await.unwrap();
    let crashed = std::fs::read(&path).unwrap();
    drop(db);
    let stopped = std::fs::read(&path).unwrap();
    let tasks_in = |bytes: &[u8]| {
        std::fs::write(&path, bytes).unwrap();
        let tasks = Db::open(directory.path()).unwrap().tasks(Moment::default());
        Vec::from_iter(tasks.unwrap().into_iter().map(|(id, _)| id))
    };
    for mut bytes in [crashed, stopped] {
        assert_eq!(tasks_in(&bytes), [id]);
        let key = id.bits().to_le_bytes();
        let at = bytes.windows(16).position(|it| it == key).unwrap();
        bytes[at] ^= 1;
        assert_eq!(tasks_in(&bytes), []);
    }
}

#[tokio::test]
async fn concurrent_writes_are_all_durable_and_keep_their_order() {
    let directory = tempfile::tempdir().unwrap();
    let db = Db::open(directory.path()).unwrap();
    let local = Local::default();
    let saved = (0..300).map(|task| db.keep_task(TaskId::new(task), &local));
    let deleted = (0..100).map(|task| db.forget_task(TaskId::new(task)));
    let all = saved
        .map(futures_util::future::Either::Left)
        .chain(deleted.map(futures_util::future::Either::Right));
    // The first poll queues each write.
    let all: futures_util::stream::FuturesOrdered<_> = all.collect();
    futures_util::TryStreamExt::try_collect::<Vec<()>>(all)
        .await
        .unwrap();
    let tasks = reopened(&directory, db).tasks(Moment::default()).unwrap();
    assert!(tasks.iter().map(|(task, _)| task.bits()).eq(100..300));
}
