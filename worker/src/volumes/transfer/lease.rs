//! Opens files on which a service may hold a write lease, as Samba does; see fcntl(2).
//!
//! An open waits until the holder has given its lease up, which a frozen service cannot do.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;

use skep_fs::walk::{Node, by_descriptor};

/// The limit keeps descriptors free for the rest of the daemon.
const MAX_HELD: usize = 256;

/// The files whose lease was broken. The kernel grants no new write lease while they are open here.
#[derive(Debug, Default)]
pub(super) struct BrokenLeases(Vec<File>);

impl BrokenLeases {
    /// Opens a file, and waits for the holder of a lease. The kernel limits that to `fs.lease-break-time`.
    pub(super) fn open(&mut self, node: &Node) -> io::Result<File> {
        match open_at_once(node) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            opened => return opened,
        }

        let file = node.open()?;
        if self.0.len() < MAX_HELD {
            self.0.push(file.try_clone()?);
        }
        Ok(file)
    }
}

/// Fails with [`io::ErrorKind::WouldBlock`] if the file has a write lease.
pub(super) fn open_at_once(node: &Node) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).custom_flags(libc::O_NONBLOCK);
    options.open(by_descriptor(&node.handle))
}

/// What a service may do with its files.
#[cfg(test)]
#[expect(
    unsafe_code,
    reason = "no crate that skep uses offers leases or safe mappings"
)]
pub(super) mod testing {
    use std::fs::File;
    use std::os::fd::AsRawFd;

    /// From `asm-generic/fcntl.h`. The libc crate lacks it for glibc.
    const F_SETSIG: libc::c_int = 10;

    fn control(file: &File, command: libc::c_int, value: libc::c_int) -> libc::c_int {
        // SAFETY: the commands of this module take an integer, and `file` keeps the descriptor open.
        unsafe { libc::fcntl(file.as_raw_fd(), command, value) }
    }

    /// Gives up any lease that is being broken, and returns whether the kernel then grants a write lease.
    pub(crate) fn renew_lease(file: &File) -> bool {
        if control(file, libc::F_GETLEASE, 0) == libc::F_WRLCK {
            return true;
        }
        control(file, libc::F_SETLEASE, libc::F_UNLCK);
        // SIGIO would end the process, and SIGURG is ignored.
        control(file, F_SETSIG, libc::SIGURG);
        control(file, libc::F_SETLEASE, libc::F_WRLCK) == 0
    }

    /// A shared mapping of a file's first page.
    pub(crate) struct Mapping(*mut libc::c_void);

    impl Mapping {
        pub(crate) fn of(file: &File, access: libc::c_int) -> Self {
            let descriptor = file.as_raw_fd();
            let anywhere = std::ptr::null_mut();
            // SAFETY: the kernel chooses the address, and nothing accesses the mapping.
            let address =
                unsafe { libc::mmap(anywhere, 1, access, libc::MAP_SHARED, descriptor, 0) };
            assert_ne!(address, libc::MAP_FAILED);
            Self(address)
        }
    }

    impl Drop for Mapping {
        fn drop(&mut self) {
            // SAFETY: it owns this mapping.
            unsafe { libc::munmap(self.0, 1) };
        }
    }
}
