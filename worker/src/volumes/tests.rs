//! Tests of volumes on a real disk; those that mount need root.

mod anonymous;
mod content;
mod copies;
mod locking;
mod ownership;
mod plugins;
mod records;
mod unmounting;

use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, symlink};

use super::*;

const TASK: TaskId = TaskId::new(7);
const LATER: TaskId = TaskId::new(8);

struct Rig {
    directory: tempfile::TempDir,
    layers: Vec<PathBuf>,
}

impl Rig {
    /// With an image of two layers that has files at /srv.
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let layers = ["upper", "lower"].map(|name| directory.path().join(name));
        for layer in &layers {
            fs::create_dir_all(layer.join("srv/deep")).unwrap();
        }
        Self {
            directory,
            layers: layers.into(),
        }
    }

    fn lower(&self) -> PathBuf {
        self.layers[1].join("srv")
    }

    fn volumes(&self) -> Volumes {
        Volumes::open(&self.directory.path().join("volumes")).unwrap()
    }

    fn acquire(&self, task: TaskId, volume_use: &VolumeUse) -> Result<AcquiredVolume, VolumeError> {
        self.volumes().acquire(&VolumeRequest {
            task,
            task_name: "web.1",
            wanted: volume_use,
            target: "/srv",
            layers: &self.layers,
        })
    }
}

fn named(name: &str) -> VolumeUse {
    VolumeUse {
        name: Some(name.to_owned()),
        ..VolumeUse::default()
    }
}

fn options(list: &[(&str, &str)]) -> BTreeMap<String, String> {
    let pairs = list
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    pairs.collect()
}

#[test]
fn a_new_volume_is_populated_from_the_image_with_all_attributes() {
    let rig = Rig::new();
    let lower = rig.lower();
    fs::write(lower.join("rows"), "1 2 3").unwrap();
    std::os::unix::fs::chown(lower.join("rows"), Some(33), Some(34)).unwrap();
    fs::set_permissions(lower.join("rows"), fs::Permissions::from_mode(0o4640)).unwrap();
    rustix::fs::setxattr(
        lower.join("rows"),
        "trusted.mark",
        b"kept",
        rustix::fs::XattrFlags::empty(),
    )
    .unwrap();
    fs::hard_link(lower.join("rows"), lower.join("deep/again")).unwrap();
    symlink("rows", lower.join("link")).unwrap();
    fs::set_permissions(&lower, fs::Permissions::from_mode(0o1770)).unwrap();
    fs::set_permissions(
        rig.layers[0].join("srv"),
        fs::Permissions::from_mode(0o1770),
    )
    .unwrap();
    fs::write(rig.layers[0].join("srv/top"), "upper").unwrap();
    nix::sys::stat::mknod(
        &lower.join("pipe"),
        nix::sys::stat::SFlag::S_IFIFO,
        nix::sys::stat::Mode::from_bits_truncate(0o600),
        0,
    )
    .unwrap();
    let given = rig.acquire(TASK, &named("data1")).unwrap();
    assert_eq!(given.made, VolumeOrigin::Filled);
    let rows = fs::metadata(given.path.join("rows")).unwrap();
    assert_eq!(
        (rows.uid(), rows.gid(), rows.mode() & 0o7777),
        (33, 34, 0o4640)
    );
    assert_eq!(
        rows.mtime(),
        fs::metadata(lower.join("rows")).unwrap().mtime()
    );
    let mut mark = [0; 8];
    let length = rustix::fs::getxattr(given.path.join("rows"), "trusted.mark", &mut mark).unwrap();
    assert_eq!(&mark[..length], b"kept");
    let again = fs::metadata(given.path.join("deep/again")).unwrap();
    assert_eq!(again.ino(), rows.ino());
    assert_eq!(
        fs::read_link(given.path.join("link")).unwrap(),
        Path::new("rows")
    );
    assert_eq!(fs::read_to_string(given.path.join("top")).unwrap(), "upper");
    let pipe = fs::metadata(given.path.join("pipe")).unwrap();
    assert!(pipe.file_type().is_fifo());
    assert_eq!(fs::metadata(&given.path).unwrap().mode() & 0o7777, 0o1770);
}

