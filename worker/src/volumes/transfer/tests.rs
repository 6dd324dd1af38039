//! Transfers between two volume directories, without a network.

mod copiers;
mod reuse;
mod unchanged;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use skep_proto::ids::TaskId;
use skep_proto::spec::VolumeUse;
use skep_proto::wire;
use skep_proto::wire::volume_entry::Entry;
use tokio_util::sync::CancellationToken;

use super::hashes::FileHashes;
use super::read::Pass;
use super::sent::Sent;
use super::*;
use crate::volumes::moving::MovePeer;
use crate::volumes::{VolumeError, VolumeRequest, Volumes};

struct Rig {
    directory: tempfile::TempDir,
    source: Volumes,
    target: Volumes,
    party: MovePeer,
    sent: Sent,
    received: RefCell<FileHashes>,
    verification: Verification,
}

pub(super) fn shell(directory: &Path, script: &str) -> String {
    let ended = Command::new("sh")
        .args(["-ec", script])
        .current_dir(directory)
        .output()
        .unwrap();
    assert!(ended.status.success(), "{script}: {ended:?}");
    String::from_utf8_lossy(&ended.stdout).into_owned()
}

/// Returns the bytes that this thread has read.
pub(super) fn bytes_read() -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
    let line = counters
        .lines()
        .find_map(|line| line.strip_prefix("rchar: "));
    line.unwrap().parse().unwrap()
}

pub(super) fn acquire(volumes: &Volumes, task: u128) -> Result<(), VolumeError> {
    let wanted = VolumeUse {
        name: Some("rows".into()),
        no_copy: true,
        ..VolumeUse::default()
    };
    let request = VolumeRequest {
        task: TaskId::new(task),
        task_name: "db.1",
        wanted: &wanted,
        target: "/rows",
        layers: &[],
    };
    volumes.acquire(&request).map(drop)
}

impl Rig {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let [source, target] =
            ["source", "target"].map(|it| Volumes::open(&directory.path().join(it)).unwrap());
        source
            .create(
                Some("rows"),
                None,
                &BTreeMap::new(),
                &[("team".into(), "a".into())].into(),
            )
            .unwrap();
        let party = MovePeer {
            id: u64::MAX,
            peer: "other".into(),
        };
        assert!(target.expect("rows", &party).unwrap());
        Self {
            directory,
            source,
            target,
            party,
            sent: Sent::default(),
            received: RefCell::default(),
            verification: Verification::Incremental,
        }
    }

    fn content(&self, side: &str) -> PathBuf {
        let volumes = if side == "source" {
            &self.source
        } else {
            &self.target
        };
        volumes.path_of("rows")
    }

    fn read(&mut self, verify: bool) -> (wire::VolumeHeader, Vec<wire::VolumeEntry>, u64) {
        let request = wire::SendVolumeRequest {
            id: self.party.id,
            name: "rows".into(),
            target: None,
            verify,
        };
        let (pass, mut chunks) = (Pass::default(), Vec::new());
        let mut emit = |chunk| {
            chunks.push(chunk);
            Ok(())
        };
        self.sent = read::send(
            &self.source,
            &request,
            self.verification,
            &self.sent,
            &pass,
            &mut emit,
        )
        .unwrap();
        let header = chunks[0].header.clone().unwrap();
        (
            header,
            chunks.into_iter().flat_map(|it| it.entries).collect(),
            pass.sent.into_inner(),
        )
    }

    fn write(
        &self,
        header: wire::VolumeHeader,
        entries: &[wire::VolumeEntry],
    ) -> Result<bool, VolumeError> {
        write::receive(
            &self.target,
            &self.party,
            header,
            entries.iter().cloned(),
            &mut self.received.borrow_mut(),
            CancellationToken::new(),
        )
    }

    /// Returns whether the copy is verified, and the bytes that were sent.
    fn pass(&mut self, verify: bool) -> (bool, u64) {
        let (header, entries, sent) = self.read(verify);
        (self.write(header, &entries).unwrap(), sent)
    }

    /// Compares with other tools than the transfer's own digest.
    fn assert_equal(&self) {
        let list = "find . -printf '%p %y %m %U %G %T@ %l\\n' | sort; find . -type f -printf '%p %n %s\\n' | sort; \
                    find . -type f -size -99M -exec sha256sum {} + | sort";
        assert_eq!(
            shell(&self.content("source"), list),
            shell(&self.content("target"), list)
        );
    }
}

