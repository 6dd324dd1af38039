//! Attaches a container's mounts so that none of them propagates to the host. Runs between clone and exec, so it never
//! allocates.
//!
//! A mount made on a shared bind appears on all of its peers, and the host's copy outlives the container. So the mount below
//! leaves its peer group for that moment and joins it again afterwards.

use crate::kernel::{self, Errno, mount};
use crate::report::{During, Fault, Operation};
use std::ffi::CStr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// Bytes of a path, with the zero at its end.
pub const PATH_LIMIT: usize = 4096;

/// A path as a C string in `buffer`, which must hold zeros.
pub fn terminated<'b>(buffer: &'b mut [u8; PATH_LIMIT], bytes: &[u8]) -> kernel::Result<&'b CStr> {
    let too_long = Errno(libc::ENAMETOOLONG);
    if bytes.len() >= PATH_LIMIT {
        return Err(too_long);
    }
    buffer[..bytes.len()].copy_from_slice(bytes);
    CStr::from_bytes_until_nul(buffer).map_err(|_| too_long)
}

/// The root of a container that is being set up.
#[derive(Clone, Copy)]
pub struct Attacher<'r> {
    pub root: BorrowedFd<'r>,
    /// True if the container has a shared bind.
    pub shared: bool,
    /// Its user namespace, unless that is the host's.
    pub users: Option<BorrowedFd<'r>>,
}

impl Attacher<'_> {
    /// Attaches `new` at `at`, which is what `target` leads to.
    pub fn attach(
        self,
        new: BorrowedFd<'_>,
        at: BorrowedFd<'_>,
        target: &CStr,
    ) -> kernel::Result<()> {
        let below = self.shared.then(|| self.mount_below(at, target)).flatten();
        let Some((peer, below)) = below.and_then(|it| Some((peer_of(it.as_fd()).ok()?, it))) else {
            return mount::attach(new, at);
        };
        mount::change(below.as_fd(), 0, libc::MS_PRIVATE, false)?;
        mount::attach(new, at)?;
        mount::set_group(peer.as_fd(), below.as_fd())
    }

    /// Attaches `new`, and lets `change` set its attributes: first, if the kernel allows that.
    pub fn attach_changed(
        self,
        new: BorrowedFd<'_>,
        at: BorrowedFd<'_>,
        target: &CStr,
        change: &dyn Fn(BorrowedFd<'_>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let attach = || self.attach(new, at, target).during(Operation::Attach);
        if mount::can_change_detached() {
            change(new)?;
            attach()
        } else {
            attach()?;
            change(new)
        }
    }

    /// The root of the mount that `at` is on, found by walking up from `target`.
    fn mount_below(self, at: BorrowedFd<'_>, target: &CStr) -> Option<OwnedFd> {
        let (id, _) = mount::mount_of(at).ok()?;
        let bytes = target.to_bytes();
        let mut ends = (1..=bytes.len())
            .rev()
            .filter(|end| bytes.get(*end).is_none_or(|it| *it == b'/'));
        ends.find_map(|end| {
            let mut buffer = [0; PATH_LIMIT];
            let prefix = terminated(&mut buffer, &bytes[..end]).ok()?;
            let mut found = mount::open_in(self.root, prefix, libc::O_PATH, 0).ok()?;
            // A link may have led into the middle of the mount.
            while mount::mount_of(found.as_fd()).ok()? == (id, false) {
                found = mount::open_parent(found.as_fd()).ok()?;
            }
            (mount::mount_of(found.as_fd()).ok()? == (id, true)).then_some(found)
        })
    }
}

/// A detached copy that keeps a mount's place in its peer group. It fails unless the kernel can hand that place back, which
/// is tried on a second copy: a private mount has none.
fn peer_of(mounted: BorrowedFd<'_>) -> kernel::Result<OwnedFd> {
    let (peer, trial) = (
        mount::copy_of(mounted, false)?,
        mount::copy_of(mounted, false)?,
    );
    mount::change(trial.as_fd(), 0, libc::MS_PRIVATE, false)?;
    mount::set_group(peer.as_fd(), trial.as_fd())?;
    Ok(peer)
}