#[test]
fn volume_data_persists_for_the_next_task() {
    let rig = Rig::new();
    fs::write(rig.lower().join("rows"), "of the image").unwrap();
    let given = rig.acquire(TASK, &named("data1")).unwrap();
    fs::write(given.path.join("rows"), "of the user").unwrap();
    rig.volumes().release(TASK).unwrap();
    let again = rig.acquire(LATER, &named("data1")).unwrap();
    assert_eq!(again.made, VolumeOrigin::Before);
    assert_eq!(
        fs::read_to_string(again.path.join("rows")).unwrap(),
        "of the user"
    );
}

#[test]
fn nocopy_leaves_a_volume_empty() {
    let rig = Rig::new();
    fs::write(rig.lower().join("rows"), "x").unwrap();
    let volume_use = VolumeUse {
        no_copy: true,
        ..named("data1")
    };
    let given = rig.acquire(TASK, &volume_use).unwrap();
    assert_eq!(given.made, VolumeOrigin::Empty);
    assert!(fill::is_empty(&given.path).unwrap());
}

#[test]
fn data_written_to_a_half_filled_volume_is_not_overwritten() {
    let rig = Rig::new();
    fs::write(rig.lower().join("rows"), "of the image").unwrap();
    let given = rig.acquire(TASK, &named("data1")).unwrap();
    let place = rig.volumes().place("data1");
    let mut record = place.read().unwrap();
    record.filling = true;
    place.write(&record).unwrap();
    let as_it_is = VolumeUse {
        no_copy: true,
        ..named("data1")
    };
    rig.acquire(TASK, &as_it_is).unwrap();
    fs::write(given.path.join("rows"), "of the user").unwrap();
    rig.acquire(LATER, &named("data1")).unwrap();
    let rows = fs::read_to_string(given.path.join("rows")).unwrap();
    assert_eq!(rows, "of the user");
}

#[test]
fn a_volume_in_use_cannot_be_removed_and_names_its_users() {
    let rig = Rig::new();
    rig.acquire(TASK, &named("data1")).unwrap();
    let refused = rig.volumes().remove("data1").unwrap_err().to_string();
    assert!(
        refused.contains("data1") && refused.contains("web.1"),
        "{refused}"
    );
    assert_eq!(rig.volumes().users().unwrap(), [TASK].into());
    rig.volumes().release(TASK).unwrap();
    rig.volumes().remove("data1").unwrap();
    let gone = rig.volumes().inspect("data1").unwrap_err();
    assert!(matches!(gone, VolumeError::Unknown(_)), "{gone}");
}

#[test]
fn the_release_of_a_task_does_no_work_for_other_volumes() {
    let [few, many] = [1, 30].map(|others| {
        let rig = Rig::new();
        rig.acquire(TASK, &named("data1")).unwrap();
        let (volumes, none) = (rig.volumes(), BTreeMap::new());
        for _ in 0..others {
            volumes.create(None, None, &none, &none).unwrap();
        }

        let counted = allocation_counter::measure(|| volumes.release(TASK).unwrap());
        assert!(volumes.users().unwrap().is_empty());
        counted.count_total
    });
    assert!(many <= few + 5, "{few} and {many} allocations");
}

#[test]
fn a_task_releases_a_volume_whose_server_is_unresponsive() {
    let rig = Rig::new();
    rig.acquire(TASK, &named("data1")).unwrap();
    let volumes = rig.volumes();
    // As somebody has it whose mount(2) does not return.
    let lock = volumes.lock_of("data1");
    let _held = lock.lock();
    let (sender, receiver) = std::sync::mpsc::channel();
    let same = volumes.clone();
    std::thread::spawn(move || sender.send(same.release(TASK)));
    let released = receiver.recv_timeout(std::time::Duration::from_secs(5));
    released.expect("it does not wait").unwrap();
    assert!(volumes.users().unwrap().is_empty());
}

