//! Tests of what the store keeps and what it cleans up.

use std::fs;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use skep_proto::ids::TaskId;

use super::samples::{Sample, Tar, TestStore};
use crate::*;

fn low_and_high() -> [Vec<u8>; 2] {
    let low = Tar::new().file("low", b"1").file("both", b"low");
    let high = Tar::new().file("both", b"high");
    [
        low.file("dir/gone", b"").done(),
        high.file("dir/.wh..wh..opq", b"").done(),
    ]
}

fn two_layers() -> Sample {
    Sample::new(&low_and_high())
}

fn load(fixture: &TestStore, sample: &Sample) -> Loaded {
    let archive = sample.oci_archive(|blob| Some(blob.to_vec()));
    fixture
        .store
        .load(&mut archive.as_slice())
        .unwrap()
        .remove(0)
}

#[test]
fn an_image_survives_a_restart() {
    let place = TestStore::new();
    let loaded = load(&place, &two_layers());
    let place = place.reopen();
    let stored = place.store.image(&loaded.digest).unwrap();
    assert_eq!((stored.layers.len(), stored.size), (2, loaded.size));
    assert_eq!(
        (&*stored.config.user, &stored.config.cmd),
        ("7", &vec!["/bin/app".to_owned()])
    );
}

#[test]
fn an_unremovable_leftover_does_not_block_startup() {
    let place = TestStore::new();
    let left = place.path("tmp/left");
    fs::create_dir(&left).unwrap();
    let tmpfs = Some("tmpfs");
    mount(tmpfs, &left, tmpfs, MsFlags::empty(), None::<&str>).unwrap();
    let place = place.reopen();
    assert_eq!(place.list("tmp"), ["left"]);
    umount2(&left, MntFlags::MNT_DETACH).unwrap();
    assert!(place.reopen().list("tmp").is_empty());
}

#[test]
fn an_incomplete_image_counts_as_absent() {
    for part in ["layers", "blobs/sha256"] {
        let place = TestStore::new();
        let loaded = load(&place, &two_layers());
        let stored = place.store.image(&loaded.digest).unwrap();
        let (blob, _) = stored.parts[0];
        match part {
            "layers" => fs::remove_dir_all(&stored.layers[1]).unwrap(),
            _ => fs::remove_file(place.store.blob_path(&blob)).unwrap(),
        }
        let place = place.reopen();
        assert!(place.store.image(&loaded.digest).is_none(), "{part}");
        load(&place, &two_layers());
        assert!(place.store.image(&loaded.digest).is_some(), "{part}");
    }
}

#[test]
fn layers_of_a_running_task_stay_when_its_image_lost_a_part() {
    let place = TestStore::new();
    let stored = place.store.image(&load(&place, &two_layers()).digest);
    let (stored, task) = (stored.unwrap(), TaskId::new(1));
    let rootfs = place.store.prepare_rootfs(task, &stored.digest).unwrap();
    let are_there = || rootfs.lower.iter().all(|layer| layer.is_dir());
    let (blob, _) = stored.parts[0];
    fs::remove_file(place.store.blob_path(&blob)).unwrap();
    let place = place.reopen();
    assert!(place.store.image(&stored.digest).is_none());
    assert!(are_there(), "after a restart");
    place.store.collect().unwrap();
    assert!(are_there(), "after a collection");
    place.store.release(task).unwrap();
    place.store.remove(&stored.digest).unwrap();
    assert!(place.list("layers").is_empty(), "nobody uses them");
}

#[test]
fn crash_leftovers_are_swept() {
    let place = TestStore::new();
    fs::create_dir_all(place.path("tmp/half/layer")).unwrap();
    fs::write(place.path("tmp/blob"), b"half").unwrap();
    fs::write(place.path("images/torn"), b"{").unwrap();
    let place = place.reopen();
    assert!(place.list("tmp").is_empty());
    assert!(place.store.images().is_empty());
}

#[test]
fn a_second_daemon_is_refused() {
    let fixture = TestStore::new();
    let refused = Store::open(fixture.directory.path())
        .unwrap_err()
        .to_string();
    assert!(refused.contains("--data-root"), "{refused}");
}

