//! The property that all copiers share: a random tree arrives with all that the copier's format can hold.

use std::ffi::OsStr;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};
use skep_fs::archive::{Mounts, Owners, Root};
use skep_fs::attributes::xattrs_at;
use skep_image::layer_tar::LayerTar;
use skep_image::unpack::{Kind, Limits, Unpacking};

use super::*;
use crate::volumes::fill;

const CAPABILITY: &str = "security.capability";
const USER: &str = "user.note";
const ACL: &str = "system.posix_acl_access";
const DEFAULT_ACL: &str = "system.posix_acl_default";
/// Only sparse files are this long.
const SPARSE: u64 = 3 << 20;

struct Copier {
    name: &'static str,
    /// Copies the source volume, and returns where the copy is. It may use the empty directory.
    copy: fn(&mut Rig, PathBuf) -> PathBuf,
    /// Whether it keeps holes and nanoseconds, which Docker's archives do not.
    is_exact: bool,
    xattrs: &'static [&'static str],
}

const ALL: &[&str] = &[CAPABILITY, USER, ACL, DEFAULT_ACL];
#[rustfmt::skip]
const COPIERS: [Copier; 5] = [
    Copier { name: "layer", copy: layer, is_exact: false, xattrs: ALL },
    Copier { name: "cp", copy: cp, is_exact: false, xattrs: &[CAPABILITY] },
    Copier { name: "fill", copy: populate, is_exact: true, xattrs: ALL },
    Copier { name: "backup", copy: backup, is_exact: true, xattrs: ALL },
    Copier { name: "transfer", copy: transfer, is_exact: true, xattrs: ALL },
];

fn layer(rig: &mut Rig, empty: PathBuf) -> PathBuf {
    let mut bytes = Vec::new();
    let mut archive = LayerTar::new(&mut bytes);
    archive.append_upper(&rig.content("source"), &[]).unwrap();
    archive.finish().unwrap();
    let mut child = Unpacking::start(&empty, Kind::Layer, Limits::default()).unwrap();
    child.write_all(&bytes).unwrap();
    child.finish().unwrap();
    empty
}

fn cp(rig: &mut Rig, empty: PathBuf) -> PathBuf {
    let [from, to] = [&rig.content("source"), &empty].map(|it| Root::open(it).unwrap());
    let (top, mut bytes) = (Path::new("."), Vec::new());
    from.pack(top, top, Mounts::With, &mut bytes).unwrap();
    to.unpack(top, Owners::Archive, &mut &*bytes).unwrap();
    empty
}

fn populate(rig: &mut Rig, empty: PathBuf) -> PathBuf {
    let image = fs::File::open(rig.content("source")).unwrap();
    assert!(fill::copy(image.as_fd(), "/", &empty, 1).unwrap());
    fill::settle(&empty, 1).unwrap();
    empty
}

fn backup(rig: &mut Rig, _: PathBuf) -> PathBuf {
    let mut bytes = Vec::new();
    rig.source.back_up("rows", &mut bytes).unwrap();
    assert_eq!(rig.source.restore("copy", &mut &*bytes).unwrap(), 0);
    rig.source.path_of("copy")
}

fn transfer(rig: &mut Rig, _: PathBuf) -> PathBuf {
    // The second pass creates entries in directories that have their default ACL.
    rig.pass(false);
    rig.source.seal("rows", &rig.party).unwrap();
    assert!(rig.pass(true).0);
    rig.content("target")
}

fn create_file(path: &Path, rng: &mut StdRng) {
    let file = fs::File::create(path).unwrap();
    let size = *[0, 1, 511, 512, 513, 300_000, SPARSE].choose(rng).unwrap();
    file.set_len(size).unwrap();
    let (pieces, length) = if size == SPARSE {
        (rng.random_range(0..4), 5000)
    } else {
        (1, size)
    };
    for _ in 0..pieces {
        let mut bytes = vec![0_u8; usize::try_from(length).unwrap()];
        rng.fill(&mut bytes[..]);
        let offsets = [0, rng.random_range(0..=size - length), size - length];
        file.write_all_at(&bytes, *offsets.choose(rng).unwrap())
            .unwrap();
    }
}