#[test]
fn an_anonymous_volume_is_removed_only_with_its_task() {
    let rig = Rig::new();
    let given = rig.acquire(TASK, &VolumeUse::default()).unwrap();
    let same = rig.acquire(TASK, &VolumeUse::default()).unwrap();
    let others = rig.acquire(LATER, &VolumeUse::default()).unwrap();
    assert_eq!(given.path, same.path);
    assert_ne!(given.path, others.path);
    assert!(rig.volumes().inspect(&given.name).unwrap().anonymous);
    assert_eq!(rig.volumes().names().unwrap(), Vec::<String>::new());
    rig.volumes().release(TASK).unwrap();
    assert!(!given.path.exists() && others.path.exists());
}

#[test]
fn half_created_and_half_removed_volumes_are_swept() {
    let rig = Rig::new();
    rig.acquire(TASK, &named("data1")).unwrap();
    let root = rig.directory.path().join("volumes");
    for left in [".new-x1", ".gone-x2", ".view-x3"] {
        fs::create_dir(root.join(left)).unwrap();
    }
    let names = rig.volumes().list().unwrap();
    assert_eq!(names.len(), 1);
    assert_eq!(fs::read_dir(&root).unwrap().count(), 1);
}

#[test]
fn driver_options_are_mounted_while_the_volume_is_in_use() {
    let rig = Rig::new();
    let memory = options(&[
        ("type", "tmpfs"),
        ("device", "tmpfs"),
        ("o", "size=1m,noexec"),
    ]);
    rig.volumes()
        .create(Some("memory"), None, &memory, &BTreeMap::new())
        .unwrap();
    let given = rig.acquire(TASK, &named("memory")).unwrap();
    let table = || fs::read_to_string("/proc/self/mountinfo").unwrap();
    let line = |table: String| {
        let wanted = given.path.to_str().unwrap().to_owned();
        table
            .lines()
            .find(|line| line.contains(&wanted))
            .map(str::to_owned)
    };
    let mounted = line(table()).unwrap();
    assert!(
        mounted.contains("size=1024k") && mounted.contains("noexec"),
        "{mounted}"
    );
    rig.acquire(LATER, &named("memory")).unwrap();
    rig.volumes().release(TASK).unwrap();
    assert!(line(table()).is_some());
    rig.volumes().release(LATER).unwrap();
    assert_eq!(line(table()), None);
    let different = VolumeUse {
        options: options(&[("type", "tmpfs"), ("device", "tmpfs")]),
        ..named("memory")
    };
    let refused = rig.acquire(TASK, &different).unwrap_err().to_string();
    assert!(refused.contains("other options"), "{refused}");
}

#[test]
fn a_host_directory_can_back_a_volume() {
    let rig = Rig::new();
    let behind = rig.directory.path().join("behind");
    fs::create_dir(&behind).unwrap();
    fs::write(behind.join("rows"), "there").unwrap();
    let device = behind.to_str().unwrap();
    let volume_use = VolumeUse {
        options: options(&[("type", "none"), ("device", device), ("o", "bind,ro")]),
        ..named("behind")
    };
    let given = rig.acquire(TASK, &volume_use).unwrap();
    assert_eq!(
        fs::read_to_string(given.path.join("rows")).unwrap(),
        "there"
    );
    assert!(fs::write(given.path.join("more"), "x").is_err());
    rig.volumes().release(TASK).unwrap();
    rig.volumes().remove("behind").unwrap();
    assert!(behind.join("rows").exists());
}

