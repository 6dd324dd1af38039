//! Changes a tree at random, and compares its copy after each pass.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt, symlink};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::differences::BLOCK;
use super::*;
use crate::volumes::transfer::lease::testing::{Mapping, renew_lease};
use crate::volumes::transfer::tests::{bytes_read, shell};

/// Describes each entry with all that a copy keeps.
fn describe(path: &Path) -> BTreeMap<PathBuf, String> {
    let mut entries = BTreeMap::new();
    let mut note = |node: &Node, visit: Visit<'_>| {
        let content = match visit {
            Visit::File => fs::read(by_descriptor(&node.handle))?,
            _ => node.link_target()?,
        };
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &content);
        let (attributes, xattrs) = (Attributes::of(&node.about), node.xattrs(is_copied)?);
        let text = format!("{visit:?} {digest:?} {attributes:?} {xattrs:?}");
        entries.insert(node.path.clone(), text);
        Ok(())
    };
    open_tree(path).unwrap().walk(path, &mut note).unwrap();
    entries
}

/// Many of these changes fail, for example for a missing directory.
fn change(root: &Path, random: &mut StdRng) -> io::Result<()> {
    let names = ["a", "b", "c", "a/a", "a/b", "b/a", "a/a/a"];
    let [path, other] = [(); 2].map(|()| root.join(names[random.random_range(0..names.len())]));
    let open = || {
        let mut options = File::options();
        options.write(true).create(true).truncate(false).open(&path)
    };
    let offset = random.random_range(0..4 * BLOCK as u64);
    match random.random_range(0..11) {
        0..=2 => open()?.write_all_at(&random.random::<[u8; 32]>(), offset),
        3 => open()?.set_len(offset),
        4 => fs::create_dir(path),
        5 => fs::rename(path, other),
        6 => fs::hard_link(path, other),
        7 => symlink("nowhere/at/all", path),
        8 => fs::set_permissions(
            path,
            fs::Permissions::from_mode(0o700 | random.random_range(0..64)),
        ),
        9 if offset % 2 == 0 => Ok(rustix::fs::removexattr(path, "user.note")?),
        9 => Ok(rustix::fs::setxattr(
            path,
            "user.note",
            b"x",
            rustix::fs::XattrFlags::empty(),
        )?),
        _ => tree::remove(&path),
    }
}

#[test]
fn the_copy_equals_its_source_also_after_interrupted_passes() {
    for seed in 0..40 {
        let [source, staging] = directories();
        let (mut random, mut mirror) = (StdRng::seed_from_u64(seed), Mirror::default());
        if seed % 2 == 0 {
            mirror.track(source.path());
        }
        for round in 0..30 {
            for _ in 0..4 {
                let _ = change(source.path(), &mut random);
            }

            // Otherwise the next pass would visit the changed files even without an event.
            if seed % 2 == 0 {
                settle(staging.path());
            }
            let steps = Cell::new(random.random_range(0..30_u32));
            let interrupt = || {
                let left = steps.get().checked_sub(1);
                steps.set(left.ok_or(io::ErrorKind::TimedOut)?);
                Ok(())
            };
            match mirror.update(
                source.path(),
                staging.path(),
                "copy".as_ref(),
                Writers::Running,
                &interrupt,
            ) {
                Ok(()) => assert_eq!(
                    describe(&staging.path().join("copy")),
                    describe(source.path()),
                    "seed {seed}, round {round}"
                ),
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::TimedOut, "{error}"),
            }
        }
    }
}