#[test]
fn every_kind_of_file_and_change_arrives() {
    let mut rig = Rig::new();
    let source = rig.content("source");
    shell(
        &source,
        "mkdir -p a/b was-dir/x; echo one >a/b/f; ln a/b/f twin; ln a/b/f split; ln -s /etc out; mkfifo fifo; : >empty; \
        echo x >gone; echo x >was-file; echo x >\"$(printf 'odd\\377\\n')\"; head -c 3000000 /dev/urandom >big; \
        truncate -s 100G sparse; echo end >>sparse; chown -h 70:71 a/b/f out .; chmod 4750 a/b/f; chmod 700 .",
    );
    let set = |name: &str| {
        rustix::fs::setxattr(
            source.join("big"),
            name,
            b"v",
            rustix::fs::XattrFlags::empty(),
        )
        .unwrap()
    };
    set("user.old");
    assert!(rig.pass(false).1 > 3_000_000);
    rig.assert_equal();
    assert!(
        fs::metadata(rig.content("target").join("sparse"))
            .unwrap()
            .blocks()
            < 1000
    );

    shell(
        &source,
        "rm -r gone was-dir was-file split; echo y >was-dir; mkdir was-file; echo two >split; echo more >>twin; ln big 0-first",
    );
    let big = fs::File::options()
        .write(true)
        .open(source.join("big"))
        .unwrap();
    big.write_all_at(b"changed", 1 << 20).unwrap();
    set("user.new");
    rustix::fs::removexattr(source.join("big"), "user.old").unwrap();
    rig.pass(false);
    rig.assert_equal();

    big.write_all_at(b"again", 1 << 20).unwrap();
    big.write_all_at(&vec![0; 256 << 10], 0).unwrap();
    big.set_len(2 << 20).unwrap();
    rig.source.seal("rows", &rig.party).unwrap();
    assert_eq!(
        rig.pass(true),
        (true, BLOCK),
        "only the changed block is sent"
    );
    rig.assert_equal();
    let names = skep_fs::attributes::xattr_names(
        &fs::File::open(rig.content("target").join("big")).unwrap(),
    )
    .unwrap();
    assert_eq!(names, [b"user.new"]);
    rig.target.install(&["rows".into()], &rig.party).unwrap();
    assert_eq!(rig.target.inspect("rows").unwrap().labels["team"], "a");
}

#[test]
fn a_renamed_file_is_not_sent_again() {
    let mut rig = Rig::new();
    let source = rig.content("source");
    shell(
        &source,
        "mkdir wal; for name in 1 2 3; do head -c 1M /dev/urandom >wal/$name; sleep 0.02; done",
    );
    assert_eq!(rig.pass(false), (false, 3 << 20));

    // The third keeps its size and its time, and gets other content.
    let other = "head -c 1M /dev/urandom >wal/6; touch -r wal/3 wal/6; rm wal/3";
    shell(&source, &format!("mv wal/1 wal/4; mv wal/2 wal/0; {other}"));
    assert_eq!(rig.pass(false), (false, 1 << 20));

    shell(&source, "mv wal/4 wal/7");
    rig.source.seal("rows", &rig.party).unwrap();
    assert_eq!(rig.pass(true), (true, 0));
    rig.assert_equal();
}

#[test]
fn holes_smaller_than_a_block_stay_holes() {
    let mut rig = Rig::new();
    let file = fs::File::create(rig.content("source").join("sparse")).unwrap();
    for index in 0..20 {
        file.write_all_at(b"x", index * BLOCK + 9000).unwrap();
    }
    file.write_all_at(&[1; 100_000], 0).unwrap();
    file.set_len(20 * BLOCK - 5).unwrap();
    rig.pass(false);
    // The second pass has to clear what the first has written.
    file.write_all_at(&[0; 90_000], 10).unwrap();
    rig.source.seal("rows", &rig.party).unwrap();
    assert!(rig.pass(true).0);
    rig.assert_equal();
    let blocks = |side| {
        rig.content(side)
            .join("sparse")
            .metadata()
            .unwrap()
            .blocks()
    };
    assert!(blocks("target") <= blocks("source"), "{}", blocks("target"));
}

