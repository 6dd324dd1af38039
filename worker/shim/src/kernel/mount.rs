//! The descriptor-based mount API, and path resolution confined to a root.
#![expect(unsafe_code, reason = "these are the system calls themselves")]

mod remount;

use super::{Result, done, owned};
use skep_shim::plan::ALLOW_EXEC;
use std::ffi::CStr;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

const FSOPEN_CLOEXEC: u32 = 1;
const FSMOUNT_CLOEXEC: u32 = 1;
const FSCONFIG_SET_FLAG: u32 = 0;
const FSCONFIG_SET_STRING: u32 = 1;
const FSCONFIG_CMD_CREATE: u32 = 6;
const OPEN_TREE_CLONE: u32 = 1;
const OPEN_TREE_CLOEXEC: u32 = libc::O_CLOEXEC as u32;
const AT_RECURSIVE: u32 = 0x8000;
const AT_EMPTY_PATH: u32 = 0x1000;
const MOVE_MOUNT_F_EMPTY_PATH: u32 = 4;
const MOVE_MOUNT_T_EMPTY_PATH: u32 = 0x40;
const MOVE_MOUNT_SET_GROUP: u32 = 0x100;

/// The mount is read-only.
pub const MOUNT_ATTR_RDONLY: u64 = 1;
/// Set-user-id bits are ignored.
pub const MOUNT_ATTR_NOSUID: u64 = 2;
/// Device nodes cannot be opened.
pub const MOUNT_ATTR_NODEV: u64 = 4;
/// Nothing can be executed.
pub const MOUNT_ATTR_NOEXEC: u64 = 8;
const MOUNT_ATTR_IDMAP: u64 = 0x10_0000;

#[repr(C)]
struct MountAttr {
    set: u64,
    clear: u64,
    propagation: u64,
    userns_fd: u64,
}

/// Opens a path as if `root` were the root directory: symlinks and `..` cannot escape, and procfs magic links are not
/// followed.
pub fn open_in(root: BorrowedFd<'_>, path: &CStr, flags: i32, mode: u32) -> Result<OwnedFd> {
    resolve(root, path, (flags, libc::RESOLVE_NO_MAGICLINKS), mode)
}

/// Opens a path below `root` without following any symlink; a symlink fails with `ELOOP`.
pub fn open_plain(root: BorrowedFd<'_>, path: &CStr, flags: i32) -> Result<OwnedFd> {
    resolve(root, path, (flags, libc::RESOLVE_NO_SYMLINKS), 0)
}

/// Opens a path below `root`; `refused` selects the kinds of link that are not followed.
fn resolve(
    root: BorrowedFd<'_>,
    path: &CStr,
    (flags, refused): (i32, u64),
    mode: u32,
) -> Result<OwnedFd> {
    let how = [
        u64::try_from(flags | libc::O_CLOEXEC).unwrap_or(0),
        u64::from(mode),
        libc::RESOLVE_IN_ROOT | refused,
    ];
    let open = || {
        // SAFETY: `how` has the layout and size of the kernel's struct open_how.
        owned(unsafe {
            libc::syscall(
                libc::SYS_openat2,
                root.as_raw_fd(),
                path.as_ptr(),
                how.as_ptr(),
                size_of_val(&how),
            )
        })
    };
    // A path with `..` fails with EAGAIN if anything on the machine is renamed or mounted during the lookup.
    let mut attempts = std::iter::repeat_with(open).take(1024);
    let settled = attempts.find(|opened| !matches!(opened, Err(super::Errno(libc::EAGAIN))));
    settled.unwrap_or_else(open)
}

/// Opens the directory that holds another.
pub fn open_parent(directory: BorrowedFd<'_>) -> Result<OwnedFd> {
    let flags = libc::O_PATH | libc::O_DIRECTORY | libc::O_CLOEXEC;
    // SAFETY: the name is a C string.
    owned(i64::from(unsafe {
        libc::openat(directory.as_raw_fd(), c"..".as_ptr(), flags)
    }))
}

