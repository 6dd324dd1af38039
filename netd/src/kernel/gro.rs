//! Tunes generic receive offload (GRO). Netlink has no such setting for a device, so this uses sysfs.

use std::fs::File;
use std::io::{self, Write};
use std::time::Duration;

use rustix::fs::{Mode, OFlags, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

/// WireGuard has no segmentation offload for tunnels, so VXLAN packets pass it one by one. If the receiver waits this long for
/// the next, it merges them again. A segment that ends a write is never held.
const FLUSH_TIMEOUT: Duration = Duration::from_micros(50);

/// Lets a device hold full TCP segments until more arrive. The calling thread must be inside the device's namespace.
pub(super) fn delay_flush(device: &str) -> io::Result<()> {
    // A sysfs shows the devices of the namespace in which it was created. This one is attached nowhere.
    let context = fsopen("sysfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let sysfs = fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::empty(),
    )?;

    let path = format!("class/net/{device}/gro_flush_timeout");
    let file = openat(sysfs, path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
    File::from(file).write_all(FLUSH_TIMEOUT.as_nanos().to_string().as_bytes())
}
