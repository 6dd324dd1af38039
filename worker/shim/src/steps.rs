//! The child's mounts: each step of the plan below its root.
//!
//! Runs between clone and exec, so it never allocates. Every target is resolved below the root's descriptor, whatever
//! symlinks the image contains.

use crate::attach::{Attacher, PATH_LIMIT, terminated};
use crate::base_mounts::NodeMounts;
use crate::kernel::mount::{self, MOUNT_ATTR_NODEV, MOUNT_ATTR_NOEXEC};
use crate::kernel::mount::{MOUNT_ATTR_NOSUID, MOUNT_ATTR_RDONLY};
use crate::kernel::{self, Errno, identity};
use crate::report::{During, Fault, Operation};
use skep_shim::plan::Step;
use std::ffi::CStr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// Maximum number of bind mounts with shared or slave propagation per container; the daemon rejects more.
const PROPAGATED_LIMIT: usize = skep_shim::plan::MAX_PROPAGATED_BINDS;

/// Where the sources of binds are.
#[expect(clippy::large_enum_variant, reason = "the child must not allocate")]
pub enum Sources {
    /// In the node's namespace.
    Node(NodeMounts),
    /// In this copy of it.
    Copied(PropagatedBinds),
}

/// Bind sources that were cloned while they still had propagation with the host, by step number.
pub struct PropagatedBinds([Option<(u32, OwnedFd)>; PROPAGATED_LIMIT]);

/// Clones the sources of binds with shared or slave propagation, and those of other containers. Must run before the
/// namespace's mounts are made private.
pub fn clone_propagated(steps: &[Step]) -> Result<PropagatedBinds, Fault> {
    let mut tied = PropagatedBinds([const { None }; PROPAGATED_LIMIT]);
    let mut free = tied.0.iter_mut();
    for (number, step) in (0_u32..).zip(steps) {
        let Step::Bind {
            propagation,
            namespace,
            ..
        } = step
        else {
            continue;
        };
        if *propagation == libc::MS_PRIVATE && namespace.is_none() {
            continue;
        }
        let at = |fault: Fault| Fault {
            step: Some(number),
            ..fault
        };
        let too_many = Err(Errno(libc::E2BIG))
            .during(Operation::OpenSource)
            .map_err(at);
        let Some(place) = free.next() else {
            return too_many;
        };
        *place = Some((number, copy_source(step).map_err(at)?));
    }
    Ok(tied)
}

impl PropagatedBinds {
    fn take(&mut self, number: u32) -> Option<OwnedFd> {
        let is_it = |place: &&mut Option<(u32, OwnedFd)>| {
            place.as_ref().is_some_and(|(known, _)| *known == number)
        };
        let found = self.0.iter_mut().find(is_it)?.take();
        found.map(|(_, fd)| fd)
    }
}

fn copy_source(step: &Step) -> Result<OwnedFd, Fault> {
    let Step::Bind {
        source,
        namespace,
        below,
        recursive,
        ..
    } = step
    else {
        return Err(Errno(libc::EINVAL)).during(Operation::OpenSource);
    };
    if let Some(namespace) = namespace {
        return copy_from(namespace, source).during(Operation::OpenSource);
    }
    let Some(below) = below else {
        return mount::copy(source, *recursive).during(Operation::OpenSource);
    };
    let whole =
        kernel::open(source, libc::O_PATH | libc::O_DIRECTORY).during(Operation::OpenSource)?;
    let open = |flags| mount::open_in(whole.as_fd(), below, libc::O_PATH | flags, 0);
    let part = match open(0) {
        // A link whose target is not in the source is mounted itself, and so resolved in the container.
        Err(Errno(libc::ENOENT)) => open(libc::O_NOFOLLOW),
        part => part,
    };
    let part = part.during(Operation::OpenSource)?;
    mount::copy_of(part.as_fd(), *recursive).during(Operation::OpenSource)
}

/// Clones a mount of another mount namespace, which the kernel allows only from inside.
fn copy_from(namespace: &CStr, source: &CStr) -> kernel::Result<OwnedFd> {
    let own = kernel::open(c"/proc/self/ns/mnt", libc::O_RDONLY)?;
    let other = kernel::open(namespace, libc::O_RDONLY)?;
    identity::join(other.as_fd(), libc::CLONE_NEWNS)?;
    let copy = mount::copy(source, true);
    identity::join(own.as_fd(), libc::CLONE_NEWNS)?;
    copy
}

