//! Pseudo-terminals from the container's own devpts.
#![expect(unsafe_code, reason = "these are the system calls themselves")]

use super::{Errno, Result, check, done, open, owned};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

/// The `statfs` magic number of devpts.
const DEVPTS: u32 = 0x1cd1;

/// Opens a new pseudo-terminal on the devpts at `/dev/pts` and returns the master first.
///
/// An image or a container may have put anything at that path, so the opened file is verified before use.
pub fn open_new() -> Result<(OwnedFd, OwnedFd)> {
    let master = open(
        c"/dev/pts/ptmx",
        libc::O_RDWR | libc::O_NOCTTY | libc::O_NONBLOCK,
    )?;
    is_master(master.as_fd())?;
    let unlock: libc::c_int = 0;
    // SAFETY: the kernel reads one int.
    done(i64::from(unsafe {
        libc::ioctl(master.as_raw_fd(), libc::TIOCSPTLCK, &raw const unlock)
    }))?;
    let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    // SAFETY: takes flags and returns a descriptor.
    let peer = owned(i64::from(unsafe {
        libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags)
    }))?;
    Ok((master, peer))
}

fn is_master(fd: BorrowedFd<'_>) -> Result<()> {
    let mut system = std::mem::MaybeUninit::<libc::statfs>::uninit();
    let mut file = std::mem::MaybeUninit::<libc::stat>::uninit();
    // SAFETY: the kernel fills the structs; they are read only after success.
    unsafe {
        done(i64::from(libc::fstatfs(
            fd.as_raw_fd(),
            system.as_mut_ptr(),
        )))?;
        done(i64::from(libc::fstat(fd.as_raw_fd(), file.as_mut_ptr())))?;
    }
    // SAFETY: both calls succeeded.
    let (system, file) = unsafe { (system.assume_init(), file.assume_init()) };
    let device = file.st_mode & libc::S_IFMT == libc::S_IFCHR;
    let ptmx = libc::major(file.st_rdev) == 5 && libc::minor(file.st_rdev) == 2;
    if u32::try_from(system.f_type) == Ok(DEVPTS) && device && ptmx {
        return Ok(());
    }
    Err(Errno(libc::ENOTTY))
}

/// Sets rows and columns.
pub fn resize(terminal: BorrowedFd<'_>, (rows, columns): (u16, u16)) -> Result<()> {
    let size = libc::winsize {
        ws_row: rows,
        ws_col: columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    // SAFETY: the kernel reads one winsize.
    done(i64::from(unsafe {
        libc::ioctl(terminal.as_raw_fd(), libc::TIOCSWINSZ, &raw const size)
    }))
}

/// Makes `terminal` the controlling terminal of the calling process, which must be a session leader.
pub fn control(terminal: BorrowedFd<'_>) -> Result<()> {
    // SAFETY: takes an integer.
    check(i64::from(unsafe {
        libc::ioctl(terminal.as_raw_fd(), libc::TIOCSCTTY, 0)
    }))
    .map(|_| ())
}
