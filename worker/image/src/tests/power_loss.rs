//! Tests that reopen the store, as a restarted daemon does, after a crash at each step of a fetch, load, import or
//! removal; and tests of removals concurrent with fetches and starting tasks.

use std::path::Path;

use skep_proto::ids::TaskId;
use skep_proto::image::Digest;

use super::crash::WatchedStore;
use super::fetch::Peer;
use super::samples::{Sample, Tar, TestStore, zstd};
use crate::error::ImageError;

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

async fn fetch(fixture: &TestStore, sample: &Sample) {
    let peer = Peer::with(sample);
    fixture.store.fetch(&peer, sample.digest()).await.unwrap();
}

fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(2).enable_all().build().unwrap()
}

/// What the store says is here is here, byte by byte.
fn is_whole(fixture: &TestStore, image: &Digest, step: &str) {
    let stored = fixture
        .store
        .image(image)
        .unwrap_or_else(|| panic!("{step}: {image} is gone"));
    for digest in &stored.documents {
        assert!(fixture.store.has_blob(digest), "{step}: {digest} is gone");
    }
    let top = &stored.layers[0];
    assert_eq!(
        std::fs::metadata(top.join("mark")).unwrap().len(),
        2000,
        "{step}"
    );
    assert!(stored.layers[1].join("dir/base").exists(), "{step}");
    let mut opaque = [0; 8];
    let length = rustix::fs::getxattr(top.join("dir"), "trusted.overlay.opaque", &mut opaque[..]);
    assert_eq!(&opaque[..length.unwrap()], b"y", "{step}");
}

/// Whatever is left works on: both images can be had, and when they go nothing stays.
fn works_on(fixture: &TestStore, samples: &[Sample], step: &str) {
    for held in fixture.store.images() {
        is_whole(fixture, &held.digest, step);
    }
    runtime().block_on(async {
        for sample in samples {
            fetch(fixture, sample).await;
        }
    });
    for sample in samples {
        is_whole(fixture, &sample.digest(), step);
    }
    for sample in samples {
        fixture.store.remove(&sample.digest()).unwrap();
    }
    fixture.store.forget_leases().unwrap();
    fixture.store.collect().unwrap();
    let below = fixture.store.root().to_owned();
    for part in [
        "blobs/sha256",
        "layers",
        "partial",
        "leases",
        "images",
        "kept",
        "tmp",
        "kept-names",
        "names",
    ] {
        let entries = std::fs::read_dir(below.join(part)).unwrap();
        let left: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        assert!(left.is_empty(), "{step}: {left:?}");
    }
}

#[test]
fn a_crash_in_a_fetch_leaves_resumable_data() {
    let samples = samples();
    let fixture = TestStore::new();
    runtime().block_on(fetch(&fixture, &samples[0]));
    let watch = WatchedStore::new(fixture);
    watch.record(samples[0].digest(), Some(true));
    runtime().block_on(fetch(&watch.place, &samples[1]));
    watch.record(samples[1].digest(), Some(true));
    watch.each(12, |fixture, step| {
        // A collection right after the start takes nothing that the next fetch can use.
        let before = fixture.store.root().join("blobs/sha256");
        let count = |path: &Path| std::fs::read_dir(path).unwrap().count();
        let had = count(&before);
        fixture.store.collect().unwrap();
        assert_eq!(count(&before), had, "{step}");
        works_on(fixture, &samples, step);
    });
}

/// The same layers, compressed otherwise: only blobs are new, and no layer's sync makes them durable.
#[test]
fn a_crash_after_reloading_known_layers_loses_nothing() {
    let [first, other] = samples();
    let plain = [&first.layers[0], &first.layers[1]].map(|layer| {
        let mut plain = Vec::new();
        let mut reader = flate2::read::GzDecoder::new(layer.as_slice());
        std::io::Read::read_to_end(&mut reader, &mut plain).unwrap();
        plain
    });
    let fetched = Sample::compressed(&plain, zstd);
    let loaded = Sample::compressed(&plain, <[u8]>::to_vec);
    let fixture = TestStore::new();
    runtime().block_on(fetch(&fixture, &first));
    let watch = WatchedStore::new(fixture);
    runtime().block_on(fetch(&watch.place, &fetched));
    watch.record(fetched.digest(), Some(true));
    let archive = loaded.oci_archive(|blob| Some(blob.to_vec()));
    watch.place.store.load(&mut archive.as_slice()).unwrap();
    watch.record(loaded.digest(), Some(true));
    let samples = [first, fetched, loaded, other];
    watch.each(12, |fixture, step| works_on(fixture, &samples, step));
}

#[test]
fn a_crash_in_a_load_leaves_no_partial_image() {
    let samples = samples();
    let watch = WatchedStore::blank();
    let archive = samples[0].oci_archive(|blob| Some(blob.to_vec()));
    watch.place.store.load(&mut archive.as_slice()).unwrap();
    watch.record(samples[0].digest(), Some(true));
    watch.each(6, |place, step| works_on(place, &samples, step));
}