#[test]
fn a_backing_directory_outlives_its_volume_when_linked_to_the_data_root() {
    let rig = Rig::new();
    let [disk, behind] = ["disk", "behind"].map(|name| rig.directory.path().join(name));
    for directory in [&disk, &behind] {
        fs::create_dir(directory).unwrap();
    }
    symlink(&disk, rig.directory.path().join("volumes")).unwrap();
    fs::write(behind.join("rows"), "there").unwrap();
    let device = behind.to_str().unwrap();
    let volume_use = VolumeUse {
        options: options(&[("type", "none"), ("device", device), ("o", "bind")]),
        ..named("behind")
    };
    let real = disk.to_str().unwrap().to_owned();
    let mounted = || {
        let table = fs::read_to_string("/proc/self/mountinfo").unwrap();
        table.lines().filter(|line| line.contains(&real)).count()
    };
    for task in [TASK, LATER] {
        rig.acquire(task, &volume_use).unwrap();
        assert_eq!(mounted(), 1, "once for all who use it");
    }
    for task in [TASK, LATER] {
        rig.volumes().release(task).unwrap();
    }
    assert_eq!(mounted(), 0);
    rig.volumes().remove("behind").unwrap();
    assert!(behind.join("rows").exists());
}

#[test]
fn a_manual_mount_in_an_unused_volume_stays() {
    let rig = Rig::new();
    let given = rig.acquire(TASK, &named("data1")).unwrap();
    let (none, kind) = (None::<&str>, Some("tmpfs"));
    let flags = nix::mount::MsFlags::empty();
    nix::mount::mount(none, &given.path, kind, flags, none).unwrap();
    fs::write(given.path.join("rows"), "there").unwrap();
    rig.volumes().release(TASK).unwrap();
    assert!(given.path.join("rows").exists());
    rig.volumes().remove("data1").unwrap();
    assert!(!given.path.exists());
}

#[test]
fn an_unremovable_volume_does_not_block_startup() {
    let rig = Rig::new();
    let given = rig.acquire(TASK, &named("data1")).unwrap();
    rig.volumes().release(TASK).unwrap();
    // A mount point cannot be removed, much like an immutable file.
    let held = given.path.join("held");
    fs::create_dir(&held).unwrap();
    let (none, kind) = (None::<&str>, Some("tmpfs"));
    let flags = nix::mount::MsFlags::empty();
    nix::mount::mount(none, &held, kind, flags, none).unwrap();
    fs::write(held.join("rows"), "there").unwrap();
    rig.volumes().remove("data1").unwrap_err();
    assert!(rig.volumes().list().unwrap().is_empty());
    let mut left = fs::read_dir(rig.directory.path().join("volumes")).unwrap();
    let left = left.next().unwrap().unwrap().path();
    assert!(left.join("_data/held/rows").exists());
    let detach = nix::mount::MntFlags::MNT_DETACH;
    nix::mount::umount2(&left.join("_data/held"), detach).unwrap();
    rig.volumes();
    assert!(!left.exists());
}

#[test]
fn a_failed_mount_reports_what_was_tried() {
    let rig = Rig::new();
    let volume_use = VolumeUse {
        options: options(&[("type", "none"), ("device", "/no/such"), ("o", "bind")]),
        ..named("broken")
    };
    let error = rig.acquire(TASK, &volume_use).unwrap_err().to_string();
    for word in ["broken", "/no/such", "bind", "No such file"] {
        assert!(error.contains(word), "{error}");
    }
}

#[test]
fn a_subpath_must_exist_inside_the_volume() {
    let rig = Rig::new();
    let given = rig.acquire(TASK, &named("data1")).unwrap();
    fs::create_dir(given.path.join("part")).unwrap();
    symlink("/etc", given.path.join("out")).unwrap();
    let part = |subpath: &str| VolumeUse {
        subpath: Some(subpath.to_owned()),
        ..named("data1")
    };
    rig.acquire(TASK, &part("part")).unwrap();
    for missing in ["none", "out"] {
        let error = rig.acquire(TASK, &part(missing)).unwrap_err().to_string();
        assert!(error.contains(missing), "{error}");
    }
}

