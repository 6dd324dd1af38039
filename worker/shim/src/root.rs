//! Mounts the container's root. Runs between clone and exec, so it never allocates.

use crate::kernel::{self, Errno, mount};
use crate::report::{During, Fault, Operation};
use skep_shim::plan::Root;
use std::ffi::{CStr, CString};
use std::io::Write;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

/// Maximum number of lower layers: 127 of the image, plus one for directories that they do not list.
const MAX_LAYERS: usize = 128;
/// Open descriptors of the layers.
type Layers = [Option<OwnedFd>; MAX_LAYERS];
/// Maximum size of the options of mount(2), including the terminating zero: one page.
const OPTIONS_LIMIT: usize = 4096;
/// Maximum size of a value of fsconfig(2), including the terminating zero.
const VALUE_LIMIT: usize = 256;

/// Mounts the root in this namespace and returns a descriptor of it.
pub fn mount_root(root: &Root, volatile: bool) -> Result<OwnedFd, Fault> {
    match root {
        Root::Directory(path) => {
            let copy = mount::copy(path, true).during(Operation::OpenRoot)?;
            attach_at(copy.as_fd(), path)
        }
        Root::Overlay {
            lower,
            upper,
            work,
            at,
        } => {
            match new_overlay(lower, upper, work, volatile) {
                Ok(mounted) => return attach_at(mounted.as_fd(), at),
                // Kernels before 6.7 do not accept layers one by one.
                Err(Errno(libc::EINVAL)) => {
                    old_overlay(lower, (upper, work, volatile), at).during(Operation::MountRoot)?;
                }
                Err(errno) => return Err(errno).during(Operation::MountRoot),
            }
            kernel::open(at, libc::O_PATH | libc::O_DIRECTORY).during(Operation::OpenRoot)
        }
    }
}

/// Creates an overlay root without mounting it anywhere. If that fails, [`mount_root`] may work, or reports why not.
pub fn detached_overlay(root: &Root, volatile: bool) -> Option<OwnedFd> {
    let Root::Overlay {
        lower, upper, work, ..
    } = root
    else {
        return None;
    };
    match new_overlay(lower, upper, work, volatile) {
        Err(Errno(libc::EINVAL)) => listed_overlay(lower, upper, work, volatile).ok(),
        created => created.ok(),
    }
}

/// Like [`new_overlay`] with all layers in one value, for kernels before 6.7. About 80 fit as descriptor numbers.
fn listed_overlay(
    lower: &[CString],
    upper: &CStr,
    work: &CStr,
    volatile: bool,
) -> kernel::Result<OwnedFd> {
    let mut open: Layers = [const { None }; MAX_LAYERS];
    let mut text = [0; VALUE_LIMIT];
    list_layers(lower, "", &mut open, &mut &mut text[..])?;
    let list = CStr::from_bytes_until_nul(&text).map_err(|_| Errno(libc::E2BIG))?;
    let context = mount::begin(c"overlay")?;
    mount::configure(context.as_fd(), c"source", Some(c"overlay"))?;
    mount::enter_path(c"/proc/self/fd")?;
    let created = mount::configure(context.as_fd(), c"lowerdir", Some(list))
        .and_then(|()| finish_overlay(&context, upper, work, volatile));
    mount::enter_path(c"/")?;
    created
}

/// Opens the layers, and writes their descriptor numbers as a list for `lowerdir`.
fn list_layers(
    lower: &[CString],
    prefix: &str,
    open: &mut Layers,
    text: &mut &mut [u8],
) -> kernel::Result<()> {
    let too_long = Errno(libc::E2BIG);
    if lower.len() > open.len() {
        return Err(too_long);
    }
    let mut separator = "";
    for (place, layer) in open.iter_mut().zip(lower) {
        let layer = kernel::open(layer, libc::O_PATH | libc::O_DIRECTORY)?;
        write!(text, "{separator}{prefix}{}", layer.as_raw_fd()).map_err(|_| too_long)?;
        *place = Some(layer);
        separator = ":";
    }
    Ok(())
}

fn new_overlay(
    lower: &[CString],
    upper: &CStr,
    work: &CStr,
    volatile: bool,
) -> kernel::Result<OwnedFd> {
    let context = mount::begin(c"overlay")?;
    for layer in lower {
        mount::configure(context.as_fd(), c"lowerdir+", Some(layer))?;
    }
    finish_overlay(&context, upper, work, volatile)
}

fn finish_overlay(
    context: &OwnedFd,
    upper: &CStr,
    work: &CStr,
    volatile: bool,
) -> kernel::Result<OwnedFd> {
    mount::configure(context.as_fd(), c"upperdir", Some(upper))?;
    mount::configure(context.as_fd(), c"workdir", Some(work))?;
    if volatile {
        mount::configure(context.as_fd(), c"volatile", None)?;
    }
    mount::finish(context.as_fd(), 0)
}

fn old_overlay(lower: &[CString], own: (&CStr, &CStr, bool), at: &CStr) -> kernel::Result<()> {
    let mut open: Layers = [const { None }; MAX_LAYERS];
    let mut text = [0; OPTIONS_LIMIT];
    mount::mount_overlay(at, old_options(lower, own, &mut open, &mut text)?)
}

/// Builds the option string for mount(2). The paths of some forty layers would fill it, and the kernel silently
/// truncates the rest, so each layer is named by a descriptor, which stays in `open`. They are opened in this mount
/// namespace, as overlayfs requires.
fn old_options<'t>(
    lower: &[CString],
    (upper, work, volatile): (&CStr, &CStr, bool),
    open: &mut Layers,
    text: &'t mut [u8; OPTIONS_LIMIT],
) -> kernel::Result<&'t CStr> {
    let too_long = Errno(libc::E2BIG);
    let mut rest = &mut text[..OPTIONS_LIMIT - 1];
    rest.write_all(b"lowerdir=").map_err(|_| too_long)?;
    list_layers(lower, "/proc/self/fd/", open, &mut rest)?;
    let (upper, work) = (upper.to_bytes(), work.to_bytes());
    let flags: &[u8] = if volatile { b",volatile" } else { b"" };
    for part in [&b",upperdir="[..], upper, &b",workdir="[..], work, flags] {
        rest.write_all(part).map_err(|_| too_long)?;
    }
    CStr::from_bytes_until_nul(text).map_err(|_| too_long)
}

/// Attaches a detached root, and returns a descriptor of it.
pub fn attach_at(mounted: BorrowedFd<'_>, path: &CStr) -> Result<OwnedFd, Fault> {
    let at = kernel::open(path, libc::O_PATH | libc::O_DIRECTORY).during(Operation::OpenRoot)?;
    mount::attach(mounted, at.as_fd()).during(Operation::MountRoot)?;
    kernel::open(path, libc::O_PATH | libc::O_DIRECTORY).during(Operation::OpenRoot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_kernels_mount_the_maximum_number_of_layers() {
        // As long as a layer's below /var/lib/skep.
        let path = CString::new("/.".repeat(46)).expect("a path");
        let lower = vec![path.clone(); MAX_LAYERS];
        let mut open: Layers = [const { None }; MAX_LAYERS];
        let mut text = [0; OPTIONS_LIMIT];
        let options =
            old_options(&lower, (&path, &path, true), &mut open, &mut text).expect("options");
        let options = options.to_str().expect("text");
        let (layers, own) = options.split_once(',').expect("two parts");
        assert_eq!(layers.matches("/proc/self/fd/").count(), MAX_LAYERS);
        let path = path.to_str().expect("text");
        assert_eq!(own, format!("upperdir={path},workdir={path},volatile"));
    }
}
