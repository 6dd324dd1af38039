//! Tests of fetching from sources that fail, send wrong data or stall.

use std::collections::BTreeMap;
use std::sync::{Mutex, mpsc};
use std::time::Duration;
use std::{io, thread};

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{self, StreamExt};
use serde_json::{Value, json};
use skep_proto::image::Digest;

use super::samples::{Sample, Tar, TestStore, zstd_wide};
use crate::blob::digest_of;
use crate::slots::DownloadSlots;
use crate::*;

/// Another node, in memory.
#[derive(Default)]
pub(super) struct Peer {
    blobs: BTreeMap<Digest, Vec<u8>>,
    /// Streams break after so many bytes, this often.
    breaks: Mutex<usize>,
    break_after: usize,
    /// The peer stops responding after this many requests.
    answers: Mutex<usize>,
    /// Offsets that were asked for.
    requests: Mutex<Vec<(Digest, u64)>>,
}

impl Peer {
    pub(super) fn with(sample: &Sample) -> Self {
        let blobs = sample.blobs();
        Self {
            blobs: blobs
                .iter()
                .map(|blob| (digest_of(blob), blob.to_vec()))
                .collect(),
            break_after: usize::MAX,
            answers: Mutex::new(usize::MAX),
            ..Self::default()
        }
    }
}

impl Source for Peer {
    fn blob(
        &self,
        _: Digest,
        content: ContentRef,
        offset: u64,
    ) -> BoxFuture<'_, io::Result<BlobStream>> {
        let digest = content.digest();
        self.requests.lock().unwrap().push((digest, offset));
        async move {
            {
                let mut answers = self.answers.lock().unwrap();
                *answers = answers
                    .checked_sub(1)
                    .ok_or(io::ErrorKind::HostUnreachable)?;
            }
            let blob = self.blobs.get(&digest).ok_or(io::ErrorKind::NotFound)?;
            let rest = &blob[usize::try_from(offset).unwrap()..];
            let mut breaks = self.breaks.lock().unwrap();
            let mut chunks: Vec<io::Result<Bytes>> = Vec::new();
            let broken = *breaks > 0 && rest.len() > self.break_after;
            let length = if broken { self.break_after } else { rest.len() };
            for chunk in rest[..length].chunks(1000) {
                chunks.push(Ok(Bytes::copy_from_slice(chunk)));
            }
            if broken {
                *breaks -= 1;
                chunks.push(Err(io::ErrorKind::ConnectionReset.into()));
            }
            Ok(stream::iter(chunks).boxed())
        }
        .boxed()
    }
}

fn noise(seed: u8, length: usize) -> Vec<u8> {
    let mut state = u32::from(seed) + 1;
    let mut next = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        state.to_be_bytes()[0]
    };
    (0..length).map(|_| next()).collect()
}

fn sample() -> Sample {
    let layer = |seed| Tar::new().file("file", &noise(seed, 20_000)).done();
    Sample::new(&[layer(1), layer(2), layer(3), layer(1)])
}

#[tokio::test]
async fn an_image_is_fetched_whole() {
    let (place, sample) = (TestStore::new(), sample());
    let peer = Peer::with(&sample);
    let held = place.store.fetch(&peer, sample.digest()).await.unwrap();
    assert_eq!(held.layers.len(), 3, "the topmost is the lowest too");
    assert_eq!(
        std::fs::read(held.layers[2].join("file")).unwrap(),
        noise(2, 20_000)
    );
    let requests = peer.requests.lock().unwrap().len();
    assert_eq!(
        requests, 5,
        "manifest, configuration and each of three layers once"
    );
    place.store.fetch(&peer, sample.digest()).await.unwrap();
    assert_eq!(peer.requests.lock().unwrap().len(), requests);
}

#[tokio::test]
async fn layers_with_a_wide_window_are_fetched_and_unpacked_too() {
    let layer = |seed| Tar::new().file("file", &noise(seed, 20_000)).done();
    let layers = [layer(1), layer(2), layer(3), layer(4)];
    let sample = Sample::compressed(&layers, |layer| zstd_wide(layer, 27));
    let (place, peer) = (TestStore::new(), Peer::with(&sample));
    let held = place.store.fetch(&peer, sample.digest()).await.unwrap();
    for (layer, seed) in held.layers.iter().rev().zip(1..) {
        assert_eq!(
            std::fs::read(layer.join("file")).unwrap(),
            noise(seed, 20_000)
        );
    }
    assert_eq!(peer.requests.lock().unwrap().len(), 6, "each part once");
    // The same from blobs that are here.
    place.store.remove(&sample.digest()).unwrap();
    let archive = sample.oci_archive(|blob| Some(blob.to_vec()));
    place.store.load(&mut archive.as_slice()).unwrap();
    assert!(place.list("tmp").is_empty());
}

#[tokio::test]
async fn concurrent_requests_fetch_once() {
    let (place, sample) = (TestStore::new(), sample());
    let peer = Peer::with(&sample);
    let (one, two) = futures_util::join!(
        place.store.fetch(&peer, sample.digest()),
        place.store.fetch(&peer, sample.digest())
    );
    assert_eq!(one.unwrap(), two.unwrap());
    assert_eq!(peer.requests.lock().unwrap().len(), 5);
}

