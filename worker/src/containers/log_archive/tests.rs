//! Tests which logs an archive gives up.

use super::*;

fn add(archive: &LogArchive, service: &str, ended_ms: u64, exit_code: i32, files: &[&str]) {
    let source = tempfile::tempdir().unwrap();
    for name in files {
        let file = fs::File::create(source.path().join(name)).unwrap();
        file.set_len(MIN_BYTES).unwrap();
    }
    let about = TaskLog {
        task: format!("{service}{ended_ms}"),
        service_id: service.to_owned(),
        service: service.to_owned(),
        name: format!("{service}.1"),
        ended_ms,
        exit_code,
        ..Default::default()
    };
    archive.keep(about, source.path());
}

fn tasks(archive: &LogArchive) -> Vec<String> {
    let logs = archive.logs(&|_| true).into_iter();
    logs.map(|(log, _)| log.task).collect()
}

#[test]
fn a_crash_loop_displaces_neither_its_first_failure_nor_another_service() {
    let root = tempfile::tempdir().unwrap();
    let archive = LogArchive::open(root.path().to_owned());
    add(&archive, "db", 1, 0, &[LOG]);
    add(&archive, "api", 2, 2, &[LOG]);
    for ended_ms in 3..20 {
        add(&archive, "api", ended_ms, 3, &[LOG]);
    }
    archive.trim(4 * MIN_BYTES, 20);

    let archive = LogArchive::open(root.path().to_owned());
    assert_eq!(tasks(&archive), ["db1", "api2", "api3", "api19"]);
    let [gap] = &archive.gaps()[..] else {
        panic!("{archive:?}")
    };
    assert_eq!(
        (gap.cause(), gap.of.as_ref().unwrap().ended_ms),
        (LogGapCause::Space, 18)
    );

    archive.trim(MAX_BYTES, MAX_AGE_MS + 3);
    assert_eq!(tasks(&archive), ["api3", "api19"]);
    archive.trim(0, 20);
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
}

#[test]
fn a_large_log_keeps_its_end() {
    let root = tempfile::tempdir().unwrap();
    let archive = LogArchive::open(root.path().to_owned());
    add(&archive, "api", 1, 1, &[LOG, "log.1", "log.2.gz", "record"]);
    archive.trim(MIN_BYTES, 1);

    let directory = root.path().join("api1");
    assert_eq!(files_in(&directory), [(directory.join(LOG), MIN_BYTES)]);
    assert!(!directory.join("record").exists());
}

#[test]
fn an_interrupted_or_repeated_removal_keeps_one_log() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("api1")).unwrap();
    fs::write(root.path().join("api1/log"), "half").unwrap();
    let archive = LogArchive::open(root.path().to_owned());
    add(&archive, "api", 1, 1, &[LOG]);
    add(&archive, "api", 1, 1, &[LOG]);
    add(&archive, "silent", 2, 1, &[]);
    assert_eq!(tasks(&archive), ["api1"]);
}

#[test]
fn a_log_with_a_damaged_description_is_kept_and_a_foreign_directory_is_left_alone() {
    let root = tempfile::tempdir().unwrap();
    add(
        &LogArchive::open(root.path().to_owned()),
        "api",
        1,
        1,
        &[LOG],
    );
    fs::write(root.path().join("api1").join(DESCRIPTION), [0xff]).unwrap();
    fs::create_dir(root.path().join("lost+found")).unwrap();

    let archive = LogArchive::open(root.path().to_owned());
    archive.trim(MAX_BYTES, WallTime::now().unix_millis());
    assert_eq!(tasks(&archive), ["api1"]);
    assert!(archive.path("api1").exists());

    archive.trim(0, 1);
    assert!(!archive.path("api1").exists());
    assert!(root.path().join("lost+found").exists());
}

/// A daemon would remove this log for its age, so only the archive is opened.
#[test]
fn a_log_that_release_00bbb07a_has_kept_is_read() {
    use skep_runtime::logs::{Next, Range, Reader};

    let root = tempfile::tempdir().unwrap();
    let packed = include_bytes!("../../../../tests/fixtures/00bbb07a/worker.tar.zst");
    let mut packed = tar::Archive::new(zstd::Decoder::new(&packed[..]).unwrap());
    packed.unpack(root.path()).unwrap();

    let archive = LogArchive::open(root.path().join(DIRECTORY));

    let logs = archive.logs(&|log| log.service == "gone");
    let [(_, path)] = &logs[..] else {
        panic!("{archive:?}")
    };
    let mut reader = Reader::open(path.clone(), Range::default()).unwrap();
    let Next::Records(records) = reader.read_on().unwrap() else {
        panic!("{} has no records", path.display())
    };
    assert_eq!(records.len(), 3);
}