/// Executes one step.
pub fn follow(
    to: Attacher<'_>,
    number: u32,
    step: &Step,
    sources: &mut Sources,
) -> Result<(), Fault> {
    let root = to.root;
    match step {
        Step::Mount {
            kind,
            options,
            attributes,
            target,
        } => {
            let at = new_point(root, kind, target)?;
            let operation = Operation::NewFileSystem;
            let context = mount::begin(kind).during(operation)?;
            for (key, value) in options {
                mount::configure(context.as_fd(), key, value.as_deref())
                    .during(Operation::Configure)?;
            }
            let made = mount::finish(context.as_fd(), *attributes).during(operation)?;
            to.attach(made.as_fd(), at.as_fd(), target)
                .during(Operation::Attach)
        }
        Step::Bind {
            directory, target, ..
        } => {
            let bind = |copy: OwnedFd| {
                let at = mount_point(root, target, *directory)?;
                to.attach_changed(copy.as_fd(), at.as_fd(), target, &|copy| {
                    configure_bind(copy, step, to.users)
                })
            };
            let copy = || copy_source(step);
            match sources {
                Sources::Copied(tied) => bind(tied.take(number).map_or_else(copy, Ok)?),
                Sources::Node(node) => node
                    .copy(copy)
                    .and_then(bind)
                    .or_else(|_| bind(node.copy_isolated(copy)?)),
            }
        }
        Step::Node {
            target,
            mode,
            device,
            uid,
            gid,
        } => in_parent(root, target, |parent, name| {
            mount::make_node(parent, name, *mode, *device)?;
            if (*uid, *gid) == (0, 0) {
                Ok(())
            } else {
                mount::own(parent, name, *uid, *gid)
            }
        }),
        Step::Symlink { target, text } => in_parent(root, target, |parent, name| {
            mount::make_link(parent, name, text)
        }),
        Step::Mask(path) => mask(to, path),
        Step::ReadOnly(path) => read_only(to, path),
        Step::Seal(path) => {
            let at = mount::open_in(root, path, libc::O_PATH, 0).during(Operation::OpenTarget)?;
            mount::change(at.as_fd(), MOUNT_ATTR_RDONLY, 0, false).during(Operation::Change)
        }
        Step::Sysctl { target, value } => sysctl(root, target, value),
        Step::Hostname(name) => identity::set_hostname(name).during(Operation::Name),
        Step::Domainname(name) => identity::set_domainname(name).during(Operation::Name),
    }
}

fn configure_bind(
    copy: BorrowedFd<'_>,
    step: &Step,
    users: Option<BorrowedFd<'_>>,
) -> Result<(), Fault> {
    let Step::Bind {
        id_mapped,
        recursive,
        attributes,
        propagation,
        propagation_recursive,
        ..
    } = step
    else {
        return Err(Errno(libc::EINVAL)).during(Operation::Change);
    };
    if let Some(users) = users.filter(|_| *id_mapped) {
        mount::map_ids(copy, users, *recursive).during(Operation::MapIds)?;
    }
    if propagation_recursive == recursive {
        return mount::change(copy, *attributes, *propagation, *recursive)
            .during(Operation::Change);
    }
    mount::change(copy, *attributes, 0, *recursive).during(Operation::Change)?;
    mount::change(copy, 0, *propagation, *propagation_recursive).during(Operation::Change)
}

fn sysctl(root: BorrowedFd<'_>, target: &CStr, value: &CStr) -> Result<(), Fault> {
    // A symlink in a volume mounted there could redirect the write to a host parameter.
    let file = mount::open_plain(root, target, libc::O_WRONLY).during(Operation::Write)?;
    kernel::write(file.as_fd(), value.to_bytes()).during(Operation::Write)
}

fn mask(to: Attacher<'_>, path: &CStr) -> Result<(), Fault> {
    let Some(at) = existing(to.root, path)? else {
        return Ok(());
    };
    if !mount::is_directory(at.as_fd()).during(Operation::OpenTarget)? {
        // The host's device node, so that the image cannot substitute its own. The container must not change its mode or owner.
        let device = mount::copy(c"/dev/null", false).during(Operation::OpenSource)?;
        return to.attach_changed(device.as_fd(), at.as_fd(), path, &make_read_only);
    }
    let locked = MOUNT_ATTR_RDONLY | MOUNT_ATTR_NOSUID | MOUNT_ATTR_NODEV | MOUNT_ATTR_NOEXEC;
    let context = mount::begin(c"tmpfs").during(Operation::NewFileSystem)?;
    let cover = mount::finish(context.as_fd(), locked).during(Operation::NewFileSystem)?;
    to.attach(cover.as_fd(), at.as_fd(), path)
        .during(Operation::Attach)
}

fn read_only(to: Attacher<'_>, path: &CStr) -> Result<(), Fault> {
    let Some(at) = existing(to.root, path)? else {
        return Ok(());
    };
    let copy = mount::copy_of(at.as_fd(), true).during(Operation::OpenSource)?;
    to.attach_changed(copy.as_fd(), at.as_fd(), path, &make_read_only)
}

fn make_read_only(mounted: BorrowedFd<'_>) -> Result<(), Fault> {
    mount::change(mounted, MOUNT_ATTR_RDONLY, 0, true).during(Operation::Change)
}