/// Creates a directory in `parent`; `name` has no slash.
pub fn make_directory(parent: BorrowedFd<'_>, name: &CStr, mode: u32) -> Result<()> {
    // SAFETY: the name is a C string.
    done(i64::from(unsafe {
        libc::mkdirat(parent.as_raw_fd(), name.as_ptr(), mode)
    }))
}

/// Creates a node in `parent`; the umask applies.
pub fn make_node(parent: BorrowedFd<'_>, name: &CStr, mode: u32, device: u64) -> Result<()> {
    // SAFETY: the name is a C string.
    done(i64::from(unsafe {
        libc::mknodat(parent.as_raw_fd(), name.as_ptr(), mode, device)
    }))
}

/// Changes the owner of `name` in `parent`, without following a symlink.
pub fn own(parent: BorrowedFd<'_>, name: &CStr, uid: u32, gid: u32) -> Result<()> {
    let flags = libc::AT_SYMLINK_NOFOLLOW;
    // SAFETY: the name is a C string.
    done(i64::from(unsafe {
        libc::fchownat(parent.as_raw_fd(), name.as_ptr(), uid, gid, flags)
    }))
}

/// Creates a symbolic link in `parent`.
pub fn make_link(parent: BorrowedFd<'_>, name: &CStr, text: &CStr) -> Result<()> {
    // SAFETY: both are C strings.
    done(i64::from(unsafe {
        libc::symlinkat(text.as_ptr(), parent.as_raw_fd(), name.as_ptr())
    }))
}

/// Removes a non-directory from `parent`, without following a symlink.
pub fn remove(parent: BorrowedFd<'_>, name: &CStr) -> Result<()> {
    // SAFETY: the name is a C string.
    done(i64::from(unsafe {
        libc::unlinkat(parent.as_raw_fd(), name.as_ptr(), 0)
    }))
}

/// True if both descriptors are known to be on the same file system.
pub fn is_same_file_system(one: BorrowedFd<'_>, other: BorrowedFd<'_>) -> bool {
    matches!((status(one), status(other)), (Ok(one), Ok(other)) if one.st_dev == other.st_dev)
}

/// True if the descriptor is a directory.
pub fn is_directory(fd: BorrowedFd<'_>) -> Result<bool> {
    Ok(kind(fd)? == libc::S_IFDIR)
}

/// True if the descriptor is a regular file.
pub fn is_file(fd: BorrowedFd<'_>) -> Result<bool> {
    Ok(kind(fd)? == libc::S_IFREG)
}

/// True if the descriptor is the null device.
pub fn is_null_device(fd: BorrowedFd<'_>) -> Result<bool> {
    let stat = status(fd)?;
    Ok(stat.st_mode & libc::S_IFMT == libc::S_IFCHR && stat.st_rdev == libc::makedev(1, 3))
}

fn kind(fd: BorrowedFd<'_>) -> Result<libc::mode_t> {
    Ok(status(fd)?.st_mode & libc::S_IFMT)
}

fn status(fd: BorrowedFd<'_>) -> Result<libc::stat> {
    let mut stat = std::mem::MaybeUninit::<libc::stat>::uninit();
    // SAFETY: the kernel fills the struct; it is read only after success.
    done(i64::from(unsafe {
        libc::fstat(fd.as_raw_fd(), stat.as_mut_ptr())
    }))?;
    // SAFETY: fstat succeeded.
    Ok(unsafe { stat.assume_init() })
}

/// Creates a file system context of the given type (`fsopen`).
pub fn begin(kind: &CStr) -> Result<OwnedFd> {
    // SAFETY: the type is a C string.
    owned(unsafe { libc::syscall(libc::SYS_fsopen, kind.as_ptr(), FSOPEN_CLOEXEC) })
}

/// Sets a parameter of a context; without a value it is a flag.
pub fn configure(context: BorrowedFd<'_>, key: &CStr, value: Option<&CStr>) -> Result<()> {
    let (command, value) = match value {
        Some(value) => (FSCONFIG_SET_STRING, value.as_ptr()),
        None => (FSCONFIG_SET_FLAG, std::ptr::null()),
    };
    // SAFETY: key and value are C strings or null, as the command requires.
    done(unsafe {
        libc::syscall(
            libc::SYS_fsconfig,
            context.as_raw_fd(),
            command,
            key.as_ptr(),
            value,
            0,
        )
    })
}

