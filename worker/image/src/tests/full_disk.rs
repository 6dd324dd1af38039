//! Tests of a store on a real file system that is too small. They mount one and need root.

use std::path::Path;

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::fetch::Peer;
use super::samples::{Sample, Tar, TestStore};
use crate::config::ImageConfig;
use crate::error::ImageError;
use crate::store::Store;

/// Too little for what is brought, and enough for what a store needs itself.
const SMALL: &str = "size=3m";
const LARGE: &str = "size=60m";
/// Of a file that no compression makes smaller.
const FILE: usize = 4 << 20;

/// A store on a file system of its own.
struct SmallDisk {
    place: Option<TestStore>,
    path: std::path::PathBuf,
}

impl SmallDisk {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_owned();
        let tmpfs = Some("tmpfs");
        mount(tmpfs, &path, tmpfs, MsFlags::empty(), Some(SMALL)).unwrap();
        let store = Store::open(&path).unwrap();
        let place = Some(TestStore { directory, store });
        Self { place, path }
    }

    fn store(&self) -> &Store {
        &self.place.as_ref().unwrap().store
    }

    /// Nothing half-made is left, and the words are those of a full disk.
    fn refused(&self, error: &ImageError, expected: &[&str]) {
        let text = skep_proto::error::with_causes(error);
        let place = self.path.display().to_string();
        for words in [&place, "No space left", "are free", "skep image prune"] {
            assert!(text.contains(words), "{words}: {text}");
        }
        for words in expected {
            assert!(text.contains(words), "{words}: {text}");
        }
        let place = self.place.as_ref().unwrap();
        for part in ["tmp", "layers", "images", "names", "partial"] {
            assert_eq!(place.list(part), Vec::<String>::new(), "{part}");
        }
    }

    fn grow(&self) {
        let none = None::<&str>;
        mount(none, &self.path, none, MsFlags::MS_REMOUNT, Some(LARGE)).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // The store's own descriptors go with the mount.
        let place = self.place.take();
        umount2(Path::new(&self.path), MntFlags::MNT_DETACH).unwrap();
        drop(place);
    }
}

fn noise() -> Vec<u8> {
    let mut state = 1_u64;
    let words = std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    });
    words.take(FILE / 8).flatten().collect()
}

fn sample() -> Sample {
    Sample::new(&[Tar::new().file("file", &noise()).done()])
}

#[test]
fn an_archive_on_a_full_disk_fails_and_leaves_nothing() {
    let small = SmallDisk::new();
    let archive = sample().oci_archive(|blob| Some(blob.to_vec()));
    let load = || small.store().load(&mut archive.as_slice());
    small.refused(&load().unwrap_err(), &["the archive (", "of it were read)"]);
    small.grow();
    assert_eq!(load().unwrap().len(), 1);
}

#[test]
fn a_root_file_system_on_a_full_disk_fails_and_leaves_nothing() {
    let small = SmallDisk::new();
    let tar = Tar::new().file("file", &noise()).done();
    let import = || {
        small
            .store()
            .import(&mut tar.as_slice(), &ImageConfig::default())
    };
    small.refused(&import().unwrap_err(), &["the root file system ("]);
    small.grow();
    let loaded = import().unwrap();
    assert!(small.store().image(&loaded.digest).is_some());
}

#[tokio::test]
async fn a_fetch_on_a_full_disk_reports_the_needed_space_and_succeeds_later() {
    let small = SmallDisk::new();
    let sample = sample();
    let peer = Peer::with(&sample);
    let refused = small.store().fetch(&peer, sample.digest()).await;
    small.refused(
        &refused.unwrap_err(),
        &["(4.", " MB to fetch, more unpacked)"],
    );
    small.grow();
    small.store().set_threshold(99);
    let asks = [(); 2].map(|()| small.store().needs_collection());
    assert_eq!(asks, [true, false], "once, also below the threshold");
    small.store().fetch(&peer, sample.digest()).await.unwrap();
}
