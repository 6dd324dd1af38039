//! Changes attached mounts with mount(2), for kernels before 5.12, which lack `mount_setattr`. It never allocates.
#![expect(unsafe_code, reason = "these are the system calls themselves")]

use std::ffi::CStr;
use std::io::Write;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use crate::kernel;
use crate::kernel::{Errno, Result, done, mount};

const PATH_LIMIT: usize = 4096;
/// Read-only, nosuid, nodev and noexec have the same bits in `mount_setattr`, in mount(2) and in `statvfs`.
const RESTRICTIONS: u64 = 0xf;
/// The position of the mount point in a line of `mountinfo`.
const POINT_FIELD: usize = 4;

/// Like [`mount::change`]. It needs the node's `/proc`.
pub(super) fn change(
    fd: BorrowedFd<'_>,
    set: u64,
    clear: u64,
    propagation: u64,
    recursive: bool,
) -> Result<()> {
    if propagation != 0 {
        call(fd, propagation | if recursive { libc::MS_REC } else { 0 })?;
    }
    if set | clear == 0 {
        return Ok(());
    }
    restrict(fd, set, clear)?;
    if recursive && mount::is_directory(fd)? {
        for_each_submount(fd, &|submount| restrict(submount, set, clear))?;
    }
    Ok(())
}

/// A remount drops each restriction that it does not repeat.
fn restrict(fd: BorrowedFd<'_>, set: u64, clear: u64) -> Result<()> {
    let mut status = std::mem::MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: the call fills the struct; it is read only after success.
    done(i64::from(unsafe {
        libc::fstatvfs(fd.as_raw_fd(), status.as_mut_ptr())
    }))?;
    // SAFETY: fstatvfs succeeded.
    let present = unsafe { status.assume_init() }.f_flag;
    call(
        fd,
        libc::MS_REMOUNT | libc::MS_BIND | (present | set) & RESTRICTIONS & !clear,
    )
}

fn call(fd: BorrowedFd<'_>, flags: u64) -> Result<()> {
    let link = link_to(fd)?;
    let none = std::ptr::null();
    // SAFETY: the link ends with a zero, and these changes read only the target.
    done(i64::from(unsafe {
        libc::mount(none, link.as_ptr().cast(), none, flags, std::ptr::null())
    }))
}

fn link_to(fd: BorrowedFd<'_>) -> Result<[u8; 32]> {
    let mut link = [0; 32];
    write!(&mut link[..31], "/proc/self/fd/{}", fd.as_raw_fd()).or(Err(Errno(libc::E2BIG)))?;
    Ok(link)
}

fn for_each_submount(
    top: BorrowedFd<'_>,
    act: &dyn Fn(BorrowedFd<'_>) -> Result<()>,
) -> Result<()> {
    let link = link_to(top)?;
    let mut path = [0_u8; PATH_LIMIT];
    // SAFETY: the link ends with a zero, and the buffer is valid for its length.
    let length =
        unsafe { libc::readlink(link.as_ptr().cast(), path.as_mut_ptr().cast(), path.len()) };
    let prefix = &path[..usize::try_from(length).or(Err(Errno(libc::ENAMETOOLONG)))?];

    for_each_mount_point(&|point| {
        let Some(below @ [b'/', ..]) = point.to_bytes_with_nul().strip_prefix(prefix) else {
            return Ok(());
        };
        let below = CStr::from_bytes_with_nul(below).or(Err(Errno(libc::EINVAL)))?;
        match mount::open_plain(top, below, libc::O_PATH) {
            Ok(found) if mount::mount_of(found.as_fd())?.1 => act(found.as_fd()),
            // Another mount hides it.
            Ok(_) | Err(Errno(libc::ENOENT | libc::ENOTDIR | libc::ELOOP)) => Ok(()),
            Err(errno) => Err(errno),
        }
    })
}

fn for_each_mount_point(act: &dyn Fn(&CStr) -> Result<()>) -> Result<()> {
    let file = kernel::open(c"/proc/self/mountinfo", libc::O_RDONLY)?;
    let mut chunk = [0; 1024];
    let mut point = [0_u8; PATH_LIMIT];
    let mut length = 0;
    let mut field = 0;
    // What is left of an octal escape such as `\040`.
    let mut digits = 0;
    loop {
        let count = kernel::read(file.as_fd(), &mut chunk)?;
        if count == 0 {
            return Ok(());
        }
        for &byte in &chunk[..count] {
            match byte {
                b'\n' => {
                    point[length] = 0;
                    act(CStr::from_bytes_until_nul(&point).or(Err(Errno(libc::EINVAL)))?)?;
                    field = 0;
                    length = 0;
                }
                b' ' => field += 1,
                _ if field != POINT_FIELD => {}
                _ if digits > 0 => {
                    point[length - 1] = point[length - 1] << 3 | byte & 7;
                    digits -= 1;
                }
                _ if length + 1 == PATH_LIMIT => return Err(Errno(libc::ENAMETOOLONG)),
                b'\\' => {
                    point[length] = 0;
                    length += 1;
                    digits = 3;
                }
                _ => {
                    point[length] = byte;
                    length += 1;
                }
            }
        }
    }
}
