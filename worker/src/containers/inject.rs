//! Injects in-memory files (secrets and configs) into a container and replaces them atomically, from outside.
//!
//! The files live in a ramfs, which is never swapped and is not mounted anywhere on the node: it is created in the
//! mount namespace of a dedicated thread. Each file is its own mount in the container, and the whole file system is
//! read-only, so nothing inside can change it.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};

use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::{AtFlags, CWD, Gid, Mode, OFlags, Uid, chownat, fchmod, fstatfs, openat};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, FsPickFlags, MountAttrFlags, MountPropagationFlags, MoveMountFlags,
    OpenTreeFlags, UnmountFlags, fsconfig_create, fsconfig_reconfigure, fsconfig_set_flag,
    fsconfig_set_string, fsmount, fsopen, fspick, mount_change, move_mount, open_tree, unmount,
};
use skep_proto::file::FileKind;
use skep_runtime::bundle::IdMap;

use super::{ExecError, InjectedFile};

/// The ramfs magic number in statfs(2).
const RAMFS: u64 = 0x8584_58f6;

/// A failed step and its cause.
#[derive(Debug, thiserror::Error)]
#[error("cannot {act} {object}: {source}")]
struct InjectError {
    act: &'static str,
    object: String,
    source: io::Error,
}

trait InjectContext<T> {
    fn during(self, act: &'static str, object: &str) -> Result<T, InjectError>;
}

impl<T, E: Into<io::Error>> InjectContext<T> for Result<T, E> {
    fn during(self, act: &'static str, object: &str) -> Result<T, InjectError> {
        self.map_err(|error| InjectError {
            act,
            object: object.to_owned(),
            source: error.into(),
        })
    }
}

/// Opens the mount namespace of a process. PIDs are reused, so the caller must verify afterwards that it is still the
/// intended process.
///
/// # Errors
/// Fails if there is no such process.
pub(super) fn open(pid: i32) -> Result<File, ExecError> {
    let path = format!("/proc/{pid}/ns/mnt");
    let opened = File::open(&path).during("open", &path);
    opened.map_err(|error| ExecError::from_chain(&error))
}

/// Gives files the host's ids of their owners in a user namespace. A ramfs has no id-mapped mounts.
///
/// # Errors
/// Fails if the namespace does not have an owner.
pub(super) fn mapped(
    mut files: Vec<InjectedFile>,
    ids: Option<IdMap>,
) -> Result<Vec<InjectedFile>, ExecError> {
    let Some(ids) = ids else { return Ok(files) };
    for file in &mut files {
        let owner = ids
            .users
            .to_host(file.uid)
            .zip(ids.groups.to_host(file.gid));
        (file.uid, file.gid) = owner.ok_or_else(|| {
            let target = &file.target;
            ExecError::new(format!(
                "the owner of {target} is not in the container's user namespace; use lower ids"
            ))
        })?;
    }
    Ok(files)
}

/// Mounts files into a container, each over whatever is mounted at its target. Blocks briefly.
///
/// # Errors
/// Fails if a system call fails; the files before the one in the error are mounted by then.
pub(super) fn show(inside: &File, files: &[InjectedFile]) -> Result<(), ExecError> {
    on_thread(inside, files).map_err(|error| ExecError::from_chain(&error))
}

/// Uses a dedicated thread, since one that enters a mount namespace cannot be reused.
fn on_thread(inside: &File, files: &[InjectedFile]) -> Result<(), InjectError> {
    let ended = || InjectError {
        act: "join",
        object: "the file injection thread".to_owned(),
        source: io::Error::other("it panicked"),
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("skep-files".to_owned());
        let thread = thread.spawn_scoped(scope, || show_inside(inside, files));
        let thread = thread.during("start", "the file injection thread")?;
        thread.join().unwrap_or_else(|_| Err(ended()))
    })
}

