//! Changes a tree at random, and compares its copy after each pass.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::volumes::transfer::lease::testing::renew_lease;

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
fn a_file_that_is_open_for_writing_is_never_skipped_and_its_unchanged_copy_is_not_touched() {
    let [source, staging] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let path = source.path().join("file");
    let writer = File::create(&path).unwrap();
    writer.write_all_at(b"rows", 1 << 40).unwrap();
    while !hashes::is_settled(&path.metadata().unwrap()) {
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
    while !hashes::is_settled(&now) {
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
