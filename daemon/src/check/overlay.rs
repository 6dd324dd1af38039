//! Checks that overlayfs works on the file system of the data root. Uses a detached mount, so no mount is left behind.

use std::fs;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, openat};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_flag,
    fsconfig_set_string, fsmount, fsopen,
};

use super::finding::Finding;

/// The name prefix of probe directories, followed by the PID.
const PREFIX: &str = ".skep-check-";

pub(super) fn finding(data_root: &Path, kind: &str) -> Finding {
    let check = "overlay";
    let place = existing(data_root);
    match attempt(place, kind) {
        Ok(()) => Finding::ok(check, format!("copy-on-write works on {}", place.display())),
        Err((act, error)) => {
            let fix = match error.raw_os_error() {
                Some(libc::ENODEV) => "modprobe overlay".to_owned(),
                Some(libc::ENOSYS) => "boot Linux 5.2 or newer".to_owned(),
                Some(libc::EPERM | libc::EACCES) => "run as root".to_owned(),
                _ => format!(
                    "use a --data-root on ext4, xfs or btrfs; check with: findmnt -T {}",
                    place.display()
                ),
            };
            let found = format!(
                "{act} on {}: {error}; images need overlayfs",
                place.display()
            );
            Finding::missing(check, found, fix)
        }
    }
}

/// Returns why overlayfs cannot work on the data root at all. A disk that is full or failing is another problem.
pub(super) fn unsupported(data_root: &Path) -> Option<String> {
    let (act, error) = attempt(data_root, "overlay").err()?;
    matches!(
        error.raw_os_error(),
        Some(libc::ENODEV | libc::ENOSYS | libc::EINVAL)
    )
    .then(|| format!("{act} on {}: {error}", data_root.display()))
}

/// Returns `path`, or its nearest ancestor that exists.
pub(super) fn existing(path: &Path) -> &Path {
    path.ancestors()
        .find(|each| each.is_dir())
        .unwrap_or(Path::new("/"))
}

type ProbeResult<T> = Result<T, (&'static str, io::Error)>;

fn attempt(path: &Path, kind: &str) -> ProbeResult<()> {
    sweep(path);
    let made = ProbeDir(path.join(format!("{PREFIX}{}", std::process::id())));
    let of = |act| move |error: io::Error| (act, error);
    for name in ["lower", "upper", "work"] {
        fs::create_dir_all(made.0.join(name)).map_err(of("cannot create a directory"))?;
    }
    fs::write(made.0.join("lower/file"), "below\n").map_err(of("cannot write"))?;
    let mount = mounted(&made.0, kind).map_err(of("cannot mount overlayfs"))?;
    let file = openat(
        &mount,
        "file",
        OFlags::WRONLY | OFlags::APPEND,
        Mode::empty(),
    );
    let mut file = fs::File::from(
        file.map_err(io::Error::from)
            .map_err(of("cannot copy up"))?,
    );
    file.write_all(b"above\n")
        .map_err(of("cannot write through overlayfs"))?;
    drop((file, mount));
    let above = fs::read_to_string(made.0.join("upper/file")).map_err(of("cannot read back"))?;
    let below = fs::read_to_string(made.0.join("lower/file")).map_err(of("cannot read back"))?;
    if (above.as_str(), below.as_str()) == ("below\nabove\n", "below\n") {
        Ok(())
    } else {
        Err((
            "wrong file content",
            io::Error::from(io::ErrorKind::InvalidData),
        ))
    }
}

/// Creates a detached mount, which is unmounted when its descriptor is closed.
fn mounted(directory: &Path, kind: &str) -> io::Result<OwnedFd> {
    let system = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    for (key, name) in [
        ("lowerdir", "lower"),
        ("upperdir", "upper"),
        ("workdir", "work"),
    ] {
        fsconfig_set_string(&system, key, directory.join(name))?;
    }
    // Unmounting would otherwise sync the whole file system. Kernels before 5.10 lack the option.
    let _ = fsconfig_set_flag(&system, "volatile");
    fsconfig_create(&system)?;
    Ok(fsmount(
        &system,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::empty(),
    )?)
}

/// A directory that is removed on drop.
struct ProbeDir(PathBuf);

impl Drop for ProbeDir {
    fn drop(&mut self) {
        // If this fails, the next check removes it.
        drop(fs::remove_dir_all(&self.0));
    }
}

/// Removes the directories left by checks that were killed.
fn sweep(path: &Path) {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    for entry in entries {
        let name = entry.file_name();
        let pid = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
        if pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            drop(fs::remove_dir_all(entry.path()));
        }
    }
}
