//! An image's files as a container would see them, without a container.

use std::fs;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, umount2};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount,
    fsopen,
};

/// Opens the merged root of an image's layers (topmost first), without leaving a mount attached. `scratch` is where a
/// temporary directory may be created.
pub(super) fn open(layers: &[PathBuf], scratch: &Path) -> std::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    match layers {
        [] => Err(std::io::Error::other("the image has no layer")),
        [only] => Ok(rustix::fs::open(only, flags, Mode::empty())?),
        layers => match detached(layers) {
            // Kernels before 6.7 do not support adding layers one by one.
            Err(Errno::INVAL) => by_path(layers, scratch),
            other => Ok(other?),
        },
    }
}

fn detached(layers: &[PathBuf]) -> rustix::io::Result<OwnedFd> {
    let context = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    for layer in layers {
        fsconfig_set_string(&context, "lowerdir+", layer)?;
    }
    fsconfig_create(&context)?;
    fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::MOUNT_ATTR_RDONLY,
    )
}

/// Mounts the overlay briefly: an open descriptor stays usable after the unmount. Mount options are limited to one
/// page, which about forty layer paths would fill, so layers are passed by descriptor.
fn by_path(layers: &[PathBuf], scratch: &Path) -> std::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let open = layers
        .iter()
        .map(|layer| rustix::fs::open(layer, flags, Mode::empty()))
        .collect::<rustix::io::Result<Vec<_>>>()?;
    let at = scratch.join(format!(".view-{:032x}", rand::random::<u128>()));
    fs::DirBuilder::new().mode(0o700).create(&at)?;
    let shown = open.iter().map(AsRawFd::as_raw_fd);
    let shown: Vec<_> = shown.map(|fd| format!("/proc/self/fd/{fd}")).collect();
    let options = format!("lowerdir={}", shown.join(":"));
    let flags = MsFlags::MS_RDONLY;
    let mounted = nix::mount::mount(
        Some("overlay"),
        &at,
        Some("overlay"),
        flags,
        Some(&*options),
    );
    let opened = mounted.map_err(std::io::Error::from).and_then(|()| {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let opened = rustix::fs::open(&at, flags, Mode::empty());
        umount2(&at, MntFlags::MNT_DETACH)?;
        Ok(opened?)
    });
    fs::remove_dir(&at)?;
    opened
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_kernels_mount_an_image_of_many_layers() {
        let directory = tempfile::tempdir().unwrap();
        let layer = |number: usize| {
            // As long as a layer's name.
            let layer = directory.path().join(format!("{number:064}"));
            fs::create_dir(&layer).unwrap();
            fs::write(layer.join(number.to_string()), "").unwrap();
            layer
        };
        let layers: Vec<PathBuf> = (0..127).map(layer).collect();
        let image = by_path(&layers, directory.path()).unwrap();
        let at = PathBuf::from(format!("/proc/self/fd/{}", image.as_raw_fd()));
        assert_eq!(fs::read_dir(at).unwrap().count(), 127);
    }
}
