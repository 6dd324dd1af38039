//! A container's user namespace.
//!
//! A process is set up with the host's privileges and enters the namespace last. So devices, sysctls and mounts work as
//! in any container, and the namespace owns neither the network nor a mount that the container could undo.

use crate::kernel::wait::{self, Side};
use crate::kernel::{self, Errno, identity, mount};
use crate::report::{During, Fault, Operation};
use skep_shim::plan::Users;
use std::ffi::CString;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// Opens the namespace, or creates it with a process that lives only until its ids are written. Allocates.
pub fn open(users: &Users) -> kernel::Result<OwnedFd> {
    if let Some(path) = &users.join {
        return kernel::open(path, libc::O_RDONLY);
    }
    let (waiting, held) = kernel::pipe(0)?;
    let (pid, pidfd) = match wait::clone(libc::CLONE_NEWUSER.unsigned_abs().into(), None)? {
        Side::Child => {
            drop(held);
            let _ = kernel::read(waiting.as_fd(), &mut [0]);
            kernel::leave(0)
        }
        Side::Parent { pid, pidfd } => (pid, pidfd),
    };
    let path = |name| CString::new(format!("/proc/{pid}/{name}")).map_err(|_| Errno(libc::EINVAL));
    let map = || {
        for (name, range) in [("uid_map", users.ids.users), ("gid_map", users.ids.groups)] {
            let line = format!("0 {} {}", range.first, range.count);
            kernel::write_file(&path(name)?, line.as_bytes())?;
        }
        kernel::open(&path("ns/user")?, libc::O_RDONLY)
    };
    let namespace = map();
    drop(held);
    let _ = wait::reap(pidfd.as_fd());
    namespace
}

/// Covers each layer with an id-mapped mount of itself, and makes the container's root the owner of all that this
/// process creates. Overlayfs writes with these credentials later, and the host's root has no id in such a mount.
pub fn map_layers(users: &Users, namespace: BorrowedFd<'_>) -> Result<(), Fault> {
    for layer in &users.layers {
        let copy = mount::copy(layer, false).during(Operation::OpenRoot)?;
        mount::map_ids(copy.as_fd(), namespace, false).during(Operation::MapIds)?;
        let at =
            kernel::open(layer, libc::O_PATH | libc::O_DIRECTORY).during(Operation::OpenRoot)?;
        mount::attach(copy.as_fd(), at.as_fd()).during(Operation::MountRoot)?;
    }
    identity::create_files_as(users.ids.users.first, users.ids.groups.first);
    let all = identity::permitted_capabilities().during(Operation::Capabilities)?;
    identity::set_capabilities(all, all, 0).during(Operation::Capabilities)
}

/// Becomes root of the namespace, which ends all privileges on the host.
pub fn enter(namespace: BorrowedFd<'_>) -> Result<(), Fault> {
    identity::join(namespace, libc::CLONE_NEWUSER).during(Operation::JoinUsers)?;
    identity::become_user(0, 0, &[]).during(Operation::User)
}