fn show_inside(inside: &File, files: &[InjectedFile]) -> Result<(), InjectError> {
    let own = "a mount namespace";
    unshare(CloneFlags::CLONE_NEWNS).during("create", own)?;
    let apart = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    mount_change("/", apart).during("isolate", own)?;
    let mut trees = Vec::new();
    for kind in FileKind::ALL {
        let of_kind: Vec<&InjectedFile> = files.iter().filter(|file| file.kind == kind).collect();
        if !of_kind.is_empty() {
            trees.extend(hold(kind, &of_kind)?);
        }
    }
    // This destroys the previous namespace, and with it the only mount of the whole ramfs.
    setns(inside.as_fd(), CloneFlags::CLONE_NEWNS)
        .during("enter", "the container's mount namespace")?;
    for (target, tree) in trees {
        put(&tree, &target)?;
    }
    Ok(())
}

/// Creates a ramfs with `files`, and returns a detached mount of each.
fn hold(kind: FileKind, files: &[&InjectedFile]) -> Result<Vec<(String, OwnedFd)>, InjectError> {
    let memory = "an in-memory file system";
    let context = fsopen("ramfs", FsOpenFlags::FSOPEN_CLOEXEC).during("create", memory)?;
    fsconfig_set_string(context.as_fd(), "source", "skep").during("name", memory)?;
    fsconfig_create(context.as_fd()).during("create", memory)?;
    let mut attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
    if kind == FileKind::Secret {
        attributes |= MountAttrFlags::MOUNT_ATTR_NOEXEC;
    }
    let root = fsmount(context.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, attributes);
    let root = root.during("mount", memory)?;
    // A single file can only be cloned from an attached mount.
    let from_itself = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    move_mount(root.as_fd(), "", CWD, "/", from_itself).during("mount", memory)?;
    for (number, file) in files.iter().enumerate() {
        write(&root, &number.to_string(), file).during("write", &file.target)?;
    }
    let flags = FsPickFlags::FSPICK_CLOEXEC | FsPickFlags::FSPICK_EMPTY_PATH;
    let again = fspick(root.as_fd(), "", flags).during("seal", memory)?;
    fsconfig_set_flag(again.as_fd(), "ro").during("seal", memory)?;
    fsconfig_reconfigure(again.as_fd()).during("seal", memory)?;
    let clone = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let trees = files.iter().enumerate().map(|(number, file)| {
        let tree = open_tree(root.as_fd(), number.to_string(), clone);
        Ok((
            file.target.clone(),
            tree.during("clone the mount of", &file.target)?,
        ))
    });
    trees.collect()
}

fn write(root: &OwnedFd, name: &str, file: &InjectedFile) -> io::Result<()> {
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
    let mut opened = File::from(openat(root, name, flags, Mode::empty())?);
    opened.write_all(file.content.bytes())?;
    let (owner, group) = (Uid::from_raw(file.uid), Gid::from_raw(file.gid));
    chownat(root, name, Some(owner), Some(group), AtFlags::empty())?;
    fchmod(&opened, Mode::from_raw_mode(file.mode))?;
    Ok(())
}

/// Mounts a file on its target. An earlier injected file is replaced without a gap: the new mount goes beneath it, then
/// the old one is unmounted. Kernels before 6.5 cannot do that, so there the new one is mounted on top.
fn put(tree: &OwnedFd, target: &str) -> Result<(), InjectError> {
    let from_itself = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let there = openat(CWD, target, flags, Mode::empty()).during("find", target)?;
    let ours = fstatfs(&there).is_ok_and(|at| u64::try_from(at.f_type) == Ok(RAMFS));
    if ours {
        let beneath = from_itself | MoveMountFlags::MOVE_MOUNT_BENEATH;
        if move_mount(tree.as_fd(), "", CWD, target, beneath).is_ok() {
            let flags = UnmountFlags::DETACH | UnmountFlags::NOFOLLOW;
            return unmount(target, flags).during("unmount the old", target);
        }
    }
    move_mount(tree.as_fd(), "", CWD, target, from_itself).during("mount", target)
}