#[test]
fn layers_are_stacked_in_order() {
    let fixture = TestStore::new();
    let [low, high] = low_and_high();
    // Of steps that changed nothing, as many images have them.
    let [first, middle, last] = [(); 3].map(|()| Tar::new().done());
    let loaded = load(&fixture, &Sample::new(&[first, low, middle, high, last]));
    let task = TaskId::new(7);
    let rootfs = fixture.store.prepare_rootfs(task, &loaded.digest).unwrap();
    let lower: Vec<_> = rootfs
        .lower
        .iter()
        .map(|path| path.to_str().unwrap())
        .collect();
    let options = format!(
        "lowerdir={},upperdir={},workdir={}",
        lower.join(":"),
        rootfs.upper.display(),
        rootfs.work.display()
    );
    let at = rootfs.at.clone();
    // In a mount namespace of its own: the thread ends with it.
    std::thread::spawn(move || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
        mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
        let (kind, flags) = (Some("overlay"), MsFlags::empty());
        mount(Some("overlay"), &at, kind, flags, Some(options.as_str())).unwrap();
        assert_eq!(fs::read(at.join("both")).unwrap(), b"high");
        assert_eq!(fs::read(at.join("low")).unwrap(), b"1");
        assert!(!at.join("dir/gone").exists());
        fs::write(at.join("low"), b"mine").unwrap();
    })
    .join()
    .unwrap();
    assert_eq!(fs::read(rootfs.upper.join("low")).unwrap(), b"mine");
    assert_eq!(fs::read(rootfs.lower[2].join("low")).unwrap(), b"1");
}

#[test]
fn an_image_is_in_use_until_its_last_task_is_released() {
    let place = TestStore::new();
    let image = load(&place, &two_layers()).digest;
    let (one, two) = (TaskId::new(1), TaskId::new(2));
    place.store.prepare_rootfs(one, &image).unwrap();
    place.store.prepare_rootfs(two, &image).unwrap();
    place.store.release(one).unwrap();
    let place = place.reopen();
    assert!(place.store.in_use(&image));
    assert_eq!(place.store.rootfs_tasks().unwrap(), [two]);
    place.store.release(two).unwrap();
    place.store.release(two).unwrap();
    assert!(!place.store.in_use(&image));
    assert!(place.list("rootfs").is_empty());
}

#[test]
fn an_absent_image_has_no_rootfs() {
    let fixture = TestStore::new();
    let digest = two_layers().digest();
    let refused = fixture
        .store
        .prepare_rootfs(TaskId::new(1), &digest)
        .unwrap_err();
    assert!(
        refused.to_string().contains("not on this node"),
        "{refused}"
    );
}

#[test]
fn the_built_in_image_has_the_same_digest_everywhere() {
    let (one, two) = (TestStore::new(), TestStore::new());
    let first = one.store.make_built_in(b"program").unwrap();
    assert_eq!(one.store.make_built_in(b"program").unwrap(), first);
    assert_eq!(two.store.make_built_in(b"program").unwrap(), first);
    assert_ne!(
        two.store.make_built_in(b"other").unwrap().digest,
        first.digest
    );
    let stored = one.store.image(&first.digest).unwrap();
    assert_eq!(stored.config.entrypoint, ["/hello"]);
    assert_eq!(
        fs::read(stored.layers[0].join("hello")).unwrap(),
        b"program"
    );
}

#[test]
fn a_damaged_file_deletes_nothing_and_putting_it_back_restores_the_image() {
    let mut fixture = TestStore::new();
    let image = load(&fixture, &two_layers()).digest;
    for name in fixture.store.names_of(&image) {
        fixture.store.forget_name(&name).unwrap();
    }
    fixture.store.set_name("app:1", image).unwrap();
    let files = |fixture: &TestStore| {
        let parts = [
            "blobs/sha256",
            "images",
            "kept",
            "kept-names",
            "names",
            "layers",
        ];
        let all = parts.map(|part| {
            fixture
                .list(part)
                .into_iter()
                .map(move |name| format!("{part}/{name}"))
        });
        all.into_iter().flatten().collect::<Vec<_>>()
    };
    let all = files(&fixture);
    for file in all.iter().filter(|it| !it.starts_with("layers")) {
        let path = fixture.path(file);
        let bytes = fs::read(&path).unwrap();
        for left in [None, Some(0), Some(bytes.len() / 2)] {
            match left {
                None => fs::remove_file(&path).unwrap(),
                Some(length) => fs::write(&path, &bytes[..length]).unwrap(),
            }
            fixture = fixture.reopen();
            assert_eq!(fixture.store.prune_image(&image, false).unwrap(), None);
            fixture.store.forget_leases().unwrap();
            fixture.store.collect().unwrap();
            let stored = fixture.store.image(&image).is_some();
            assert_eq!(stored, !file.starts_with("blobs"), "{file} {left:?}");
            let damage = fixture.store.damage().concat();
            assert_eq!(damage.contains("(app:1) is damaged"), !stored, "{damage}");
            fs::write(&path, &bytes).unwrap();
            assert_eq!(files(&fixture), all, "{file} {left:?}");
            fixture = fixture.reopen();
            assert_eq!(fixture.store.named("app:1"), Some(image), "{file} {left:?}");
        }
    }
}

