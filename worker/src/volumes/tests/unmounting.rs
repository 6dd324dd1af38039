//! A volume on a block device is unmounted for good when its last user stops.

use std::process::Command;

use super::*;

/// A loop device with an empty ext4.
struct Disk(String);

impl Disk {
    fn new(rig: &Rig) -> Self {
        let make = "truncate -s 8M $0 && mkfs.ext4 -q $0 && losetup -f --show $0";
        let mut shell = Command::new("sh");
        let file = rig.directory.path().join("disk");
        let made = shell.args(["-c", make]).arg(file).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        Self(String::from_utf8(made.stdout).unwrap().trim().to_owned())
    }

    /// A device that is mounted in any namespace cannot be opened exclusively.
    fn is_mounted(&self) -> bool {
        rustix::fs::open(&self.0, OFlags::EXCL | OFlags::CLOEXEC, Mode::empty()).is_err()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("losetup").args(["-d", &self.0]).status();
    }
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(30);
    while !holds() {
        assert!(std::time::Instant::now() < deadline, "not in time: {what}");
        std::thread::park_timeout(std::time::Duration::from_millis(10));
    }
}

#[test]
fn a_disk_is_released_by_its_last_user_and_reported_while_it_is_busy() {
    let rig = Rig::new();
    let disk = Disk::new(&rig);
    let volume_use = VolumeUse {
        options: options(&[("type", "ext4"), ("device", &disk.0)]),
        ..named("disk")
    };
    let content = rig.acquire(TASK, &volume_use).unwrap().path;
    rig.acquire(LATER, &volume_use).unwrap();
    let volumes = rig.volumes();
    assert_eq!(volumes.on_block_devices(), [TASK, LATER].into());
    // As a container that binds the node's root has it.
    let copy = std::thread::spawn(|| {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        use rustix::mount::MountPropagationFlags as Flags;
        rustix::mount::mount_change("/", Flags::PRIVATE | Flags::REC).unwrap();
        fs::File::open("/proc/thread-self/ns/mnt").unwrap()
    });
    let _copy = copy.join().unwrap();
    volumes.unmount(TASK).unwrap();
    let open = fs::File::create(content.join("rows")).unwrap();
    let busy = volumes.unmount(LATER).unwrap_err().to_string();
    assert!(
        busy.contains("volume disk") && busy.contains("busy"),
        "{busy}"
    );
    volumes.release(LATER).unwrap_err();
    assert!(disk.is_mounted());
    drop(open);
    // Children that other tests fork hold the file until they exec.
    until("it is unmounted", || volumes.unmount(LATER).is_ok());
    until("the device is free", || !disk.is_mounted());
    let refused = volumes.remove("disk").unwrap_err();
    assert!(matches!(refused, VolumeError::InUse { .. }), "{refused}");
    rig.acquire(TaskId::new(9), &volume_use).unwrap();
    assert!(content.join("rows").exists());
    until("it is released", || volumes.release(TaskId::new(9)).is_ok());
}