#[tokio::test]
async fn waiting_for_the_disk_does_not_block_the_runtime() {
    let (place, sample) = (TestStore::new(), sample());
    let peer = Peer::with(&sample);
    let (store, (sender, receiver)) = (place.store.clone(), mpsc::channel());
    let (let_go, until) = mpsc::channel();
    // As one who writes down a lease or a record on a disk that is busy.
    let writing = thread::spawn(move || {
        let _keep = store.keep();
        sender.send(()).unwrap();
        until.recv_timeout(Duration::from_secs(10))
    });
    receiver.recv().unwrap();
    let mut fetched = std::pin::pin!(place.store.fetch(&peer, sample.digest()));
    assert!(fetched.as_mut().now_or_never().is_none());
    let_go.send(()).expect("it came back before the disk did");
    writing.join().unwrap().unwrap();
    fetched.await.unwrap();
}

#[tokio::test]
async fn a_broken_stream_is_resumed() {
    let (place, sample) = (TestStore::new(), sample());
    let mut peer = Peer::with(&sample);
    (peer.break_after, peer.breaks) = (5000, Mutex::new(3));
    place.store.fetch(&peer, sample.digest()).await.unwrap();
    let requests = peer.requests.lock().unwrap().clone();
    assert!(
        requests.iter().any(|(_, offset)| *offset == 5000),
        "{requests:?}"
    );
}

/// Gives documents as they are, and layers byte by byte.
struct SlowPeer(Peer);

impl Source for SlowPeer {
    fn blob(
        &self,
        image: Digest,
        content: ContentRef,
        offset: u64,
    ) -> BoxFuture<'_, io::Result<BlobStream>> {
        async move {
            let whole = self.0.blob(image, content, offset).await?;
            if self.0.blobs[&content.digest()].len() < 10_000 {
                return Ok(whole);
            }
            let bytes = whole.flat_map(|chunk| {
                let chunk = chunk.unwrap();
                stream::iter((0..chunk.len()).map(move |at| chunk.slice(at..=at)))
            });
            let drip = |byte| async move {
                tokio::time::sleep(Duration::from_millis(20)).await;
                Ok(byte)
            };
            Ok(bytes.then(drip).boxed())
        }
        .boxed()
    }
}

#[tokio::test]
async fn a_slow_registry_blocks_no_other_fetch() {
    let directory = tempfile::tempdir().unwrap();
    let turns = DownloadSlots::lasting(Duration::from_millis(100));
    let store = Store::open_with(directory.path(), turns).unwrap();
    let layer = |seed| Tar::new().file("file", &noise(seed, 20_000)).done();
    let slow = [10, 20].map(|seed| Sample::new(&[layer(seed), layer(seed + 1), layer(seed + 2)]));
    let [one, two] = slow.each_ref().map(|it| SlowPeer(Peer::with(it)));
    let dripping = async {
        tokio::join!(
            store.fetch(&one, slow[0].digest()),
            store.fetch(&two, slow[1].digest())
        )
    };
    let third = async {
        let begun = || std::fs::read_dir(directory.path().join("partial")).unwrap();
        while begun().count() < 6 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let sample = sample();
        let peer = Peer::with(&sample);
        store.fetch(&peer, sample.digest()).await
    };
    tokio::select! {
        ended = dripping => panic!("{ended:?}"),
        arrived = tokio::time::timeout(Duration::from_secs(20), third) => {
            arrived.expect("it waits for slow clients").unwrap();
        }
    }
}

#[tokio::test]
async fn a_cancelled_fetch_resumes_after_a_restart() {
    let (place, sample) = (TestStore::new(), sample());
    let mut peer = Peer::with(&sample);
    (peer.break_after, peer.breaks) = (5000, Mutex::new(100));
    peer.answers = Mutex::new(6);
    let failed = place.store.fetch(&peer, sample.digest()).await.unwrap_err();
    assert!(matches!(failed, ImageError::Fetch { .. }), "{failed}");
    // The last writer may still be about to notice that it was given up.
    let place = tokio::task::spawn_blocking(|| place).await.unwrap();
    assert!(!place.list("partial").is_empty());
    let whole = Peer::with(&sample);
    place.store.fetch(&whole, sample.digest()).await.unwrap();
    let requests = whole.requests.lock().unwrap().clone();
    assert!(
        requests.iter().any(|(_, offset)| *offset > 0),
        "{requests:?}"
    );
    assert!(place.list("partial").is_empty());
}

#[tokio::test]
async fn a_source_with_wrong_content_is_detected() {
    let sample = sample();
    for blob in sample.blobs() {
        let fixture = TestStore::new();
        let mut peer = Peer::with(&sample);
        let content = peer.blobs.get_mut(&digest_of(blob)).unwrap();
        let last = content.len() - 1;
        content[last] ^= 1;
        let refused = fixture
            .store
            .fetch(&peer, sample.digest())
            .await
            .unwrap_err();
        assert!(
            matches!(refused, ImageError::WrongDigest { .. }),
            "{refused}"
        );
        assert!(fixture.store.image(&sample.digest()).is_none());
        let honest = Peer::with(&sample);
        fixture.store.fetch(&honest, sample.digest()).await.unwrap();
    }
}