#[test]
fn an_unnamed_image_survives_the_loss_of_its_record_or_its_marker() {
    let mut fixture = TestStore::new();
    let image = load(&fixture, &two_layers()).digest;
    for name in fixture.store.names_of(&image) {
        fixture.store.forget_name(&name).unwrap();
    }
    for part in ["images", "kept", "images"] {
        fs::remove_dir_all(fixture.path(part)).unwrap();
        fixture = fixture.reopen();
        assert!(fixture.store.image(&image).is_some(), "{part}");
    }
    fixture.store.remove(&image).unwrap();
    // As after a removal by release 0.1.0.
    fixture.store.mark_kept(&image);
    fixture = fixture.reopen();
    assert_eq!(fixture.store.images(), []);
    assert_eq!(fixture.list("kept"), [""; 0]);
}

#[test]
fn a_damaged_image_keeps_its_name_and_only_its_own_parts() {
    let fixture = TestStore::new();
    let store = &fixture.store;
    let image = store.image(&load(&fixture, &two_layers()).digest).unwrap();
    let other = load(
        &fixture,
        &Sample::new(&[Tar::new().file("other", b"").done()]),
    );
    store.set_local_name("app:1", image.digest).unwrap();
    assert!(store.check_parts(&image).unwrap());
    fs::remove_dir_all(&image.layers[0]).unwrap();
    store.claim("task", &image.digest).unwrap_err();
    assert_eq!(store.named("app:1"), None);
    assert!(
        store
            .damage_of_local("app:1")
            .unwrap()
            .contains("is missing")
    );
    assert_eq!(store.remove(&other.digest).unwrap().layers, 1);
    load(&fixture, &two_layers());
    assert_eq!(
        (store.named("app:1"), store.damage()),
        (Some(image.digest), Vec::new())
    );
}

#[test]
fn an_unreadable_name_without_a_copy_stops_the_prune_of_unnamed_images() {
    let fixture = TestStore::new();
    let image = fixture
        .store
        .create_image(Default::default(), &[])
        .unwrap()
        .digest;
    fixture.store.set_name("app:1", image).unwrap();
    let name = fixture.path("names").join(&fixture.list("names")[0]);
    fs::write(&name, "").unwrap();
    fs::remove_dir_all(fixture.path("kept-names")).unwrap();
    let fixture = fixture.reopen();
    assert_eq!(fixture.store.prune_image(&image, false).unwrap(), None);
    assert!(
        fixture
            .store
            .damage()
            .concat()
            .contains(name.to_str().unwrap())
    );
    fs::remove_file(name).unwrap();
    assert!(fixture.store.prune_image(&image, false).unwrap().is_some());
}

#[test]
fn a_part_that_cannot_be_removed_stops_neither_a_collection_nor_a_start() {
    let fixture = TestStore::new();
    let image = load(&fixture, &two_layers()).digest;
    // Removing a file fails on a directory.
    fs::create_dir(fixture.path("gzip/stuck")).unwrap();
    fs::write(fixture.path("partial/left"), "").unwrap();
    let error = fixture.store.remove(&image).unwrap_err().to_string();
    assert!(error.contains("gzip/stuck"), "{error}");
    assert_eq!(fixture.list("partial"), [""; 0]);
    assert_eq!(fixture.reopen().store.images(), []);
}
