//! Tests that reopen the store, as a restarted daemon does, after a crash at each step of a fetch, load, import or
//! removal; and tests of removals concurrent with fetches and starting tasks.

use std::path::Path;

use skep_proto::ids::TaskId;
use skep_proto::image::Digest;

use super::crash::WatchedStore;
use super::error::ImageError;
use super::fetch_tests::Peer;
use super::samples::{Sample, Tar, TestStore, zstd};

/// Two images; the lowest layer is of both.
fn samples() -> [Sample; 2] {
    let base = Tar::new()
        .directory("dir/")
        .file("dir/base", &[1; 3000])
        .done();
    let above = |mark: u8| {
        let tar = Tar::new().file("dir/.wh.base", b"");
        tar.file("dir/.wh..wh..opq", b"")
            .file("mark", &[mark; 2000])
            .done()
    };
    [above(1), above(2)].map(|above| Sample::new(&[base.clone(), above]))
}

async fn fetch(place: &TestStore, sample: &Sample) {
    let peer = Peer::with(sample);
    place.store.fetch(&peer, sample.digest()).await.unwrap();
}

fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(2).enable_all().build().unwrap()
}

/// What the store says is here is here, byte by byte.
fn is_whole(place: &TestStore, image: &Digest, step: &str) {
    let held = place
        .store
        .image(image)
        .unwrap_or_else(|| panic!("{step}: {image} is gone"));
    for digest in &held.documents {
        assert!(place.store.has_blob(digest), "{step}: {digest} is gone");
    }
    let top = &held.layers[0];
    assert_eq!(
        std::fs::metadata(top.join("mark")).unwrap().len(),
        2000,
        "{step}"
    );
    assert!(held.layers[1].join("dir/base").exists(), "{step}");
    let mut opaque = [0; 8];
    let length = rustix::fs::getxattr(top.join("dir"), "trusted.overlay.opaque", &mut opaque[..]);
    assert_eq!(&opaque[..length.unwrap()], b"y", "{step}");
}

/// Whatever is left works on: both images can be had, and when they go nothing stays.
fn works_on(place: &TestStore, samples: &[Sample], step: &str) {
    for held in place.store.images() {
        is_whole(place, &held.digest, step);
    }
    runtime().block_on(async {
        for sample in samples {
            fetch(place, sample).await;
        }
    });
    for sample in samples {
        is_whole(place, &sample.digest(), step);
    }
    for sample in samples {
        place.store.remove(&sample.digest()).unwrap();
    }
    place.store.forget_leases().unwrap();
    place.store.collect().unwrap();
    let below = place.store.root().to_owned();
    for part in [
        "blobs/sha256",
        "layers",
        "partial",
        "leases",
        "images",
        "kept",
        "tmp",
        "names",
    ] {
        let entries = std::fs::read_dir(below.join(part)).unwrap();
        let left: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        assert!(left.is_empty(), "{step}: {left:?}");
    }
}

#[test]
fn a_crash_in_a_fetch_leaves_what_is_used_next_time() {
    let samples = samples();
    let place = TestStore::new();
    runtime().block_on(fetch(&place, &samples[0]));
    let watch = WatchedStore::new(place);
    watch.tell(samples[0].digest(), Some(true));
    runtime().block_on(fetch(&watch.place, &samples[1]));
    watch.tell(samples[1].digest(), Some(true));
    watch.each(12, |place, step| {
        // A collection right after the start takes nothing that the next fetch can use.
        let before = place.store.root().join("blobs/sha256");
        let count = |path: &Path| std::fs::read_dir(path).unwrap().count();
        let had = count(&before);
        place.store.collect().unwrap();
        assert_eq!(count(&before), had, "{step}");
        works_on(place, &samples, step);
    });
}

/// The same layers, compressed otherwise: only blobs are new, and no layer's sync makes them durable.
#[test]
fn a_crash_after_known_layers_came_again_loses_nothing() {
    let [first, other] = samples();
    let plain = [&first.layers[0], &first.layers[1]].map(|layer| {
        let mut plain = Vec::new();
        let mut reader = flate2::read::GzDecoder::new(layer.as_slice());
        std::io::Read::read_to_end(&mut reader, &mut plain).unwrap();
        plain
    });
    let fetched = Sample::compressed(&plain, zstd);
    let loaded = Sample::compressed(&plain, <[u8]>::to_vec);
    let place = TestStore::new();
    runtime().block_on(fetch(&place, &first));
    let watch = WatchedStore::new(place);
    runtime().block_on(fetch(&watch.place, &fetched));
    watch.tell(fetched.digest(), Some(true));
    let archive = loaded.oci_archive(|blob| Some(blob.to_vec()));
    watch.place.store.load(&mut archive.as_slice()).unwrap();
    watch.tell(loaded.digest(), Some(true));
    let samples = [first, fetched, loaded, other];
    watch.each(12, |place, step| works_on(place, &samples, step));
}

#[test]
fn a_crash_in_a_load_leaves_nothing_half_made() {
    let samples = samples();
    let watch = WatchedStore::blank();
    let archive = samples[0].oci_archive(|blob| Some(blob.to_vec()));
    watch.place.store.load(&mut archive.as_slice()).unwrap();
    watch.tell(samples[0].digest(), Some(true));
    watch.each(6, |place, step| works_on(place, &samples, step));
}

