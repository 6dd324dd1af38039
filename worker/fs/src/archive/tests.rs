//! Tests of copying through an archive.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, umount2};
use nix::sched::{CloneFlags, unshare};

use super::*;

fn packed(root: &Path, path: &str, name: &str) -> Vec<u8> {
    let (root, mut bytes) = (Root::open(root).unwrap(), Vec::new());
    root.pack(path.as_ref(), name.as_ref(), Mounts::With, &mut bytes)
        .unwrap();
    bytes
}

fn unpack(root: &Path, target: &str, mut bytes: &[u8]) -> io::Result<()> {
    Root::open(root)?.unpack(target.as_ref(), Owners::Current, &mut bytes)
}

#[test]
fn a_tree_keeps_its_links_modes_and_long_names() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (tree, long) = (from.path().join("tree"), "x".repeat(200));
    fs::create_dir_all(tree.join("sub")).unwrap();
    fs::write(tree.join(&long), "text").unwrap();
    fs::set_permissions(tree.join(&long), fs::Permissions::from_mode(0o4750)).unwrap();
    fs::hard_link(tree.join(&long), tree.join("z")).unwrap();
    symlink("./sub//", tree.join("link")).unwrap();
    for (name, copy) in [("copy", "copy"), (".", "")] {
        unpack(to.path(), "/", &packed(from.path(), "tree", name)).unwrap();
        let copy = to.path().join(copy);
        assert_eq!(fs::read_to_string(copy.join(&long)).unwrap(), "text");
        let about = fs::metadata(copy.join("z")).unwrap();
        assert_eq!((about.nlink(), about.mode() & 0o7777), (2, 0o750));
        assert_eq!(
            fs::read_link(copy.join("link")).unwrap().as_os_str(),
            "./sub//"
        );
        assert!(copy.join("sub").is_dir());
    }
}

#[test]
fn links_resolve_inside_the_root() {
    let outer = tempfile::tempdir().unwrap();
    let root = outer.path().join("root");
    fs::create_dir_all(root.join("data")).unwrap();
    fs::write(root.join("data/file"), "text").unwrap();
    symlink("/data", root.join("absolute")).unwrap();
    symlink("..", root.join("up")).unwrap();
    unpack(&root, "up", &packed(&root, "absolute/file", "copy")).unwrap();
    assert!(root.join("copy").exists() && !outer.path().join("copy").exists());
    let root = Root::open(&root).unwrap();
    assert_eq!(root.link_target("absolute".as_ref()), Some("/data".into()));
    assert_eq!(root.link_target("absolute/".as_ref()), None);
    assert_eq!(
        root.stat("copy/".as_ref()).unwrap_err().kind(),
        io::ErrorKind::NotADirectory
    );
}

#[test]
fn a_refused_entry_leaves_what_was_there() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    fs::write(from.path().join("new"), [7; 2000]).unwrap();
    fs::write(to.path().join("file"), "old").unwrap();
    fs::create_dir(to.path().join("directory")).unwrap();
    for (bytes, reason) in [
        (
            packed(from.path(), "new", "file")[..1024].to_vec(),
            "ends within a file",
        ),
        (packed(from.path(), "new", "directory"), "cannot replace"),
        (packed(from.path(), "/", "file"), "cannot replace"),
        (packed(from.path(), "new", "../file"), "must not contain"),
    ] {
        let error = unpack(to.path(), "/", &bytes).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        assert_eq!(fs::read_to_string(to.path().join("file")).unwrap(), "old");
        assert_eq!(fs::read_dir(to.path()).unwrap().count(), 2);
    }
}

fn header(kind: EntryType, size: u64) -> tar::Header {
    let mut header = tar::Header::new_ustar();
    header.as_old_mut().name[0] = b'a';
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(3_000_000);
    header.set_mtime(5);
    header.set_cksum();
    header
}