#[test]
fn an_open_file_is_not_skipped_without_a_freeze_and_its_unchanged_copy_is_not_touched() {
    let [source, staging] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let path = source.path().join("file");
    let writer = File::create(&path).unwrap();
    writer.write_all_at(b"rows", 1 << 40).unwrap();
    while !file_times::is_settled(&path.metadata().unwrap()) {
        std::thread::yield_now();
    }

    let mut mirror = Mirror::default();
    let mut pass = || {
        mirror
            .update(
                &path,
                staging.path(),
                "copy".as_ref(),
                Writers::Running,
                &|| Ok(()),
            )
            .unwrap();
        Stamp::of(&staging.path().join("copy").metadata().unwrap())
    };
    assert_eq!(pass(), pass());
    assert!(mirror.stamps.is_empty());
}

#[test]
fn a_change_behind_a_frozen_pass_is_noticed() {
    let changes = [
        (":", false),
        ("cat old sub/new", false),
        ("echo more >>old", true),
        ("echo more >>sub/new", true),
        ("touch sub/other", true),
        ("rm old", true),
    ];
    for (change, is_disturbed) in changes {
        let [source, staging] = directories();
        let mut mirror = Mirror::default();
        mirror.track(source.path());
        for (script, writers) in [
            ("mkdir sub; echo 1 >old; echo 1 >moved", Writers::Running),
            ("mv moved sub/new; echo 2 >>sub/new", Writers::Frozen),
        ] {
            shell(source.path(), script);
            settle(staging.path());
            let name = "copy".as_ref();
            let pass = mirror.update(source.path(), staging.path(), name, writers, &|| Ok(()));
            pass.unwrap();
        }

        shell(source.path(), change);
        assert_eq!(
            mirror.was_disturbed(source.path()),
            is_disturbed,
            "{change}"
        );
    }
}

/// The usual temporary directory may be in memory, where no change is tracked.
fn directories() -> [tempfile::TempDir; 2] {
    [(); 2].map(|()| tempfile::tempdir_in("/var/tmp").unwrap())
}

/// Waits until all changes so far are in the past for the clock of file times.
fn settle(directory: &Path) {
    let now = tempfile::tempfile_in(directory)
        .unwrap()
        .metadata()
        .unwrap();
    while !file_times::is_settled(&now) {
        std::thread::yield_now();
    }
}

#[test]
fn a_tracked_pass_visits_what_may_have_changed_or_all_after_lost_events() {
    let [source, staging] = directories();
    let shell = |script: &str| {
        let mut command = std::process::Command::new("sh");
        command
            .args(["-ec", script])
            .arg(staging.path())
            .current_dir(&source);
        assert!(command.status().unwrap().success());
    };
    let pass = |mirror: &mut Mirror| {
        settle(staging.path());
        let steps = Cell::new(0);
        let count = || {
            steps.set(steps.get() + 1);
            Ok(())
        };
        mirror
            .update(
                source.path(),
                staging.path(),
                "copy".as_ref(),
                Writers::Running,
                &count,
            )
            .unwrap();
        assert_eq!(
            describe(&staging.path().join("copy")),
            describe(source.path())
        );
        steps.get()
    };
    shell("seq 300 | xargs touch; mkdir -p a/b; touch a/b/c");
    let mut mirror = Mirror::default();
    pass(&mut mirror);
    let writer = File::options()
        .write(true)
        .open(source.path().join("9"))
        .unwrap();
    mirror.track(source.path());
    pass(&mut mirror);

    // The top is entered and left, and the open file could be written through a mapping.
    assert_eq!(pass(&mut mirror), 3);
    drop(writer);
    for script in [
        "echo x >1",
        "rm 2",
        "mv a z",
        "echo x >z/b/c",
        "chmod 700 z/b",
        "ln 3 $0/link; echo x >$0/link; rm $0/link",
    ] {
        shell(script);
        assert!(pass(&mut mirror) < 20, "{script}");
    }

    shell("(cd $0; seq $(cat /proc/sys/fs/fanotify/max_queued_events) | xargs touch); echo x >4");
    assert!(pass(&mut mirror) > 300);
}

fn update(mirror: &mut Mirror, source: &Path, staging: &Path, writers: Writers) -> io::Result<()> {
    mirror.update(source, staging, "copy".as_ref(), writers, &|| Ok(()))
}

