//! Builds a container's mount namespace from the daemon's small one, instead of a copy of the node's.
//!
//! The root and the sources of binds are opened in the node's namespace as detached mounts, so nothing is ever mounted
//! there. Runs between clone and exec, so it never allocates.

use crate::kernel::{self, identity, mount};
use crate::report::{During, Fault, Operation};
use crate::root;
use skep_shim::plan::{LaunchPlan, Step};
use std::ffi::CStr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

const OWN_NAMESPACE: &CStr = c"/proc/self/ns/mnt";
/// The empty directory in the small namespace.
const MOUNT_POINT: &CStr = c"/root";
/// File systems whose options name no path of the node.
const VIRTUAL: [&CStr; 7] = [
    c"proc", c"sysfs", c"tmpfs", c"devpts", c"mqueue", c"cgroup", c"cgroup2",
];

/// Access to the node's mounts from the container's namespace. It must be dropped before the container gets control.
pub struct NodeMounts {
    node: OwnedFd,
    /// The supervisor's root directory, which need not be that of its namespace.
    node_root: OwnedFd,
    own: OwnedFd,
}

/// Enters a copy of `base` and mounts the root there. Returns `None`, still in the node's namespace, if the container
/// needs a copy of that.
pub fn enter(
    plan: &LaunchPlan,
    base: BorrowedFd<'_>,
) -> Result<Option<(OwnedFd, NodeMounts)>, Fault> {
    let fits = |step: &Step| match step {
        Step::Mount { kind, .. } => VIRTUAL.contains(&kind.as_c_str()),
        Step::Bind {
            propagation,
            namespace,
            ..
        } => *propagation == libc::MS_PRIVATE && namespace.is_none(),
        _ => true,
    };
    // Id-mapped layers must be mounted before an overlay can use them.
    if plan.users.is_some() || !plan.steps.iter().all(fits) || !mount::can_change_detached() {
        return Ok(None);
    }
    let Some(overlay) = root::detached_overlay(&plan.root, plan.root_volatile) else {
        return Ok(None);
    };
    let mounts = NodeMounts::leave_for(base).during(Operation::IsolateMounts)?;
    Ok(Some((
        root::attach_at(overlay.as_fd(), MOUNT_POINT)?,
        mounts,
    )))
}

impl NodeMounts {
    fn leave_for(base: BorrowedFd<'_>) -> kernel::Result<Self> {
        let node = kernel::open(OWN_NAMESPACE, libc::O_RDONLY)?;
        let node_root = kernel::open(c"/", libc::O_PATH | libc::O_DIRECTORY)?;
        identity::join(base, libc::CLONE_NEWNS)?;
        identity::unshare(libc::CLONE_NEWNS)?;
        let own = kernel::open(OWN_NAMESPACE, libc::O_RDONLY)?;
        Ok(Self {
            node,
            node_root,
            own,
        })
    }

    /// Runs `copy` in the node's namespace, and makes the detached mount that it returns private.
    pub fn copy(&self, copy: impl FnOnce() -> Result<OwnedFd, Fault>) -> Result<OwnedFd, Fault> {
        let copied = identity::join(self.node.as_fd(), libc::CLONE_NEWNS)
            .and_then(|()| mount::change_root(self.node_root.as_fd()))
            .during(Operation::OpenSource)
            .and_then(|()| copy());
        identity::join(self.own.as_fd(), libc::CLONE_NEWNS).during(Operation::IsolateMounts)?;
        let copied = copied?;
        mount::change(copied.as_fd(), 0, libc::MS_PRIVATE, true).during(Operation::Change)?;
        Ok(copied)
    }

    /// Like [`Self::copy`] in a private copy of the node's namespace. That has neither unbindable mounts nor pinned mount
    /// namespaces, such as snapd's, which the kernel refuses to bring into a container.
    pub fn copy_isolated(
        &self,
        copy: impl FnOnce() -> Result<OwnedFd, Fault>,
    ) -> Result<OwnedFd, Fault> {
        self.copy(|| {
            identity::unshare(libc::CLONE_NEWNS).during(Operation::IsolateMounts)?;
            mount::isolate_mounts().during(Operation::IsolateMounts)?;
            copy()
        })
    }
}