fn set_attributes(path: &Path, rng: &mut StdRng) {
    let mut id = || [0, 70, 3_000_000_000].choose(rng).copied();
    lchown(path, id(), id()).unwrap();
    let about = path.symlink_metadata().unwrap();
    // The owner, user 7, the group, the mask and others.
    let acl = [1, 2, 4, 16, 32].map(|tag| [tag, 0, 5, 0, 7, 0, 0, 0]);
    let acl = [&[2, 0, 0, 0], acl.as_flattened()].concat();
    let (file, either) = (about.is_file(), about.is_file() || about.is_dir());
    for (name, is_possible, value) in [
        (
            CAPABILITY,
            file,
            [&[1, 0, 0, 2][..], &[b'\n', 0, 0, 0], &[0; 12]].concat(),
        ),
        (USER, either, b"\0\n=".repeat(rng.random_range(0..200))),
        (ACL, !about.is_symlink(), acl.clone()),
        (DEFAULT_ACL, about.is_dir(), acl),
    ] {
        if is_possible && rng.random_bool(0.3) {
            rustix::fs::setxattr(path, name, &value, XattrFlags::empty()).unwrap();
        }
    }
    if !about.is_symlink() {
        let mode = fs::Permissions::from_mode(rng.random_range(0..=0o7777));
        fs::set_permissions(path, mode).unwrap();
    }
    let time = Timespec {
        tv_sec: rng.random_range(0..2_000_000_000),
        tv_nsec: rng.random_range(0..1_000_000_000),
    };
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
}

fn create_tree(root: PathBuf, rng: &mut StdRng) {
    let (mut directories, mut others) = (vec![root], Vec::<PathBuf>::new());
    for number in 0..40 {
        let stems: [&[u8]; 4] = [b"a", b"z \xff\n=", &[b'n'; 97], &[b'l'; 200]];
        let name = [*stems.choose(rng).unwrap(), number.to_string().as_bytes()].concat();
        let path = directories
            .choose(rng)
            .unwrap()
            .join(OsStr::from_bytes(&name));
        let node =
            |kind, device| rustix::fs::mknodat(CWD, &path, kind, Mode::RUSR, device).unwrap();
        match rng.random_range(0..12) {
            0..3 => {
                fs::create_dir(&path).unwrap();
                directories.push(path);
                continue;
            }
            3 | 4 if !others.is_empty() => {
                fs::hard_link(others.choose(rng).unwrap(), &path).unwrap()
            }
            5 => symlink("/../a//".repeat(rng.random_range(1..30)), &path).unwrap(),
            6 => node(FileType::Fifo, 0),
            7 => node(FileType::BlockDevice, rustix::fs::makedev(259, 70_000)),
            _ => create_file(&path, rng),
        }
        others.push(path);
    }
    for path in others.iter().chain(&directories[1..]) {
        set_attributes(path, rng);
    }
}