#[test]
fn a_pass_makes_no_open_of_the_service_fail() {
    let [source, staging] = directories();
    let path = source.path().join("file");
    fs::write(&path, "rows").unwrap();

    std::thread::scope(|scope| {
        let passes = scope.spawn(|| {
            for _ in 0..100 {
                let mut mirror = Mirror::default();
                update(&mut mirror, &path, staging.path(), Writers::Running).unwrap();
            }
        });
        let mut options = File::options();
        options.write(true).custom_flags(libc::O_NONBLOCK);
        while !passes.is_finished() {
            options.open(&path).unwrap();
        }
    });
}

#[test]
fn a_lease_of_the_service_is_broken_before_the_freeze_and_stays_so() {
    let [source, staging] = directories();
    let holder = File::create(source.path().join("file")).unwrap();
    holder.write_all_at(b"rows", 0).unwrap();
    assert!(renew_lease(&holder));
    let mut mirror = Mirror::default();
    let mut pass = |writers| update(&mut mirror, source.path(), staging.path(), writers);

    let error = pass(Writers::Frozen).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::WouldBlock);

    assert!(renew_lease(&holder));
    std::thread::scope(|scope| {
        let running = scope.spawn(|| pass(Writers::Running));
        while !running.is_finished() && renew_lease(&holder) {}
        running.join().unwrap().unwrap();
    });
    assert!(!renew_lease(&holder));
    pass(Writers::Frozen).unwrap();

    mirror.finish();
    assert_eq!(fs::read(staging.path().join("copy/file")).unwrap(), b"rows");
}