fn existing(root: BorrowedFd<'_>, path: &CStr) -> Result<Option<OwnedFd>, Fault> {
    match mount::open_in(root, path, libc::O_PATH, 0) {
        Ok(found) => Ok(Some(found)),
        Err(Errno(libc::ENOENT | libc::ENOTDIR)) => Ok(None),
        Err(errno) => Err(errno).during(Operation::OpenTarget),
    }
}

/// Opens the mount point of a new file system, creating it if it is missing.
///
/// For proc and sysfs it must be a directory, not a symlink: a symlink may resolve elsewhere once /dev and volumes are
/// mounted, which would expose paths that must be masked or read-only (CVE-2023-28642).
fn new_point(root: BorrowedFd<'_>, kind: &CStr, target: &CStr) -> Result<OwnedFd, Fault> {
    if kind != c"proc" && kind != c"sysfs" {
        return mount_point(root, target, true);
    }
    match mount::open_plain(root, target, libc::O_PATH | libc::O_DIRECTORY) {
        Err(Errno(libc::ENOENT)) => make_directories(root, target),
        other => other.during(Operation::PlainTarget),
    }
}

/// Opens a mount point, creating it and its parents if they are missing.
fn mount_point(root: BorrowedFd<'_>, path: &CStr, directory: bool) -> Result<OwnedFd, Fault> {
    if let Some(found) = existing(root, path)? {
        return Ok(found);
    }
    if directory {
        return make_directories(root, path);
    }
    let make = || mount::open_in(root, path, libc::O_CREAT | libc::O_RDONLY, 0o644).map(|_| ());
    let link = || mount::open_in(root, path, libc::O_PATH | libc::O_NOFOLLOW, 0);
    in_parent(root, path, |parent, name| match make() {
        // A symlink into a missing directory, such as /etc/resolv.conf in an image built from a systemd host. Replace
        // it, as Docker does, but only in the container's own layer: a symlink in a volume is user data.
        Err(Errno(libc::ENOENT)) if mount::is_same_file_system(parent, root) => {
            mount::remove(parent, name)?;
            make()
        }
        // In a user's mount the link stays, and is itself the mount point.
        Err(Errno(libc::ENOENT | libc::EROFS)) if link().is_ok() => Ok(()),
        other => other,
    })?;
    let found = mount::open_in(root, path, libc::O_PATH, 0).or_else(|_| link());
    found.during(Operation::OpenTarget)
}

/// Creates a directory below the root, including its parents.
pub fn make_directories(root: BorrowedFd<'_>, path: &CStr) -> Result<OwnedFd, Fault> {
    let flags = libc::O_PATH | libc::O_DIRECTORY;
    let bytes = path.to_bytes();
    let mut parent = mount::open_in(root, c"/", flags, 0).during(Operation::MakeTarget)?;
    let mut end = 0;
    while end < bytes.len() {
        let start = end
            + bytes[end..]
                .iter()
                .take_while(|byte| **byte == b'/')
                .count();
        end = start
            + bytes[start..]
                .iter()
                .take_while(|byte| **byte != b'/')
                .count();
        if start == end {
            break;
        }
        let mut whole = [0; PATH_LIMIT];
        let mut name = [0; PATH_LIMIT];
        let prefix = terminated(&mut whole, &bytes[..end]).during(Operation::MakeTarget)?;
        let name = terminated(&mut name, &bytes[start..end]).during(Operation::MakeTarget)?;
        parent = match mount::open_in(root, prefix, flags, 0) {
            Err(Errno(libc::ENOENT)) => {
                mount::make_directory(parent.as_fd(), name, 0o755).during(Operation::MakeTarget)?;
                mount::open_in(root, prefix, flags, 0)
            }
            other => other,
        }
        .during(Operation::MakeTarget)?;
    }
    Ok(parent)
}

/// Calls `act` with a path's parent directory and last component. `EEXIST` is not an error.
fn in_parent(
    root: BorrowedFd<'_>,
    path: &CStr,
    act: impl FnOnce(BorrowedFd<'_>, &CStr) -> kernel::Result<()>,
) -> Result<(), Fault> {
    let bytes = path.to_bytes();
    let cut = bytes
        .iter()
        .rposition(|byte| *byte == b'/')
        .map_or(0, |slash| slash + 1);
    let (mut leading, mut last) = ([0; PATH_LIMIT], [0; PATH_LIMIT]);
    let leading = terminated(&mut leading, &bytes[..cut]).during(Operation::MakeTarget)?;
    let name = terminated(&mut last, &bytes[cut..]).during(Operation::MakeTarget)?;
    let parent = make_directories(root, leading)?;
    match act(parent.as_fd(), name) {
        Err(Errno(libc::EEXIST)) => Ok(()),
        other => other.during(Operation::MakeTarget),
    }
}
