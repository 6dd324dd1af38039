//! A node's own disk: an ext4 image on a loop device, which hangs while its file system is frozen.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Stdio};

use super::error::LabError;
use super::record::{LabPaths, Machine};
use super::{layout, running};

/// The image, in the node's store.
const IMAGE: &str = "disk.img";
/// The size of the image, which is sparse.
const SIZE: u64 = 8 << 30;
/// The major number of loop devices.
const LOOP_MAJOR: u32 = 7;

/// Creates the empty image of a node's disk.
pub(crate) fn create(paths: &LabPaths, name: &str) -> Result<(), LabError> {
    let image = paths.store_of(name).join(IMAGE);
    let created = File::create_new(&image).and_then(|file| file.set_len(SIZE));
    created.map_err(LabError::io(format!("create {}", image.display())))?;
    let mut mkfs = Command::new("mkfs.ext4");
    mkfs.args([
        "-q",
        "-J",
        "size=16",
        "-E",
        "lazy_itable_init=1,lazy_journal_init=1",
    ]);
    if let Err(error) = run(mkfs.arg(&image), format!("run mkfs.ext4 for {name}")) {
        let _ = fs::remove_file(&image);
        return Err(error);
    }
    Ok(())
}

/// Mounts the node's disk, if it has one. The loop device is released with the node's mount namespace.
pub(crate) fn mount(paths: &LabPaths, m: &Machine) -> Result<(), LabError> {
    if !paths.store_of(&m.name).join(IMAGE).exists() {
        return Ok(());
    }
    let image = format!("{}/{IMAGE}", layout::STORE);
    let argv = [
        "mount",
        "-o",
        "loop,noinit_itable",
        &image,
        layout::DATA_ROOT,
    ];
    run(
        &mut running::command(paths, &m.name, &argv)?,
        format!("mount the disk of {}", m.name),
    )
}

pub(crate) fn hang(paths: &LabPaths, name: &str) -> Result<(), LabError> {
    let _lock = paths.lock()?;
    let mut record = paths.read()?;
    let m = running::node(&record, name)?;
    running::alive(paths, m)?;
    let root = own_disk(paths, m).ok_or_else(|| LabError::NoDisk { node: name.into() })?;
    if !m.hung {
        fsfreeze("--freeze", root, name)?;
    }
    record.edit(name, |m| m.hung = true);
    paths.write(&record)
}

/// Lets the node's disk continue. A process that waits for it cannot be killed.
pub(crate) fn thaw(paths: &LabPaths, m: &Machine) {
    if let Some(root) = own_disk(paths, m) {
        // It fails if the file system is not frozen. The record may not know, after an interrupted `hang`.
        let _ = fsfreeze("--unfreeze", root, &m.name);
    }
}

/// Opens the node's data root if that is a loop device of its own. Freezing any other would stop the host.
fn own_disk(paths: &LabPaths, m: &Machine) -> Option<File> {
    let pid = running::alive(paths, m).ok()?.pid;
    let root = File::open(format!("/proc/{pid}/root{}", layout::DATA_ROOT)).ok()?;
    let device = root.metadata().ok()?.dev();
    let host = fs::metadata(paths.store_of(&m.name)).ok()?.dev();
    (device != host && rustix::fs::major(device) == LOOP_MAJOR).then_some(root)
}

/// The directory is passed open, so that it is the one that was checked.
fn fsfreeze(option: &str, root: File, name: &str) -> Result<(), LabError> {
    let mut command = Command::new("fsfreeze");
    command
        .args([option, "/proc/self/fd/0"])
        .stdin(Stdio::from(root));
    run(&mut command, format!("run fsfreeze for {name}"))
}

fn run(command: &mut Command, act: String) -> Result<(), LabError> {
    let output = command.output().map_err(LabError::io(&act))?;
    if output.status.success() {
        return Ok(());
    }
    let why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(LabError::io(act)(std::io::Error::other(why)))
}