#[test]
fn headers_that_never_end_are_refused_without_reading_them() {
    let mut sparse = tar::Builder::new(Vec::new());
    let records = [
        ("GNU.sparse.major", &b"1"[..]),
        ("GNU.sparse.realsize", b"9"),
    ];
    sparse.append_pax_extensions(records).unwrap();
    let huge = |kind| header(kind, 1 << 32).as_bytes().to_vec();
    for (start, reason) in [
        (huge(EntryType::XHeader), "longer than 1 MiB"),
        (huge(EntryType::GNULongName), "longer than 1 MiB"),
        (
            [sparse.get_ref().clone(), huge(EntryType::Regular)].concat(),
            "no number",
        ),
    ] {
        let to = tempfile::tempdir().unwrap();
        let mut input = io::Read::chain(&*start, io::Read::take(io::repeat(b'1'), 1 << 16));
        let root = Root::open(to.path()).unwrap();
        let error = root
            .unpack("/".as_ref(), Owners::Current, &mut input)
            .unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

/// Earlier releases wrote layers with the tar crate, and the digests of layers must stay.
#[test]
fn the_docker_format_has_the_bytes_of_the_tar_crate() {
    let mut builder = tar::Builder::new(Vec::new());
    let records = [("SCHILY.xattr.user.a%", &b"\n"[..])];
    builder.append_pax_extensions(records).unwrap();
    builder
        .append(&header(EntryType::Regular, 4), &b"text"[..])
        .unwrap();

    let mut attributes = crate::attributes::Attributes::new(0o644, (0, 3_000_000), (5, 9));
    attributes
        .xattrs
        .push((b"user.a%".to_vec(), b"\n".to_vec()));
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, Format::Docker);
    writer
        .append(&Entry::new(EntryType::Regular, "a", attributes), b"text")
        .unwrap();
    writer.finish().unwrap();
    assert_eq!(bytes, builder.into_inner().unwrap());
}

/// An output that calls a function once it has received more than `BUFFER` bytes, in the middle of a large file.
struct Interrupted<F> {
    bytes: Vec<u8>,
    interruption: Option<F>,
}

impl<F: FnOnce()> io::Write for Interrupted<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes.extend(bytes);
        if let Some(interruption) = self.interruption.take_if(|_| self.bytes.len() > BUFFER) {
            interruption();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Packs `directory` with a large file named `log`, and calls `change` while that is read.
fn pack_during(directory: &Path, change: impl FnOnce()) -> (io::Result<()>, Vec<u8>) {
    fs::write(directory.join("log"), vec![1; 3 * BUFFER]).unwrap();
    let mut output = Interrupted {
        bytes: Vec::new(),
        interruption: Some(change),
    };
    let (root, top) = (Root::open(directory).unwrap(), Path::new("."));
    (root.pack(top, top, Mounts::With, &mut output), output.bytes)
}

#[test]
fn a_file_that_shrinks_fails_the_copy_and_replaces_nothing() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let truncate = || fs::write(from.path().join("log"), "").unwrap();
    let (packed, bytes) = pack_during(from.path(), truncate);
    let error = packed.unwrap_err().to_string();
    assert!(error.contains("log: it was truncated"), "{error}");
    fs::write(to.path().join("log"), "old").unwrap();
    unpack(to.path(), "/", &bytes).unwrap_err();
    assert_eq!(fs::read(to.path().join("log")).unwrap(), b"old");
}

/// An empty ext4 in a mount namespace of this thread. It gives a new file the lowest free inode number, and no other process
/// takes that number first.
struct PrivateExt4(tempfile::TempDir);

impl PrivateExt4 {
    fn new() -> Self {
        unshare(CloneFlags::CLONE_NEWNS).expect("this test needs root");
        let directory = tempfile::tempdir().unwrap();
        // Without a journal ext4 avoids recently freed inodes, and smaller inodes have no creation time.
        let script = "mount --make-rprivate /; truncate -s 8M disk; mkfs.ext4 -q -j -I 256 disk
            mkdir mounted; mount -o loop disk mounted; rmdir mounted/lost+found";
        let mut shell = Command::new("sh");
        let shell = shell.args(["-ec", script]).current_dir(directory.path());
        let output = shell.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        Self(directory)
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("mounted")
    }
}

impl Drop for PrivateExt4 {
    fn drop(&mut self) {
        umount2(&self.path(), MntFlags::MNT_DETACH).unwrap();
    }
}

#[test]
fn a_new_file_with_a_reused_inode_number_is_no_link_to_the_old_one() {
    let (from, to) = (PrivateExt4::new(), tempfile::tempdir().unwrap());
    let at = |name: &str| from.path().join(name);
    fs::create_dir(at("z")).unwrap();
    fs::write(at("a"), "old").unwrap();
    fs::hard_link(at("a"), at("b")).unwrap();
    let old = fs::metadata(at("a")).unwrap();

    let (packed, bytes) = pack_during(&from.path(), || {
        fs::remove_file(at("a")).unwrap();
        fs::remove_file(at("b")).unwrap();
        // File times advance with the kernel's tick, and a process that another test forks holds the old inode until its exec.
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            fs::write(at("new"), "new").unwrap();
            let new = fs::metadata(at("new")).unwrap();
            if new.ino() == old.ino() && new.created().unwrap() != old.created().unwrap() {
                break;
            }
            assert!(Instant::now() < deadline, "the inode number is not reused");
            fs::remove_file(at("new")).unwrap();
        }
        fs::hard_link(at("new"), at("z/new")).unwrap();
    });

    packed.unwrap();
    unpack(to.path(), "/", &bytes).unwrap();
    assert_eq!(fs::read_to_string(to.path().join("z/new")).unwrap(), "new");
}
