//! Thin wrappers around system calls.
//!
//! Nothing here allocates, formats or panics, so all of it may be called between clone and exec. No function keeps
//! state, and no other file of this binary is unsafe.
#![expect(unsafe_code, reason = "these are the system calls themselves")]

pub mod identity;
pub mod mount;
pub mod pass;
pub mod terminal;
pub mod timer;
pub mod wait;

use std::ffi::CStr;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

/// The error number of a failed system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Errno(pub i32);

/// The result of a system call.
pub type Result<T> = std::result::Result<T, Errno>;

/// Returns the calling thread's `errno`.
pub(crate) fn last() -> Errno {
    // SAFETY: `errno` is thread-local and always readable.
    Errno(unsafe { *libc::__errno_location() })
}

pub(crate) fn check(ret: libc::c_long) -> Result<libc::c_long> {
    if ret < 0 { Err(last()) } else { Ok(ret) }
}

pub(crate) fn done(ret: libc::c_long) -> Result<()> {
    check(ret).map(|_| ())
}

/// Takes ownership of a descriptor that a system call has just returned.
pub(crate) fn owned(ret: libc::c_long) -> Result<OwnedFd> {
    let raw = RawFd::try_from(check(ret)?).map_err(|_| Errno(libc::EBADF))?;
    // SAFETY: the kernel has just returned this descriptor, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(raw) })
}

/// Takes ownership of a descriptor that was inherited at startup, or made by [`place`].
///
/// Call at most once per number.
pub fn inherited(number: RawFd) -> Result<OwnedFd> {
    // SAFETY: only reads the descriptor's flags.
    done(i64::from(unsafe { libc::fcntl(number, libc::F_GETFD) }))?;
    // SAFETY: it is open, and by contract nothing else in this program owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

/// Opens a path in the caller's mount namespace, with close-on-exec.
pub fn open(path: &CStr, flags: i32) -> Result<OwnedFd> {
    // SAFETY: the path is a C string and outlives the call.
    owned(i64::from(unsafe {
        libc::open(path.as_ptr(), flags | libc::O_CLOEXEC, 0)
    }))
}

/// Writes all of `bytes` in one call; a short write is an error.
pub fn write(fd: BorrowedFd<'_>, bytes: &[u8]) -> Result<()> {
    // SAFETY: the buffer is valid for its length.
    let ret = unsafe { libc::write(fd.as_raw_fd(), bytes.as_ptr().cast(), bytes.len()) };
    if ret < 0 {
        return Err(last());
    }
    if usize::try_from(ret) == Ok(bytes.len()) {
        Ok(())
    } else {
        Err(Errno(libc::EIO))
    }
}

/// Reads once; zero means EOF.
pub fn read(fd: BorrowedFd<'_>, buffer: &mut [u8]) -> Result<usize> {
    loop {
        // SAFETY: the buffer is valid for its length and borrowed mutably.
        let ret = unsafe { libc::read(fd.as_raw_fd(), buffer.as_mut_ptr().cast(), buffer.len()) };
        if ret >= 0 {
            return usize::try_from(ret).map_err(|_| Errno(libc::EIO));
        }
        if last() != Errno(libc::EINTR) {
            return Err(last());
        }
    }
}

/// Writes a small value to a kernel file.
pub fn write_file(path: &CStr, value: &[u8]) -> Result<()> {
    use std::os::fd::AsFd;
    write(open(path, libc::O_WRONLY)?.as_fd(), value)
}

/// Creates a pipe and returns the read end first. Both ends are close-on-exec.
pub fn pipe(flags: i32) -> Result<(OwnedFd, OwnedFd)> {
    let mut ends = [0; 2];
    // SAFETY: the array holds the two descriptors the kernel writes.
    done(i64::from(unsafe {
        libc::pipe2(ends.as_mut_ptr(), libc::O_CLOEXEC | flags)
    }))?;
    // SAFETY: the kernel has just returned both descriptors, so nothing else owns them.
    Ok(unsafe { (OwnedFd::from_raw_fd(ends[0]), OwnedFd::from_raw_fd(ends[1])) })
}

/// Tries to set a pipe's capacity to `bytes`, so that writers block less often.
pub fn set_pipe_size(pipe: BorrowedFd<'_>, bytes: libc::c_int) {
    // SAFETY: takes an integer, and a failure changes nothing.
    unsafe { libc::fcntl(pipe.as_raw_fd(), libc::F_SETPIPE_SZ, bytes) };
}

/// Duplicates `fd` onto descriptor `number`, which stays open across exec.
pub fn place(fd: BorrowedFd<'_>, number: RawFd) -> Result<()> {
    // SAFETY: takes only descriptor numbers; the caller owns the standard descriptors that it replaces.
    done(i64::from(unsafe { libc::dup2(fd.as_raw_fd(), number) }))
}

/// Marks every descriptor from `first` on as close-on-exec.
pub fn close_at_exec(first: u32) -> Result<()> {
    /// This program opens its own with that flag, and those that it inherits or places have low numbers.
    const INHERITED_BELOW: u32 = 1024;

    // SAFETY: only flags change.
    let marked = done(unsafe {
        libc::syscall(
            libc::SYS_close_range,
            first,
            u32::MAX,
            libc::CLOSE_RANGE_CLOEXEC,
        )
    });
    // Linux 5.10 lacks that flag.
    if !matches!(marked, Err(Errno(libc::EINVAL))) {
        return marked;
    }
    for number in first..INHERITED_BELOW {
        // SAFETY: only flags change. It fails only for a number that is not open.
        unsafe { libc::fcntl(number.cast_signed(), libc::F_SETFD, libc::FD_CLOEXEC) };
    }
    Ok(())
}

/// Closes descriptors leaked by the parent, from number `first` on.
///
/// Call before anything is opened, or in a child that exits without using or dropping them.
pub fn close_from(first: u32) -> Result<()> {
    // SAFETY: by contract this program uses no such descriptor afterwards.
    done(unsafe { libc::syscall(libc::SYS_close_range, first, u32::MAX, 0) })
}

/// Changes the owner of a descriptor's file.
pub fn chown(fd: BorrowedFd<'_>, uid: u32, gid: u32) -> Result<()> {
    // SAFETY: no memory is involved.
    done(i64::from(unsafe { libc::fchown(fd.as_raw_fd(), uid, gid) }))
}

/// Changes the mode of an open file.
pub fn chmod(fd: BorrowedFd<'_>, mode: libc::mode_t) -> Result<()> {
    // SAFETY: no memory is involved.
    done(i64::from(unsafe { libc::fchmod(fd.as_raw_fd(), mode) }))
}

/// Runs the program at `path`. Returns only on failure.
///
/// The arrays end with a null pointer; see [`pointers`].
pub fn exec(path: &CStr, args: &[*const libc::c_char], env: &[*const libc::c_char]) -> Errno {
    // SAFETY: both arrays are null-terminated (they come from `pointers`) and their strings live.
    unsafe { libc::execve(path.as_ptr(), args.as_ptr(), env.as_ptr()) };
    last()
}

/// Builds the null-terminated array for [`exec`]. It allocates, so call it before clone.
pub fn pointers(strings: &[std::ffi::CString]) -> Vec<*const libc::c_char> {
    strings
        .iter()
        .map(|text| text.as_ptr())
        .chain([std::ptr::null()])
        .collect()
}

/// Exits immediately, without running destructors or flushing buffers.
pub fn leave(code: i32) -> ! {
    // SAFETY: always sound.
    unsafe { libc::_exit(code) }
}
