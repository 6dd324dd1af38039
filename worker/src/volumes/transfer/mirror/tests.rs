//! Changes a tree at random, and compares its copy after each pass.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::os::unix::fs::{PermissionsExt, symlink};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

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
    for seed in 0..20 {
        let [source, staging] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (mut random, mut mirror) = (StdRng::seed_from_u64(seed), Mirror::default());
        for round in 0..30 {
            for _ in 0..4 {
                let _ = change(source.path(), &mut random);
            }

            let steps = Cell::new(random.random_range(0..30_u32));
            let interrupt = || {
                let left = steps.get().checked_sub(1);
                steps.set(left.ok_or(io::ErrorKind::TimedOut)?);
                Ok(())
            };
            match mirror.update(source.path(), staging.path(), "copy".as_ref(), &interrupt) {
                Ok(_) => assert_eq!(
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
        let size = mirror.update(&path, staging.path(), "copy".as_ref(), &|| Ok(()));
        assert_eq!(size.unwrap(), (1 << 40) + 4);
        Stamp::of(&staging.path().join("copy").metadata().unwrap())
    };
    assert_eq!(pass(), pass());
    assert!(mirror.stamps.is_empty());
}