#[test]
fn a_created_volume_has_its_labels_and_an_invalid_name_is_refused() {
    let rig = Rig::new();
    let labels = options(&[("team", "a")]);
    let made = rig
        .volumes()
        .create(Some("data1"), None, &BTreeMap::new(), &labels)
        .unwrap();
    assert_eq!((made.labels, made.anonymous), (labels, false));
    let again = rig
        .volumes()
        .create(Some("data1"), None, &BTreeMap::new(), &BTreeMap::new());
    assert_eq!(again.unwrap().labels["team"], "a");
    let unnamed = rig
        .volumes()
        .create(None, None, &BTreeMap::new(), &BTreeMap::new())
        .unwrap();
    assert!(unnamed.anonymous && unnamed.name.len() == 64);
    for bad in ["../x", ".x", "a/b", ""] {
        assert!(
            rig.volumes()
                .create(Some(bad), None, &BTreeMap::new(), &BTreeMap::new())
                .is_err()
        );
        assert!(rig.volumes().remove(bad).is_err());
    }
    let wrong = options(&[("size", "1g")]);
    assert!(
        rig.volumes()
            .create(Some("data2"), None, &wrong, &BTreeMap::new())
            .is_err()
    );
}

#[test]
fn populating_a_volume_on_a_full_disk_fails_and_succeeds_later() {
    let rig = Rig::new();
    fs::write(rig.lower().join("rows"), vec![7; 3 << 20]).unwrap();
    fs::write(rig.lower().join("deep/more"), vec![8; 2 << 20]).unwrap();
    let volume_use = VolumeUse {
        options: options(&[("type", "tmpfs"), ("device", "tmpfs"), ("o", "size=4m")]),
        ..named("small")
    };
    let error = rig.acquire(TASK, &volume_use).unwrap_err().to_string();
    for words in [
        "volumes/small/_data (4.1 MB are free)",
        "at least 5.2 MB",
        "the image's /srv",
        "No space left",
        "volume-nocopy",
    ] {
        assert!(error.contains(words), "{words}: {error}");
    }
    let content = rig.volumes().inspect("small").unwrap().path;
    assert_eq!(fs::read_dir(&content).unwrap().count(), 0);
    let none = None::<&str>;
    let more = nix::mount::MsFlags::MS_REMOUNT;
    nix::mount::mount(none, &content, none, more, Some("size=9m")).unwrap();
    let given = rig.acquire(TASK, &volume_use).unwrap();
    assert_eq!(
        fs::metadata(given.path.join("rows")).unwrap().len(),
        3 << 20
    );
    rig.volumes().release(TASK).unwrap();
}

#[test]
fn data_added_after_a_failed_copy_stays() {
    let rig = Rig::new();
    let check = |volume_use: &VolumeUse, repair: &dyn Fn()| {
        rig.acquire(TASK, volume_use).unwrap_err();
        let content = rig.volumes().inspect(volume_use.name.as_ref().unwrap());
        let rows = content.unwrap().path.join("rows");
        fs::write(&rows, "of the user").unwrap();
        repair();
        let again = rig.acquire(TASK, volume_use);
        assert_eq!(fs::read_to_string(&rows).unwrap(), "of the user");
        let left = fs::read_dir(again.unwrap().path).unwrap().count();
        assert_eq!(left, 1, "the copy leaves nothing");
        rig.volumes().release(TASK).unwrap();
    };
    fs::write(rig.lower().join("rows"), "of the image").unwrap();
    let deep = rig.lower().join("deep/d");
    fs::create_dir_all(deep.join("d/".repeat(300))).unwrap();
    check(&named("data1"), &|| fs::remove_dir_all(&deep).unwrap());

    fs::write(rig.lower().join("more"), vec![7; 5 << 20]).unwrap();
    let small = rig.directory.path().join("small");
    fs::create_dir(&small).unwrap();
    let (kind, flags) = (Some("tmpfs"), nix::mount::MsFlags::empty());
    nix::mount::mount(None::<&str>, &small, kind, flags, Some("size=4m")).unwrap();
    let device = small.to_str().unwrap();
    let bound = VolumeUse {
        options: options(&[("type", "none"), ("device", device), ("o", "bind")]),
        ..named("data2")
    };
    check(&bound, &|| {});
    nix::mount::umount2(&small, nix::mount::MntFlags::MNT_DETACH).unwrap();
}