#[tokio::test]
async fn more_bytes_than_announced_are_refused() {
    let (place, sample) = (TestStore::new(), sample());
    let mut peer = Peer::with(&sample);
    peer.blobs
        .get_mut(&digest_of(&sample.layers[1]))
        .unwrap()
        .extend_from_slice(&[0; 100]);
    let refused = place.store.fetch(&peer, sample.digest()).await.unwrap_err();
    assert!(matches!(refused, ImageError::WrongSize { .. }), "{refused}");
}

#[tokio::test]
async fn a_corrupt_partial_download_is_fetched_again() {
    let (place, sample) = (TestStore::new(), sample());
    let first = digest_of(&sample.layers[0]);
    std::fs::write(place.store.partial_path(&first), b"not its beginning").unwrap();
    let peer = Peer::with(&sample);
    assert!(place.store.fetch(&peer, sample.digest()).await.is_err());
    place.store.fetch(&peer, sample.digest()).await.unwrap();
}

/// The sample with another manifest: `change` gets the honest one.
fn forged(change: impl FnOnce(&mut Value)) -> Sample {
    let mut sample = sample();
    let mut manifest: Value = serde_json::from_slice(&sample.manifest).unwrap();
    change(&mut manifest);
    sample.manifest = manifest.to_string().into_bytes();
    sample
}

/// Fetches what a hostile source gives by a digest that is right; gives why it is refused.
async fn refused(sample: &Sample) -> String {
    let fixture = TestStore::new();
    let hostile = Peer::with(sample);
    let fetched = fixture.store.fetch(&hostile, sample.digest()).await;
    let error = skep_proto::error::with_causes(&fetched.unwrap_err());
    assert!(fixture.store.image(&sample.digest()).is_none(), "{error}");
    // Nothing of it is in the way of the honest image, which has the same layers.
    let honest = self::sample();
    let whole = Peer::with(&honest);
    fixture.store.fetch(&whole, honest.digest()).await.unwrap();
    assert!(fixture.list("partial").is_empty(), "{error}");
    assert!(fixture.list("tmp").is_empty(), "{error}");
    error
}

#[tokio::test]
async fn an_ambiguous_manifest_is_refused() {
    let index = "application/vnd.oci.image.index.v1+json";
    let both = forged(|manifest| manifest["manifests"] = json!([]));
    let named = forged(|manifest| manifest["mediaType"] = index.into());
    let old = forged(|manifest| manifest["fsLayers"] = json!([]));
    for (sample, words) in [
        (both, "an index and an image's manifest at once"),
        (named, "and is not"),
        (old, "schema 1"),
    ] {
        let error = refused(&sample).await;
        assert!(error.contains(words), "{error}");
    }
    // Which of two equal keys counts is for each reader to choose.
    let mut twice = sample();
    let text = String::from_utf8(twice.manifest).unwrap();
    let text = text.replacen('{', "{\"layers\":[],", 1);
    twice.manifest = text.into_bytes();
    let error = refused(&twice).await;
    assert!(error.contains("duplicate field `layers`"), "{error}");
}

#[tokio::test]
async fn a_size_mismatch_is_refused() {
    let size = |value: &mut Value, change: i64| {
        *value = (value.as_i64().unwrap() + change).into();
    };
    let config = forged(|manifest| size(&mut manifest["config"]["size"], 1));
    let long = forged(|manifest| size(&mut manifest["layers"][1]["size"], 1));
    let short = forged(|manifest| size(&mut manifest["layers"][1]["size"], -1));
    let huge = forged(|manifest| manifest["layers"][1]["size"] = u64::MAX.into());
    for (sample, words) in [
        (config, "the configuration sha256:"),
        (long, "end of file"),
        (short, "bytes, not"),
        (huge, "end of file"),
    ] {
        let error = refused(&sample).await;
        assert!(error.contains(words), "{error}");
    }
}

#[tokio::test]
async fn an_index_that_misdescribes_its_manifest_is_refused() {
    let inner = sample();
    let entry = |size: usize, digest: Digest| {
        json!({"schemaVersion": 2, "manifests": [{
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "digest": digest.to_string(),
            "size": size,
        }]})
    };
    let wrong = entry(inner.manifest.len() + 1, inner.digest()).to_string();
    let nested = entry(wrong.len(), digest_of(wrong.as_bytes())).to_string();
    for (index, words) in [(&wrong, "the manifest sha256:"), (&nested, "another index")] {
        let fixture = TestStore::new();
        let mut peer = Peer::with(&inner);
        for document in [&wrong, &nested] {
            let document = document.clone().into_bytes();
            peer.blobs.insert(digest_of(&document), document);
        }
        let asked = digest_of(index.as_bytes());
        let error = fixture.store.fetch(&peer, asked).await.unwrap_err();
        assert!(error.to_string().contains(words), "{error}");
        assert!(fixture.store.image(&asked).is_none());
    }
}