/// Creates the file system of a context and returns a detached mount of it.
pub fn finish(context: BorrowedFd<'_>, attributes: u64) -> Result<OwnedFd> {
    let (fd, none) = (context.as_raw_fd(), std::ptr::null::<libc::c_char>());
    // SAFETY: this command takes no key and no value.
    done(unsafe { libc::syscall(libc::SYS_fsconfig, fd, FSCONFIG_CMD_CREATE, none, none, 0) })?;
    // SAFETY: takes only integers.
    owned(unsafe { libc::syscall(libc::SYS_fsmount, fd, FSMOUNT_CLOEXEC, attributes) })
}

/// Clones the mount at a path in the caller's namespace, as a detached mount.
pub fn copy(path: &CStr, recursive: bool) -> Result<OwnedFd> {
    let flags = OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC | if recursive { AT_RECURSIVE } else { 0 };
    // SAFETY: the path is a C string.
    owned(unsafe { libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, path.as_ptr(), flags) })
}

/// Clones the mount at a descriptor, as a detached mount.
pub fn copy_of(fd: BorrowedFd<'_>, recursive: bool) -> Result<OwnedFd> {
    let flags = OPEN_TREE_CLONE
        | OPEN_TREE_CLOEXEC
        | AT_EMPTY_PATH
        | if recursive { AT_RECURSIVE } else { 0 };
    // SAFETY: the path is an empty C string.
    owned(unsafe { libc::syscall(libc::SYS_open_tree, fd.as_raw_fd(), c"".as_ptr(), flags) })
}

/// Whether [`change`] works on a detached mount, as it does since Linux 5.12.
pub fn can_change_detached() -> bool {
    // SAFETY: the kernel refuses the size 0 before it reads any pointer.
    let tried =
        done(unsafe { libc::syscall(libc::SYS_mount_setattr, -1, 0_usize, 0, 0_usize, 0_usize) });
    !matches!(tried, Err(super::Errno(libc::ENOSYS)))
}

/// Sets attributes and propagation (zero keeps it) on a mount, and on its submounts if `recursive`.
pub fn change(fd: BorrowedFd<'_>, set: u64, propagation: u64, recursive: bool) -> Result<()> {
    let attr = MountAttr {
        set: set & !ALLOW_EXEC,
        clear: if set & ALLOW_EXEC == 0 {
            0
        } else {
            MOUNT_ATTR_NOEXEC
        },
        propagation,
        userns_fd: 0,
    };
    match set_attributes(fd, &attr, recursive) {
        Err(super::Errno(libc::ENOSYS)) => {
            remount::change(fd, attr.set, attr.clear, propagation, recursive)
        }
        changed => changed,
    }
}

/// Makes the owners on disk count as ids of a user namespace, in a mount that was never attached.
pub fn map_ids(fd: BorrowedFd<'_>, users: BorrowedFd<'_>, recursive: bool) -> Result<()> {
    let attr = MountAttr {
        set: MOUNT_ATTR_IDMAP,
        clear: 0,
        propagation: 0,
        userns_fd: users.as_raw_fd().unsigned_abs().into(),
    };
    set_attributes(fd, &attr, recursive)
}

fn set_attributes(fd: BorrowedFd<'_>, attr: &MountAttr, recursive: bool) -> Result<()> {
    let flags = AT_EMPTY_PATH | if recursive { AT_RECURSIVE } else { 0 };
    // SAFETY: `attr` has the layout and size of the kernel's struct mount_attr.
    done(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            fd.as_raw_fd(),
            c"".as_ptr(),
            flags,
            std::ptr::from_ref(attr),
            size_of::<MountAttr>(),
        )
    })
}

/// Attaches a detached mount.
pub fn attach(mount: BorrowedFd<'_>, at: BorrowedFd<'_>) -> Result<()> {
    move_mount(mount, at, 0)
}