#[test]
fn a_crash_in_an_import_leaves_nothing_half_made() {
    let watch = WatchedStore::new(TestStore::new());
    let import = |place: &TestStore| place.store.make_built_in(&[3; 4000]).unwrap().digest;
    let image = import(&watch.place);
    watch.tell(image, Some(true));
    watch.each(6, |place, step| {
        let held = place.store.image(&import(place)).unwrap();
        let file = std::fs::read(held.layers[0].join("hello")).unwrap();
        assert_eq!(file, [3; 4000], "{step}");
    });
}

#[test]
fn a_crash_in_a_removal_leaves_the_other_image_whole() {
    let samples = samples();
    let place = TestStore::new();
    runtime().block_on(async {
        fetch(&place, &samples[0]).await;
        fetch(&place, &samples[1]).await;
    });
    for name in ["app:1", "app:old"] {
        place.store.set_name(name, samples[0].digest()).unwrap();
    }
    let watch = WatchedStore::new(place);
    watch.tell(samples[1].digest(), Some(true));
    watch.place.store.remove(&samples[0].digest()).unwrap();
    watch.tell(samples[0].digest(), Some(false));
    watch.each(6, |place, step| {
        for name in ["app:1", "app:old"] {
            let means = place.store.named(name);
            let there = |digest: &Digest| place.store.image(digest).is_some();
            assert!(
                means.as_ref().is_none_or(there),
                "{step}: {name} names nothing"
            );
        }
        works_on(place, &samples, step);
    });
}

#[test]
fn a_task_that_starts_and_a_removal_never_both_win() {
    let [sample, _] = samples();
    let place = TestStore::new();
    let (image, task) = (sample.digest(), TaskId::new(1));
    runtime().block_on(fetch(&place, &sample));
    for _ in 0..50 {
        let (claimed, removed) = std::thread::scope(|scope| {
            let claim = scope.spawn(|| place.store.claim(&task.to_string(), &image).is_ok());
            let remove = scope.spawn(|| place.store.remove(&image).is_ok());
            (claim.join().unwrap(), remove.join().unwrap())
        });
        assert_ne!(claimed, removed, "one of the two, and only one");
        if claimed {
            is_whole(&place, &image, "claimed");
            place.store.prepare_rootfs(task, &image).unwrap();
            place.store.release(task).unwrap();
        } else {
            runtime().block_on(fetch(&place, &sample));
        }
    }
}

#[test]
fn a_collection_beside_fetches_takes_nothing_of_theirs() {
    let samples = samples();
    let place = TestStore::new();
    let done = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(std::sync::atomic::Ordering::Relaxed) {
                place.store.collect().unwrap();
            }
        });
        let runtime = runtime();
        for round in 0..20 {
            runtime.block_on(async {
                tokio::join!(fetch(&place, &samples[0]), fetch(&place, &samples[1]));
            });
            for sample in &samples {
                is_whole(&place, &sample.digest(), &format!("round {round}"));
                place.store.remove(&sample.digest()).unwrap();
            }
        }
        done.store(true, std::sync::atomic::Ordering::Relaxed);
    });
}

#[test]
fn tasks_that_start_while_images_are_removed_have_all_of_their_root() {
    let samples = samples();
    let place = TestStore::new();
    let done = std::sync::atomic::AtomicBool::new(false);
    let going = || !done.load(std::sync::atomic::Ordering::Relaxed);
    std::thread::scope(|scope| {
        for sample in &samples {
            let (place, image) = (&place, sample.digest());
            scope.spawn(move || {
                while going() {
                    match place.store.remove(&image) {
                        Ok(_) | Err(ImageError::Used { .. } | ImageError::Absent(_)) => {}
                        Err(error) => panic!("cannot remove: {error}"),
                    }
                }
            });
        }
        scope.spawn(|| {
            while going() {
                place.store.forget_leases().unwrap();
                place.store.collect().unwrap();
            }
        });
        let (place, samples) = (&place, &samples);
        let starting =
            [0, 1, 2].map(|first| scope.spawn(move || start_tasks(place, samples, first)));
        let ended = starting.map(|one| one.join());
        done.store(true, std::sync::atomic::Ordering::Relaxed);
        for one in ended {
            one.unwrap();
        }
    });
    works_on(&place, &samples, "at last");
}

/// As a task does it: the image, the claim, the root. What was removed between the first two is fetched again.
fn start_tasks(place: &TestStore, samples: &[Sample; 2], first: u128) {
    let runtime = runtime();
    for (round, sample) in (0..12_u128).zip(samples.iter().cycle()) {
        let (task, image) = (TaskId::new(first * 100 + round), sample.digest());
        runtime.block_on(fetch(place, sample));
        while place.store.claim(&task.to_string(), &image).is_err() {
            runtime.block_on(fetch(place, sample));
        }
        let rootfs = place.store.prepare_rootfs(task, &image).unwrap();
        let step = format!("task {task}");
        is_whole(place, &image, &step);
        assert!(rootfs.lower.iter().all(|layer| layer.is_dir()), "{step}");
        place.store.release(task).unwrap();
    }
}