#[test]
fn a_file_that_is_opened_before_the_first_pass_comes_to_it_is_visited_again() {
    let [source, staging] = directories();
    let path = source.path().join("file");
    fs::write(&path, "rows").unwrap();
    let mut tracker = Tracker::start(source.path()).unwrap();
    tracker.take();

    // The daemon's own opens do not count.
    let mut service = std::process::Command::new("sh");
    service.args(["-c", r#": <>"$0""#]).arg(&path);
    assert!(service.status().unwrap().success());
    tracker.backlog();
    let mut register = |node: &Node, _: Visit<'_>| {
        tracker.register(node);
        Ok(())
    };
    let top = open_tree(source.path()).unwrap();
    top.walk(staging.path(), &mut register).unwrap();

    assert!(tracker.take().entries.contains_key(OsStr::new("file")));
}

/// Makes the passes of a capture.
fn capture(mirror: &mut Mirror, source: &Path, staging: &Path) {
    settle(staging);
    mirror.track(source);
    update(mirror, source, staging, Writers::Running).unwrap();
    mirror.note_freeze();
    update(mirror, source, staging, Writers::Frozen).unwrap();
    assert!(mirror.verify(&|| Ok(())).unwrap());
    mirror.finish();
    mirror.is_capture = true;
    assert_eq!(describe(&staging.join("copy")), describe(source));
}

#[test]
fn a_capture_is_current_until_any_change() {
    let [source, staging] = directories();
    let copy = staging.path().join("copy");
    let is_current = |mirror: &Mirror| mirror.is_current(source.path(), &copy, &|| Ok(()));
    let mut mirror = Mirror::default();
    shell(
        source.path(),
        "mkdir a; echo one >a/b; ln a/b twin; ln -s a link; touch -d @1 a a/b",
    );
    for script in [
        "echo two >a/b; touch -d @1 a/b",
        ": >a/new; touch -d @1 a",
        "rm a/new",
        "mv a/b a/c",
        "chmod 700 a",
        "chown -h 70 link",
        "rm twin",
    ] {
        capture(&mut mirror, source.path(), staging.path());
        assert!(is_current(&mirror), "{script}");
        shell(source.path(), script);
        assert!(!is_current(&mirror), "{script}");
    }

    // A pass without a freeze makes no capture.
    settle(staging.path());
    update(&mut mirror, source.path(), staging.path(), Writers::Running).unwrap();
    assert!(!is_current(&mirror));
}

#[test]
fn an_idle_database_is_read_again_only_if_it_can_write_without_a_trace() {
    const SIZE: u64 = 32 << 20;
    for (flags, is_mapped, is_read) in [
        (0, false, false),
        (0, true, true),
        (libc::O_DIRECT, false, true),
    ] {
        let [source, staging] = directories();
        let (path, copy) = (source.path().join("rows"), staging.path().join("copy"));
        fs::write(&path, vec![1; usize::try_from(SIZE).unwrap()]).unwrap();
        let mut options = File::options();
        let writer = options
            .read(true)
            .write(true)
            .custom_flags(flags)
            .open(&path)
            .unwrap();
        let _mapping = is_mapped.then(|| Mapping::of(&writer, libc::PROT_WRITE));
        let mut mirror = Mirror::default();
        capture(&mut mirror, source.path(), staging.path());

        let before = bytes_read();
        assert!(mirror.is_current(source.path(), &copy, &|| Ok(())));
        assert_eq!(
            bytes_read() - before >= SIZE,
            is_read,
            "{flags} {is_mapped}"
        );

        // To the comparison, this is like a write to the source that leaves its times.
        shell(
            &copy,
            "touch -r rows ../time; echo 2 | dd of=rows conv=notrunc; touch -r ../time rows",
        );
        assert_eq!(
            mirror.is_current(source.path(), &copy, &|| Ok(())),
            !is_read
        );
    }
}

#[test]
fn several_threads_copy_the_changes_of_a_large_file_with_holes() {
    let mut random = StdRng::seed_from_u64(1);
    let [source, copy] = [(); 2].map(|()| tempfile::tempfile().unwrap());
    let offsets = [(); 200].map(|()| random.random_range(0..100_u64 << 20));
    for (file, offsets) in [(&copy, &offsets[..100]), (&source, &offsets[100..])] {
        for offset in offsets.iter().chain(&[1 << 40]) {
            file.write_all_at(&random.random::<[u8; 32]>(), *offset)
                .unwrap();
        }
    }
    differences::check_equal(&source, &copy, &mut || Ok(())).unwrap_err();
    differences::update(&source, &copy, 4, &mut || Ok(())).unwrap();

    differences::check_equal(&source, &copy, &mut || Ok(())).unwrap();
    for offset in offsets.into_iter().chain([1 << 40]) {
        let [wanted, present] = [&source, &copy].map(|file| {
            let mut bytes = [0; 32];
            file.read_exact_at(&mut bytes, offset)
                .map(|()| bytes)
                .unwrap()
        });
        assert_eq!(wanted, present, "{offset}");
    }
}

/// A mirror that has made one pass over a large file on ext4.
struct LargeFile {
    directories: [tempfile::TempDir; 2],
    mirror: Mirror,
    writer: File,
}

impl LargeFile {
    const SIZE: u64 = 40 << 20;

    fn new() -> Option<Self> {
        let directories = directories();
        let path = directories[0].path().join("file");
        fs::write(&path, vec![7; Self::SIZE.try_into().unwrap()]).unwrap();
        let mut mirror = Mirror::default();
        mirror.track(directories[0].path());
        let mut large = Self {
            writer: File::options().write(true).open(path).unwrap(),
            directories,
            mirror,
        };
        large.pass(Writers::Running, &|| Ok(())).unwrap();

        let script = "test $(stat -f -c %T .) = ext2/ext3 && grep -qw tracefs /proc/filesystems";
        let mut check = std::process::Command::new("sh");
        let check = check
            .args(["-c", script])
            .current_dir(&large.directories[0]);
        if !check.status().unwrap().success() {
            println!("SKIPPED the trace of writes: it needs ext4 and tracefs");
            return None;
        }
        assert!(large.mirror.follows_writes());
        Some(large)
    }

    fn pass(&mut self, writers: Writers, interrupt: &Interrupt<'_>) -> io::Result<()> {
        let [source, staging] = self.directories.each_ref().map(tempfile::TempDir::path);
        self.mirror
            .update(source, staging, "copy".as_ref(), writers, interrupt)
    }

    fn is_equal(&self) -> bool {
        let [source, staging] = self.directories.each_ref().map(tempfile::TempDir::path);
        fs::read(source.join("file")).unwrap() == fs::read(staging.join("copy/file")).unwrap()
    }
}

#[test]
fn a_frozen_pass_compares_only_what_was_written_to_a_large_file() {
    let Some(mut large) = LargeFile::new() else {
        return;
    };
    let size = LargeFile::SIZE;
    for offset in [0, 4090, 20 << 20, size + 5] {
        large.writer.write_all_at(b"rows and more", offset).unwrap();
    }
    large.writer.set_len(size - 5000).unwrap();
    large.writer.set_len(size + 9000).unwrap();
    shell(
        large.directories[0].path(),
        "fallocate -p -o 1000000 -l 20000 file",
    );

    let steps = Cell::new(4_u32);
    let interrupt = || {
        steps.set(steps.get().checked_sub(1).ok_or(io::ErrorKind::TimedOut)?);
        Ok(())
    };
    assert!(large.pass(Writers::Frozen, &interrupt).is_err());
    let steps = Cell::new(0);
    let count = || {
        steps.update(|steps| steps + 1);
        Ok(())
    };
    large.pass(Writers::Frozen, &count).unwrap();
    assert!(large.is_equal());
    assert!(steps.get() < 16, "{} blocks and entries", steps.get());

    large.writer.write_all_at(b"later", 3 << 20).unwrap();
    assert!(large.mirror.verify(&|| Ok(())).unwrap());
}

/// Whether the kernel reports the end of direct I/O.
fn shows_direct_io(file: &File) -> bool {
    let name = format!("skep-test-{}", file.metadata().unwrap().ino());
    write_trace::WriteTrace::start(&name, file)
        .unwrap()
        .shows_direct_io
}

#[test]
fn only_a_writer_that_the_trace_cannot_follow_has_the_whole_file_compared() {
    let mapped = "python3 -c 'import mmap; file = open(\"file\", \"r+b\"); mmap.mmap(file.fileno(), 0)[36864] = 0'";
    let direct = "dd if=/dev/zero of=file bs=16k seek=9 count=1 oflag=direct conv=notrunc";
    for writer in [mapped, direct] {
        let Some(mut large) = LargeFile::new() else {
            return;
        };
        shell(large.directories[0].path(), writer);
        let steps = Cell::new(0);
        let count = || {
            steps.update(|steps| steps + 1);
            Ok(())
        };
        large.pass(Writers::Running, &count).unwrap();
        assert!(large.is_equal(), "{writer}");
        let is_followed = writer == direct && shows_direct_io(&large.writer);
        assert_eq!(steps.get() < 16, is_followed, "{writer}");
    }
}

#[test]
fn the_end_of_direct_io_is_reported_with_its_range() {
    let Some(large) = LargeFile::new().filter(|large| shows_direct_io(&large.writer)) else {
        return;
    };
    let about = large.writer.metadata().unwrap();
    let name = format!("skep-test-{}", about.ino());
    let mut trace = write_trace::WriteTrace::start(&name, &large.writer).unwrap();
    shell(
        large.directories[0].path(),
        "dd if=/dev/zero of=file bs=16k seek=20 count=1 oflag=direct conv=notrunc",
    );

    let mut seen = Vec::new();
    let mut note =
        |inode, touched| seen.extend((inode == (about.dev(), about.ino())).then_some(touched));
    trace.drain(&mut note).unwrap();
    assert_eq!(
        seen.last(),
        Some(&write_trace::Touched::Bytes(20 << 14..21 << 14)),
        "{seen:?}"
    );
}

#[test]
fn a_write_that_the_trace_misses_fails_the_verification_and_reaches_the_next_copy() {
    for is_verified in [true, false] {
        let Some(mut large) = LargeFile::new() else {
            return;
        };
        // No known write escapes the traces, so the copy is changed instead.
        let damage = "dd if=/dev/zero of=copy/file bs=4k seek=9 count=1 conv=notrunc";
        shell(large.directories[1].path(), damage);
        large.writer.write_all_at(b"rows", 0).unwrap();
        // The pass after this one proves the file's stamp.
        file_times::next_tick();
        large.mirror.note_freeze();
        large.pass(Writers::Running, &|| Ok(())).unwrap();
        large.pass(Writers::Frozen, &|| Ok(())).unwrap();
        assert!(!large.is_equal());

        if is_verified {
            assert!(!large.mirror.verify(&|| Ok(())).unwrap());
        } else {
            large.mirror.finish();
        }
        large.pass(Writers::Frozen, &|| Ok(())).unwrap();
        assert!(large.is_equal());
        assert!(large.mirror.verify(&|| Ok(())).unwrap());
    }
}

#[test]
fn a_large_file_on_xfs_is_cloned_again_only_if_the_trace_cannot_follow_it() {
    if !fs::read_to_string("/proc/filesystems")
        .unwrap()
        .contains("\txfs")
    {
        println!("SKIPPED the trace of writes on XFS: the kernel has not loaded it");
        return;
    }
    let [disk, _] = directories();
    let path = disk.path().to_owned();
    // The mount ends with the thread.
    let on_xfs = move || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        shell(
            &path,
            "mount --make-rprivate /; truncate -s 1G image; mkfs.xfs -q image; mkdir xfs; mount -o loop image xfs
             mkdir xfs/source xfs/staging; head -c 40M /dev/urandom >xfs/source/file",
        );
        let [source, staging] = ["xfs/source", "xfs/staging"].map(|name| path.join(name));
        let mut mirror = Mirror {
            clones: true,
            ..Mirror::default()
        };
        let pass = |mirror: &mut Mirror, writers| {
            let updated = mirror.update(&source, &staging, "copy".as_ref(), writers, &|| Ok(()));
            updated.unwrap();
            shell(&source, "cmp file ../staging/copy/file");
            File::open(staging.join("copy/file")).unwrap()
        };

        let write = "dd if=/dev/urandom of=file bs=4k count=1 conv=notrunc";
        let mapped = r#"python3 -c 'import mmap; file = open("file", "r+b"); mmap.mmap(file.fileno(), 0)[36864:36868] = b"rows"'"#;
        let mut copy = pass(&mut mirror, Writers::Running);
        for (writer, is_patched) in [
            (write.to_owned(), true),
            ("echo row >>file".to_owned(), true),
            (
                format!("{write} seek=9 oflag=direct"),
                shows_direct_io(&copy),
            ),
            ("fallocate -l 44M file".to_owned(), true),
            (mapped.to_owned(), false),
            ("fallocate -p -o 1000 -l 100 file".to_owned(), false),
            (
                "truncate -s 39M file; truncate -s 40M file".to_owned(),
                true,
            ),
        ] {
            mirror.track(&source);
            shell(&source, &format!("{write} seek=100"));
            pass(&mut mirror, Writers::Running);
            shell(&source, &writer);
            let before = std::mem::replace(&mut copy, pass(&mut mirror, Writers::Frozen));
            assert_eq!(
                before.metadata().unwrap().nlink() == 1,
                is_patched,
                "{writer}"
            );
            assert!(mirror.verify(&|| Ok(())).unwrap());
            mirror.finish();
        }
    };
    std::thread::spawn(on_xfs).join().unwrap();
}
