//! The last pass reads only the files that may have changed, and misses no change.

use std::fs::File;
use std::time::{Duration, Instant};

use super::*;
use crate::volumes::transfer::hashes::{self, FileHasher, Stamp};
use crate::volumes::transfer::open_files::OpenFiles;

const SIZE: u64 = 8 << 20;

/// Returns a rig with two large files, or `None` if its file system keeps no hashes.
fn filled() -> Option<Rig> {
    let rig = Rig::new();
    let script = format!("for f in a b; do head -c {SIZE} /dev/urandom >$f; done; ln a twin");
    shell(&rig.content("source"), &script);
    read::keeps_hashes(&rig.source.path_of("rows")).then_some(rig)
}

fn open_for_writing(path: &Path) -> File {
    File::options().read(true).write(true).open(path).unwrap()
}

/// Whether the hash of a file would be kept if it were read now.
fn is_kept(path: &Path) -> bool {
    let file = File::open(path).unwrap();
    let (about, mut hashes) = (file.metadata().unwrap(), FileHashes::default());
    FileHasher::start(&file, &about, &mut OpenFiles::default()).finish(&mut hashes);
    hashes.get(Stamp::of(&about)).is_some()
}

#[test]
fn the_last_pass_reads_only_what_has_changed_or_was_open_for_writing() {
    // A changed file is read on both nodes, and one that was only open on the source.
    for (is_open, is_changed, files_read) in [(false, false, 0), (true, false, 1), (false, true, 2)]
    {
        let Some(mut rig) = filled() else { return };
        let path = rig.content("source").join("b");
        let writer = is_open.then(|| open_for_writing(&path));
        rig.pass(false);
        drop(writer);
        if is_changed {
            let file = open_for_writing(&path);
            let modified = file.metadata().unwrap().modified().unwrap();
            file.write_all_at(b"changed", 0).unwrap();
            file.set_modified(modified).unwrap();
        }

        rig.source.seal("rows", &rig.party).unwrap();
        let before = bytes_read();
        assert!(rig.pass(true).0);
        let read = (bytes_read() - before) / SIZE;
        rig.assert_equal();
        // A child of another test may hold a descriptor for a moment, which costs a read.
        assert!(
            (files_read..=files_read + 1).contains(&read),
            "{is_open} {is_changed}: {read}"
        );
    }
}

#[test]
fn a_change_on_the_target_is_noticed_although_its_hash_was_kept() {
    let Some(mut rig) = filled() else { return };
    rig.pass(false);
    shell(
        &rig.content("target"),
        "touch -r b ../time; echo changed | dd of=b conv=notrunc; touch -r ../time b",
    );
    rig.source.seal("rows", &rig.party).unwrap();
    assert!(!rig.pass(true).0);
}

#[test]
fn a_write_in_the_same_tick_never_finds_a_kept_hash() {
    let Some(rig) = filled() else { return };
    let path = rig.content("source").join("small");
    fs::write(&path, [0]).unwrap();

    for round in 1..=50 {
        let file = File::open(&path).unwrap();
        let (about, mut hashes) = (file.metadata().unwrap(), FileHashes::default());
        FileHasher::start(&file, &about, &mut OpenFiles::default()).finish(&mut hashes);
        open_for_writing(&path).write_all_at(&[round], 0).unwrap();
        assert_eq!(hashes.get(Stamp::of(&file.metadata().unwrap())), None);
    }
}

#[test]
fn no_hash_is_kept_of_a_file_with_a_writer_or_on_tmpfs() {
    let Some(rig) = filled() else { return };
    let path = rig.content("source").join("b");
    let writer = open_for_writing(&path);
    assert!(!is_kept(&path));
    drop(writer);
    let deadline = Instant::now() + Duration::from_secs(10);
    while !is_kept(&path) {
        assert!(Instant::now() < deadline);
    }

    let disk = SmallDisk::at(rig.content("target"));
    assert!(!hashes::is_supported(&File::open(&disk.0).unwrap()));
}

#[test]
fn a_target_of_an_earlier_release_is_not_asked_for_an_incremental_digest() {
    let mut rig = Rig::new();
    rig.source.seal("rows", &rig.party).unwrap();
    let (_, entries, _) = rig.read(true);
    assert_eq!(entries[entries.len() - 2].entry, Some(Entry::Verify(false)));
}