#[test]
fn a_crash_in_an_import_leaves_no_partial_image() {
    let watch = WatchedStore::new(TestStore::new());
    let import = |fixture: &TestStore| fixture.store.make_built_in(&[3; 4000]).unwrap().digest;
    let image = import(&watch.place);
    watch.record(image, Some(true));
    watch.each(6, |fixture, step| {
        let stored = fixture.store.image(&import(fixture)).unwrap();
        let file = std::fs::read(stored.layers[0].join("hello")).unwrap();
        assert_eq!(file, [3; 4000], "{step}");
    });
}

#[test]
fn a_crash_in_a_removal_leaves_the_other_image_whole() {
    let samples = samples();
    let fixture = TestStore::new();
    runtime().block_on(async {
        fetch(&fixture, &samples[0]).await;
        fetch(&fixture, &samples[1]).await;
    });
    for name in ["app:1", "app:old"] {
        fixture.store.set_name(name, samples[0].digest()).unwrap();
    }
    let watch = WatchedStore::new(fixture);
    watch.record(samples[1].digest(), Some(true));
    watch.place.store.remove(&samples[0].digest()).unwrap();
    watch.record(samples[0].digest(), Some(false));
    watch.each(6, |fixture, step| {
        for name in ["app:1", "app:old"] {
            let means = fixture.store.named(name);
            let there = |digest: &Digest| fixture.store.image(digest).is_some();
            assert!(
                means.as_ref().is_none_or(there),
                "{step}: {name} names nothing"
            );
        }
        works_on(fixture, &samples, step);
    });
}

#[test]
fn a_task_that_starts_and_a_removal_never_both_win() {
    let [sample, _] = samples();
    let fixture = TestStore::new();
    let (image, task) = (sample.digest(), TaskId::new(1));
    runtime().block_on(fetch(&fixture, &sample));
    for _ in 0..50 {
        let (claimed, removed) = std::thread::scope(|scope| {
            let claim = scope.spawn(|| fixture.store.claim(&task.to_string(), &image).is_ok());
            let remove = scope.spawn(|| fixture.store.remove(&image).is_ok());
            (claim.join().unwrap(), remove.join().unwrap())
        });
        assert_ne!(claimed, removed, "one of the two, and only one");
        if claimed {
            is_whole(&fixture, &image, "claimed");
            fixture.store.prepare_rootfs(task, &image).unwrap();
            fixture.store.release(task).unwrap();
        } else {
            runtime().block_on(fetch(&fixture, &sample));
        }
    }
}

#[test]
fn garbage_collection_spares_concurrent_fetches() {
    let samples = samples();
    let fixture = TestStore::new();
    let done = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(std::sync::atomic::Ordering::Relaxed) {
                fixture.store.collect().unwrap();
            }
        });
        let runtime = runtime();
        for round in 0..20 {
            runtime.block_on(async {
                tokio::join!(fetch(&fixture, &samples[0]), fetch(&fixture, &samples[1]));
            });
            for sample in &samples {
                is_whole(&fixture, &sample.digest(), &format!("round {round}"));
                fixture.store.remove(&sample.digest()).unwrap();
            }
        }
        done.store(true, std::sync::atomic::Ordering::Relaxed);
    });
}

#[test]
fn tasks_that_start_during_image_removal_have_a_complete_rootfs() {
    let samples = samples();
    let fixture = TestStore::new();
    let done = std::sync::atomic::AtomicBool::new(false);
    let going = || !done.load(std::sync::atomic::Ordering::Relaxed);
    std::thread::scope(|scope| {
        for sample in &samples {
            let (fixture, image) = (&fixture, sample.digest());
            scope.spawn(move || {
                while going() {
                    match fixture.store.remove(&image) {
                        Ok(_) | Err(ImageError::Used { .. } | ImageError::Absent(_)) => {}
                        Err(error) => panic!("cannot remove: {error}"),
                    }
                }
            });
        }
        scope.spawn(|| {
            while going() {
                fixture.store.forget_leases().unwrap();
                fixture.store.collect().unwrap();
            }
        });
        let (fixture, samples) = (&fixture, &samples);
        let starting =
            [0, 1, 2].map(|first| scope.spawn(move || start_tasks(fixture, samples, first)));
        let ended = starting.map(|one| one.join());
        done.store(true, std::sync::atomic::Ordering::Relaxed);
        for one in ended {
            one.unwrap();
        }
    });
    works_on(&fixture, &samples, "at last");
}

/// As a task does it: the image, the claim, the root. What was removed between the first two is fetched again.
fn start_tasks(fixture: &TestStore, samples: &[Sample; 2], first: u128) {
    let runtime = runtime();
    for (round, sample) in (0..12_u128).zip(samples.iter().cycle()) {
        let (task, image) = (TaskId::new(first * 100 + round), sample.digest());
        runtime.block_on(fetch(fixture, sample));
        while fixture.store.claim(&task.to_string(), &image).is_err() {
            runtime.block_on(fetch(fixture, sample));
        }
        let rootfs = fixture.store.prepare_rootfs(task, &image).unwrap();
        let step = format!("task {task}");
        is_whole(fixture, &image, &step);
        assert!(rootfs.lower.iter().all(|layer| layer.is_dir()), "{step}");
        fixture.store.release(task).unwrap();
    }
}
