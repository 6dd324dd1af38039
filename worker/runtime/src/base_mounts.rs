//! Creates the small mount namespace that containers start from.
//!
//! A new mount namespace is a copy of its creator's, and the node's has a mount for each container. This one has only
//! `/proc`, `/dev/null` and the empty directory `/root`, so it keeps no disk busy.

use nix::sched::{CloneFlags, unshare};
use rustix::fs::CWD;
use rustix::mount::{
    self, FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MountPropagationFlags,
    MoveMountFlags, OpenTreeFlags, UnmountFlags,
};
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;

/// Returns the namespace, which lives as long as the descriptor.
pub(crate) fn create() -> io::Result<OwnedFd> {
    let thread = std::thread::Builder::new().spawn(enter_new)?;
    thread
        .join()
        .map_err(|_| io::Error::other("its thread panicked"))?
}

fn enter_new() -> io::Result<OwnedFd> {
    unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS)?;
    mount::mount_change(
        "/",
        MountPropagationFlags::REC | MountPropagationFlags::PRIVATE,
    )?;
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let copy = |path| mount::open_tree(CWD, path, flags);
    let kept = [(copy("/proc")?, "proc"), (copy("/dev/null")?, "dev/null")];
    // Any directory that every machine has will do.
    mount::mount("tmpfs", "/dev", "tmpfs", MountFlags::empty(), c"mode=755")?;
    std::env::set_current_dir("/dev")?;
    ["proc", "dev", "root"]
        .iter()
        .try_for_each(fs::create_dir)?;
    File::create("dev/null")?;
    for (copy, target) in kept {
        mount::move_mount(
            copy,
            "",
            CWD,
            target,
            MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
        )?;
    }
    rustix::process::pivot_root(".", ".")?;
    mount::unmount(".", UnmountFlags::DETACH)?;
    // A daemon in a user namespace may mount sysfs only where one is mounted already.
    let sysfs = mount::fsopen("sysfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    mount::fsconfig_create(&sysfs)?;
    mount::fsmount(
        &sysfs,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::empty(),
    )?;
    Ok(File::open("/proc/thread-self/ns/mnt")?.into())
}