#[test]
fn a_copy_that_differs_or_is_cut_off_is_never_installed() {
    for verification in [Verification::Full, Verification::Incremental] {
        differs_or_is_cut_off(Rig {
            verification,
            ..Rig::new()
        });
    }
}

fn differs_or_is_cut_off(mut rig: Rig) {
    shell(
        &rig.content("source"),
        "mkdir d; echo one >d/f; echo two >g",
    );
    rig.pass(false);
    rig.source.seal("rows", &rig.party).unwrap();
    shell(&rig.content("target"), "echo ONE >d/f");
    assert_eq!(rig.pass(true), (false, 0));
    rig.sent = Sent::default();
    let (header, entries, _) = rig.read(true);
    for cut in 0..entries.len() {
        let result = rig.write(header.clone(), &entries[..cut]);
        assert!(!matches!(result, Ok(true)), "{cut}");
        rig.target = Volumes::open(&rig.directory.path().join("target")).unwrap();
        assert!(rig.target.install(&["rows".into()], &rig.party).is_err());
        assert!(rig.target.names().unwrap().is_empty() && acquire(&rig.target, 1).is_err());
    }
    assert!(rig.write(header.clone(), &entries).unwrap());
    assert!(
        rig.write(header, &entries[..1]).is_err(),
        "a late transfer changes nothing"
    );
    assert!(!rig.target.expect("rows", &rig.party).unwrap());
    rig.assert_equal();
}

#[test]
fn entries_cannot_leave_the_volume() {
    let mut rig = Rig::new();
    let outside = rig.directory.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("kept"), "kept").unwrap();
    std::os::unix::fs::symlink(&outside, rig.content("source").join("out")).unwrap();
    rig.pass(false);
    let (header, ..) = rig.read(false);
    let link = |first: &[u8]| {
        Entry::Link(wire::HardLink {
            name: b"l".to_vec(),
            first: first.to_vec(),
        })
    };
    let absolute = outside.join("kept").into_os_string().into_encoded_bytes();
    for entry in [
        Entry::Create(b"out/kept".to_vec()),
        Entry::Patch(b"../../../outside/kept".to_vec()),
        Entry::Enter(b"..".to_vec()),
        link(b"out/kept"),
        link(b"../../../outside/kept"),
        link(&absolute),
    ] {
        let error = rig
            .write(header.clone(), &[wire::VolumeEntry { entry: Some(entry) }])
            .unwrap_err();
        assert!(!error.to_string().contains("interrupted"), "{error}");
    }
    assert_eq!(fs::read(outside.join("kept")).unwrap(), b"kept");
    assert_eq!(fs::metadata(outside.join("kept")).unwrap().nlink(), 1);
}

#[test]
fn the_source_is_closed_from_the_seal_until_an_abort_or_its_removal() {
    let rig = Rig::new();
    let (source, first) = (&rig.source, &rig.party);
    acquire(source, 1).unwrap();
    assert!(matches!(
        source.seal("rows", first),
        Err(VolumeError::InUse { .. })
    ));
    source.mark_stopped(TaskId::new(1));
    source.seal("rows", first).unwrap();
    assert!(matches!(
        acquire(source, 2),
        Err(VolumeError::Moving { .. })
    ));
    assert!(matches!(
        source.remove("rows"),
        Err(VolumeError::Moving { .. })
    ));
    source.reopen("rows", first).unwrap();
    assert!(source.seal("rows", first).is_err(), "a late seal");
    acquire(source, 2).unwrap();
    rig.target.discard("rows", first.id).unwrap();
    assert!(rig.target.list().unwrap().is_empty());

    let second = MovePeer {
        id: 2,
        ..first.clone()
    };
    source.mark_stopped(TaskId::new(2));
    source.seal("rows", &second).unwrap();
    source.reopen("rows", first).unwrap();
    assert!(source.retire("rows", &second).unwrap());
    source.reopen("rows", &second).unwrap();
    assert!(
        acquire(source, 3)
            .unwrap_err()
            .to_string()
            .contains("old copy")
    );
    assert!(
        source
            .expect(
                "rows",
                &MovePeer {
                    id: 3,
                    ..second.clone()
                }
            )
            .is_err(),
        "it is not overwritten"
    );
    source.remove("rows").unwrap();
    assert!(!source.retire("rows", &second).unwrap());
}