/// Describes each entry below `root` without the code that is tested.
fn describe(root: &Path, copier: &Copier) -> Vec<String> {
    let (mut lines, mut first_names, mut pending) =
        (Vec::new(), BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = pending.pop() {
        let (about, name) = (
            path.symlink_metadata().unwrap(),
            path.strip_prefix(root).unwrap(),
        );
        if about.is_dir() {
            let mut inner = Vec::from_iter(path.read_dir().unwrap().map(|it| it.unwrap().path()));
            inner.sort();
            pending.extend(inner);
        }
        let xattrs = Vec::from_iter(copier.xattrs.iter().map(|name| {
            let mut value = [0; 1024];
            let length = rustix::fs::lgetxattr(&path, *name, &mut value[..]);
            length.ok().map(|it| value[..it].to_vec())
        }));
        let content = about
            .is_file()
            .then(|| hashes::hash(&fs::read(&path).unwrap()));
        let has_holes = about.len() == SPARSE && about.blocks() < 1000;
        let exact = copier.is_exact.then_some((about.mtime_nsec(), has_holes));
        let first = first_names.entry(about.ino()).or_insert(name.to_owned());
        // In a layer, only regular files have several names.
        let first = (about.is_file() || copier.name != "layer").then_some(first);
        let numbers = (about.uid(), about.gid(), about.mtime(), about.rdev());
        let (mode, target) = (about.mode(), fs::read_link(&path).ok());
        lines.push(format!(
            "{name:?} {mode:o} {numbers:?} {exact:?} {first:?} {target:?} {content:?} {xattrs:?}"
        ));
    }
    lines.split_off(1)
}

#[test]
fn a_layer_does_not_cut_the_name_of_an_attribute() {
    let mut rig = Rig::new();
    let (file, empty) = (
        rig.content("source").join("file"),
        rig.directory.path().join("layer"),
    );
    fs::write(&file, "").unwrap();
    rustix::fs::setxattr(&file, "user.a=b", b"value", XattrFlags::empty()).unwrap();
    fs::create_dir(&empty).unwrap();
    let copy = layer(&mut rig, empty).join("file");
    assert_eq!(
        xattrs_at(&copy, |name| name.starts_with(b"user.")).unwrap(),
        []
    );
}

#[test]
fn a_link_is_copied_with_its_own_attributes_and_not_those_of_its_target() {
    for copy in [populate, transfer] {
        let mut rig = Rig::new();
        let (source, empty) = (rig.content("source"), rig.directory.path().join("copy"));
        fs::create_dir(&empty).unwrap();
        fs::write(source.join("file"), "").unwrap();
        symlink("file", source.join("link")).unwrap();
        let names = [("file", "trusted.file"), ("link", "trusted.link")];
        for (file, name) in names {
            rustix::fs::lsetxattr(source.join(file), name, b"1", XattrFlags::empty()).unwrap();
        }
        let copy = copy(&mut rig, empty);
        for (file, name) in names {
            let found = xattrs_at(&copy.join(file), |it| it.starts_with(b"trusted."));
            assert_eq!(found.unwrap(), [(name.into(), b"1".into())]);
        }
    }
}

#[test]
fn the_digest_of_a_fifo_ignores_its_attributes_as_in_earlier_versions() {
    let rig = Rig::new();
    let root = rig.content("source");
    shell(&root, "mkfifo fifo");
    let digest = || {
        read::digest(
            &root,
            Verification::Full,
            &mut FileHashes::default(),
            (&Default::default(), &Default::default()),
        )
        .unwrap()
    };
    let before = digest();
    rustix::fs::lsetxattr(root.join("fifo"), "trusted.a", b"1", XattrFlags::empty()).unwrap();
    assert_eq!(digest(), before);
}

#[test]
fn a_sparse_file_above_the_limit_is_refused_with_the_limit() {
    let rig = Rig::new();
    shell(&rig.content("source"), "truncate -s 2M large");
    let mut bytes = Vec::new();
    rig.source.back_up("rows", &mut bytes).unwrap();
    let limits = Limits {
        bytes: 1 << 20,
        ..Limits::default()
    };
    let empty = tempfile::tempdir().unwrap();
    let mut child = Unpacking::start(empty.path(), Kind::Layer, limits).unwrap();
    child.write_all(&bytes).unwrap();
    let error = child.finish().unwrap_err().to_string();
    assert!(error.contains("more than 1048576 bytes"), "{error}");
}

#[test]
fn every_copier_keeps_a_random_tree() {
    for seed in 0..12 {
        let mut rig = Rig::new();
        create_tree(rig.content("source"), &mut StdRng::seed_from_u64(seed));
        for copier in &COPIERS {
            let empty = rig.directory.path().join(copier.name);
            fs::create_dir(&empty).unwrap();
            let expected = describe(&rig.content("source"), copier);
            let found = describe(&(copier.copy)(&mut rig, empty), copier);
            for (found, expected) in found.iter().zip(&expected) {
                assert_eq!(found, expected, "{}, seed {seed}", copier.name);
            }
            assert_eq!(found.len(), expected.len(), "{}, seed {seed}", copier.name);
        }
    }
}
