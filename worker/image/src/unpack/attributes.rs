//! Sets owners, modes, times and extended attributes on unpacked entries.

use std::os::fd::AsFd;

use rustix::fs::{
    AtFlags, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags, chmodat, chownat, fchmod, fchown,
    fsetxattr, futimens, utimensat,
};
use rustix::io::{Errno, Result};

use super::reader::Entry;

/// Portable extended attributes. Others (security module labels, overlayfs attributes) are specific to the machine and
/// are skipped.
const XATTRS: [&[u8]; 3] = [b"user.", b"security.capability", b"system.posix_acl_"];

/// Returns an entry's timestamps, with the access time equal to the modification time.
pub(super) fn times(entry: &Entry) -> Timestamps {
    let (seconds, nanos) = entry.mtime;
    let time = Timespec {
        tv_sec: seconds,
        tv_nsec: i64::from(nanos),
    };
    Timestamps {
        last_access: time,
        last_modification: time,
    }
}

fn owners(entry: &Entry) -> (Option<Uid>, Option<Gid>) {
    (
        Some(Uid::from_raw(entry.uid)),
        Some(Gid::from_raw(entry.gid)),
    )
}

fn mode(entry: &Entry) -> Mode {
    Mode::from_raw_mode(entry.mode & 0o7777)
}

/// Sets the attributes of an open file or directory. The owner comes first, since changing it clears set-id bits and
/// capabilities. Returns the number of extended attributes that were skipped.
pub(super) fn set_open(file: impl AsFd, entry: &Entry) -> Result<u64> {
    let (uid, gid) = owners(entry);
    fchown(&file, uid, gid)?;
    fchmod(&file, mode(entry))?;
    let mut skipped = 0;
    for (name, value) in &entry.xattrs {
        if !XATTRS.iter().any(|known| name.starts_with(known)) {
            skipped += 1;
            continue;
        }
        match fsetxattr(&file, name.as_slice(), value, XattrFlags::empty()) {
            Ok(()) => {}
            Err(Errno::OPNOTSUPP) => skipped += 1,
            Err(error) => return Err(error),
        }
    }
    Ok(skipped)
}

/// Removes the ACLs that a new entry has inherited from the default ACL of its directory. `remove` removes an attribute.
pub(super) fn remove_acls(remove: impl Fn(&str) -> Result<()>) -> Result<()> {
    for name in ["system.posix_acl_access", "system.posix_acl_default"] {
        match remove(name) {
            Ok(()) | Err(Errno::NODATA | Errno::OPNOTSUPP) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Sets the times of an open file.
pub(super) fn set_times(file: impl AsFd, times: &Timestamps) -> Result<()> {
    futimens(file, times)
}

/// Sets the attributes of a device or FIFO, by name in its directory.
pub(super) fn set_node(directory: impl AsFd, name: &[u8], entry: &Entry) -> Result<()> {
    let (uid, gid) = owners(entry);
    chownat(&directory, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?;
    chmodat(&directory, name, mode(entry), AtFlags::empty())?;
    utimensat(&directory, name, &times(entry), AtFlags::SYMLINK_NOFOLLOW)
}

/// Sets the attributes of a symbolic link, which has no mode.
pub(super) fn set_link(directory: impl AsFd, name: &[u8], entry: &Entry) -> Result<()> {
    let (uid, gid) = owners(entry);
    chownat(&directory, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)?;
    utimensat(&directory, name, &times(entry), AtFlags::SYMLINK_NOFOLLOW)
}