#[test]
fn a_volume_that_does_not_fit_is_refused_before_it_is_written() {
    let mut rig = Rig::new();
    let (header, entries, _) = rig.read(false);
    let error = rig
        .write(
            wire::VolumeHeader {
                bytes: u64::MAX,
                ..header
            },
            &entries,
        )
        .unwrap_err();
    assert!(error.to_string().contains("do not fit"), "{error}");
}

/// A small file system, which is unmounted when this is dropped.
struct SmallDisk(PathBuf);

impl Drop for SmallDisk {
    fn drop(&mut self) {
        nix::mount::umount2(&self.0, nix::mount::MntFlags::MNT_DETACH).unwrap();
    }
}

impl SmallDisk {
    fn at(path: PathBuf) -> Self {
        Self::of_size(path, "size=1m")
    }

    fn of_size(path: PathBuf, option: &str) -> Self {
        let (kind, flags) = (Some("tmpfs"), nix::mount::MsFlags::empty());
        nix::mount::mount(kind, &path, kind, flags, Some(option)).unwrap();
        Self(path)
    }

    fn fill(&self) {
        let error = fs::write(self.0.join("filler"), vec![1; 2 << 20]).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    }
}

#[test]
fn a_volume_moves_off_a_full_disk() {
    let mut rig = Rig::new();
    let disk = SmallDisk::at(rig.directory.path().join("source"));
    acquire(&rig.source, 1).unwrap();
    rig.source.mark_stopped(TaskId::new(1));
    shell(&rig.content("source"), "echo one >f");
    let aborted = MovePeer {
        id: 1,
        peer: "node-3.example".into(),
    };
    disk.fill();
    rig.source.seal("rows", &aborted).unwrap();
    let status = |rig: &Rig| rig.source.inspect("rows").unwrap().status;
    assert_eq!(status(&rig), "being moved to node-3.example");
    assert!(rig.source.is_leaving("rows").unwrap());
    rig.source.reopen("rows", &aborted).unwrap();
    assert!(rig.source.seal("rows", &aborted).is_err(), "a late seal");

    rig.source.seal("rows", &rig.party).unwrap();
    assert!(rig.pass(true).0);
    rig.assert_equal();
    assert!(rig.source.retire("rows", &rig.party).unwrap());
    rig.source = Volumes::open(&disk.0).unwrap();
    assert_eq!(status(&rig), "an old copy, moved to other");
    assert!(!rig.source.is_leaving("rows").unwrap());
    // The manual's way to reopen it.
    shell(&disk.0, "rm filler rows/move.*");
    assert!(!rig.source.retire("rows", &rig.party).unwrap());
    acquire(&rig.source, 2).unwrap();
}

#[test]
fn a_copy_that_fills_the_target_is_discarded() {
    let mut rig = Rig::new();
    let disk = SmallDisk::at(rig.directory.path().join("target"));
    assert!(rig.target.expect("rows", &rig.party).unwrap());
    shell(&rig.content("source"), "echo one >f");
    rig.pass(false);
    shell(&rig.content("source"), "head -c 3000000 /dev/urandom >big");
    let (header, entries, _) = rig.read(false);
    let error = rig.write(header.clone(), &entries).unwrap_err().to_string();
    assert!(error.contains("do not fit"), "{error}");
    // It has grown since it was measured.
    let header = wire::VolumeHeader { bytes: 0, ..header };
    let error = rig.write(header, &entries).unwrap_err().to_string();
    assert!(error.contains("No space left"), "{error}");
    rig.target.discard("rows", rig.party.id).unwrap();
    assert!(!disk.0.join("rows").exists());
    assert!(rig.target.expect("rows", &rig.party).unwrap());
    assert_eq!(shell(&rig.content("target"), "ls"), "", "nothing is kept");
}