/// Gives the private mount `to` the peers and the master of `from`.
pub fn set_group(from: BorrowedFd<'_>, to: BorrowedFd<'_>) -> Result<()> {
    move_mount(from, to, MOVE_MOUNT_SET_GROUP)
}

/// The id of the mount that a descriptor is on, and whether it is that mount's root.
pub fn mount_of(fd: BorrowedFd<'_>) -> Result<(u64, bool)> {
    const STATX_MNT_ID: u32 = 0x1000;
    const STATX_ATTR_MOUNT_ROOT: u64 = 0x2000;
    // The kernel's struct statx as words: attributes are the second, the mount id the nineteenth.
    let mut words = [0_u64; 32];
    // SAFETY: the path is an empty C string, and the buffer has the size of struct statx.
    done(unsafe {
        libc::syscall(
            libc::SYS_statx,
            fd.as_raw_fd(),
            c"".as_ptr(),
            AT_EMPTY_PATH,
            STATX_MNT_ID,
            words.as_mut_ptr(),
        )
    })?;
    Ok((words[18], words[1] & STATX_ATTR_MOUNT_ROOT != 0))
}

fn move_mount(mount: BorrowedFd<'_>, at: BorrowedFd<'_>, flags: u32) -> Result<()> {
    // SAFETY: both paths are empty C strings.
    done(unsafe {
        libc::syscall(
            libc::SYS_move_mount,
            mount.as_raw_fd(),
            c"".as_ptr(),
            at.as_raw_fd(),
            c"".as_ptr(),
            MOVE_MOUNT_F_EMPTY_PATH | MOVE_MOUNT_T_EMPTY_PATH | flags,
        )
    })
}

/// Mounts an overlay with mount(2), for kernels whose `fsconfig` does not accept a long list of layers.
pub fn mount_overlay(at: &CStr, options: &CStr) -> Result<()> {
    let (kind, flags) = (c"overlay".as_ptr(), 0);
    // SAFETY: all arguments are C strings; overlayfs reads its options as a C string.
    done(i64::from(unsafe {
        libc::mount(kind, at.as_ptr(), kind, flags, options.as_ptr().cast())
    }))
}

/// Makes all mounts of this namespace private, so that nothing propagates to or from the host.
pub fn isolate_mounts() -> Result<()> {
    let (root, none) = (c"/".as_ptr(), std::ptr::null());
    let flags = libc::MS_REC | libc::MS_PRIVATE;
    // SAFETY: a propagation change reads only the target.
    done(i64::from(unsafe {
        libc::mount(none, root, none, flags, std::ptr::null())
    }))
}

/// Pivots the root to the working directory, which must be a mount point, and detaches the old root.
pub fn pivot_here() -> Result<()> {
    let here = c".".as_ptr();
    // SAFETY: both are C strings. The old root is stacked on the new one, so it is the mount that is detached.
    done(unsafe { libc::syscall(libc::SYS_pivot_root, here, here) })?;
    // SAFETY: as above.
    done(i64::from(unsafe { libc::umount2(here, libc::MNT_DETACH) }))?;
    enter_path(c"/")
}

/// Changes the working directory to an open directory.
pub fn enter(fd: BorrowedFd<'_>) -> Result<()> {
    // SAFETY: no memory is involved.
    done(i64::from(unsafe { libc::fchdir(fd.as_raw_fd()) }))
}

/// Makes an open directory the root and the working directory.
pub fn change_root(fd: BorrowedFd<'_>) -> Result<()> {
    enter(fd)?;
    // SAFETY: the path is a C string.
    done(i64::from(unsafe { libc::chroot(c".".as_ptr()) }))
}

/// Changes the working directory.
pub fn enter_path(path: &CStr) -> Result<()> {
    // SAFETY: the path is a C string.
    done(i64::from(unsafe { libc::chdir(path.as_ptr()) }))
}

/// True if the working directory can be reached from the root.
pub fn is_inside_root() -> bool {
    let mut buffer = [0_u8; 4096];
    // SAFETY: the buffer is valid for its length.
    let ret = unsafe { libc::syscall(libc::SYS_getcwd, buffer.as_mut_ptr(), buffer.len()) };
    ret > 0 && buffer[0] == b'/'
}
