//! The image store: its directory layout and the set of complete images.
//!
//! Below its root: `blobs/sha256/HEX` (verified), `layers/HEX` (unpacked, by diff id), `images/HEX` (one record per
//! complete image), `kept/HEX` (an empty file that keeps the image if its record is lost), `names/HEX` (name to
//! digest), `kept-names/HEX` (a copy of that), `leases/HEX` (parts of running fetches), `partial/HEX` (unverified partial downloads), `rootfs/TASK`
//! (writable layers of containers), `cached/HEX` (the layer of a build step), `gzip/HEX` (digest and size of a
//! blob as it is pushed), `tmp` (cleared at each start) and `lock`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use nix::fcntl::{Flock, FlockArg};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use skep_fs::{cleanup, tree};
use skep_proto::image::{Digest, RegistryAuth};
use tokio::sync::OwnedMutexGuard;

use super::config::{Document, ImageConfig};
use super::error::{ImageError, IoContext, malformed};
use super::files;
use super::manifest::{self, LayerPart, Manifest};
use super::platform::ImagePlatform;
use super::slots::DownloadSlots;
use crate::files::remove_file;
use crate::roots::GcRoots;

/// The image store of this node. Clones share it.
#[derive(Clone, Debug)]
pub struct Store {
    pub(super) inner: Arc<Inner>,
    /// See [`Store::with_lease`].
    pub(super) image_lease: Option<Arc<()>>,
}

#[derive(Debug)]
pub(super) struct Inner {
    root: PathBuf,
    /// Complete images.
    images: Mutex<BTreeMap<Digest, Arc<StoredImage>>>,
    /// Image digests by name.
    pub(super) names: Mutex<BTreeMap<String, Digest>>,
    /// Held while a name is changed.
    pub(super) naming: Mutex<()>,
    /// Garbage collection roots. Lock it before `images` and `names`, never while holding either.
    pub(super) keep: Mutex<GcRoots>,
    pub(super) pulls: Mutex<Pulls>,
    /// One fetch at a time for each digest.
    locks: Locks,
    /// Download slots for layers.
    turns: DownloadSlots,
    /// Held while a layer with a large zstd window is unpacked.
    wide: Mutex<()>,
    _lock: Flock<File>,
}

/// A complete image in the store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredImage {
    /// The digest of its manifest.
    pub digest: Digest,
    /// Bytes of manifest, configuration and layers together.
    pub size: u64,
    /// How to run it.
    pub config: ImageConfig,
    /// What it runs on.
    pub platform: ImagePlatform,
    /// Directories of its layers, topmost first and without duplicates, as overlayfs requires.
    pub layers: Vec<PathBuf>,
    /// Layers by blob and diff id, the lowest first.
    pub(super) parts: Vec<(Digest, Digest)>,
    /// The extra top layer of implied directories, if one is needed.
    pub(super) implied: Option<Digest>,
    /// The index (if any), the manifest and, last, the configuration.
    pub(super) documents: Vec<Digest>,
}

/// What the documents of an image say.
pub(super) struct Documents {
    /// As [`StoredImage::documents`].
    pub(super) digests: Vec<Digest>,
    pub(super) layers: Vec<LayerPart>,
    config: Document,
    /// As [`StoredImage::size`].
    size: u64,
}

/// Content of `images/HEX`.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) version: u32,
}

pub(super) const RECORD_VERSION: u32 = 1;

impl Store {
    /// Opens or makes the store below `root`. What a crash left half done is swept away. An image that lost a part is not
    /// held until it is fetched again or the part is restored; its other parts stay.
    pub fn open(root: &Path) -> Result<Self, ImageError> {
        Self::open_with(root, DownloadSlots::default())
    }

    pub(super) fn open_with(root: &Path, turns: DownloadSlots) -> Result<Self, ImageError> {
        for part in [
            "blobs/sha256",
            "cached",
            "gzip",
            "layers",
            "images",
            "kept",
            "kept-names",
            "names",
            "leases",
            "partial",
            "pulled",
            "replaced",
            "rootfs",
            "tmp",
        ] {
            files::make_directory(&root.join(part))?;
        }
        let lock_path = root.join("lock");
        let lock = File::create(&lock_path).doing("open", &lock_path)?;
        let lock = Flock::lock(lock, FlockArg::LockExclusiveNonblock)
            .map_err(|_| ImageError::InUse(root.display().to_string()))?;
        let store = Self {
            inner: Arc::new(Inner {
                root: root.to_owned(),
                images: Mutex::default(),
                names: Mutex::default(),
                naming: Mutex::default(),
                keep: Mutex::default(),
                pulls: Mutex::default(),
                locks: Locks::default(),
                turns,
                wide: Mutex::default(),
                _lock: lock,
            }),
            image_lease: None,
        };
        store.sweep()?;
        store.set_uses(store.find_uses()?);
        store.find_images()?;
        store.find_leases()?;
        store.find_cached_layers()?;
        // Clean up after an interrupted removal.
        if let Err(error) = store.collect() {
            tracing::warn!(%error, "cannot remove unreferenced image data; the next prune tries again");
        }
        Ok(store)
    }

    fn sweep(&self) -> Result<(), ImageError> {
        let mut leftovers = entries(&self.scratch())?;
        leftovers.extend(self.discarded_rootfs()?);
        cleanup::start(leftovers, tree::remove);
        Ok(())
    }

    /// Returns the manifest of an index that this store uses. It is the one that a pull would choose, unless only another
    /// CPU variant is stored: earlier releases pulled the first one, and containers may be running it.
    pub(super) fn stored_entry(&self, digest: Digest, index: &[u8]) -> Result<Digest, ImageError> {
        let index = manifest::read_index("the index", index)?;
        let chosen = manifest::choose(&digest.to_string(), &index);
        let variants = manifest::entries_for(&index, super::config::architecture());
        let candidates = chosen.iter().copied().chain(variants);
        let stored = candidates
            .filter_map(|entry| manifest::digest_of(entry).ok())
            .find(|entry| self.open_blob(entry).is_ok());
        stored.map_or_else(|| manifest::digest_of(chosen?), Ok)
    }

    pub(super) fn read_documents(&self, digest: Digest) -> Result<Documents, ImageError> {
        let mut bytes = self.document(&digest)?;
        let mut documents = vec![digest];
        if manifest::is_index(&bytes)? {
            let chosen = self.stored_entry(digest, &bytes)?;
            bytes = self.document(&chosen)?;
            documents.push(chosen);
        }
        let manifest = Manifest::read(&bytes)?;
        let config = Document::read(&self.document(&manifest.config.digest)?)?;
        let own = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        documents.push(manifest.config.digest);
        Ok(Documents {
            digests: documents,
            layers: manifest.with_config(&config)?,
            config,
            size: manifest.size().saturating_add(own),
        })
    }

    /// Assembles an image from its parts, all of which must be stored.
    pub(super) fn look(&self, digest: Digest) -> Result<StoredImage, ImageError> {
        let Documents {
            digests: documents,
            layers,
            config,
            size,
        } = self.read_documents(digest)?;
        self.discard_truncated(&layers);
        for layer in &layers {
            let (_, size) = self.open_blob(&layer.blob.digest)?;
            if size != layer.blob.size || !self.has_layer(&layer.diff_id) {
                return Err(ImageError::Missing {
                    what: format!("layer {}", layer.blob.digest),
                    place: "the store".to_owned(),
                });
            }
        }
        let mut paths: Vec<PathBuf> = Vec::new();
        for layer in layers.iter().rev() {
            let path = self.layer_path(&layer.diff_id);
            // Builders write an identical layer for each step that changes nothing. Overlayfs rejects duplicate layers,
            // and the lower copy would add nothing.
            if !paths.contains(&path) {
                paths.push(path);
            }
        }
        let diff_ids: Vec<Digest> = layers.iter().map(|layer| layer.diff_id).collect();
        let implied = self.implied_layer(&diff_ids, &paths)?;
        if let Some(implied) = &implied {
            paths.insert(0, self.layer_path(implied));
        }
        Ok(StoredImage {
            digest,
            size,
            platform: ImagePlatform::of_image(&config.architecture, &config.variant),
            config: config.config,
            documents,
            layers: paths,
            implied,
            parts: layers
                .iter()
                .map(|layer| (layer.blob.digest, layer.diff_id))
                .collect(),
        })
    }

    /// Registers an image as complete, once all its parts are stored.
    pub(super) fn seal(&self, digest: Digest) -> Result<Arc<StoredImage>, ImageError> {
        self.add_to_lease(digest);
        // Hold the lock, or a concurrent collection would remove parts that only this image references.
        let mut keep = self.keep();
        let held = Arc::new(self.look(digest)?);
        self.write_record(&digest)?;
        self.mark_kept(&digest);
        self.hold(Arc::clone(&held));
        keep.damaged.remove(&digest);
        Ok(held)
    }

    pub(super) fn write_record(&self, digest: &Digest) -> Result<(), ImageError> {
        let record = Record {
            version: RECORD_VERSION,
        };
        let bytes = serde_json::to_vec(&record).map_err(|error| malformed("a record", error))?;
        files::write_atomic(&self.scratch(), &self.record_path(digest), &bytes)
    }

    /// Not synced, and allowed to fail: the record is durable, and the next start writes the marker again.
    pub(super) fn mark_kept(&self, digest: &Digest) {
        if let Err(error) = File::create(self.marker_path(digest)) {
            tracing::warn!(image.digest = %digest, %error, "cannot write the marker of an image");
        }
    }

    /// Durably deletes the marker and then the record. Either one alone would bring the image back.
    pub(super) fn remove_record(&self, digest: &Digest) -> Result<(), ImageError> {
        remove_file(&self.pull_path(digest))?;
        remove_file(&self.replaced_path(digest))?;
        for path in [self.marker_path(digest), self.record_path(digest)] {
            remove_file(&path)?;
            path.parent().map_or(Ok(()), files::sync_directory)?;
        }
        Ok(())
    }

    pub(super) fn hold(&self, image: Arc<StoredImage>) {
        self.inner.images.lock().insert(image.digest, image);
    }

    /// Returns a complete image.
    pub fn image(&self, digest: &Digest) -> Option<Arc<StoredImage>> {
        self.inner.images.lock().get(digest).cloned()
    }

    /// Returns all complete images, ordered by digest.
    pub fn images(&self) -> Vec<Arc<StoredImage>> {
        self.inner.images.lock().values().cloned().collect()
    }

    pub(super) fn forget_image(&self, digest: &Digest) {
        self.inner.images.lock().remove(digest);
    }

    /// Adds what was being stored and the free space to a disk-full error. Other errors are unchanged.
    pub(super) fn or_full(&self, error: ImageError, what: impl FnOnce() -> String) -> ImageError {
        if !error.is_full() {
            return error;
        }
        self.note_full();
        ImageError::Full {
            what: what(),
            place: skep_fs::disk_space::path_with_free_space(self.root()),
            source: Box::new(error),
        }
    }

    pub(super) fn root(&self) -> &Path {
        &self.inner.root
    }

    pub(super) fn record_path(&self, digest: &Digest) -> PathBuf {
        self.inner.root.join("images").join(digest.hex())
    }

    pub(super) fn marker_path(&self, digest: &Digest) -> PathBuf {
        self.inner.root.join("kept").join(digest.hex())
    }

    pub(super) fn locks(&self) -> &Locks {
        &self.inner.locks
    }

    pub(super) fn turns(&self) -> &DownloadSlots {
        &self.inner.turns
    }

    pub(super) fn wide(&self) -> MutexGuard<'_, ()> {
        self.inner.wide.lock()
    }

    pub(super) fn scratch(&self) -> PathBuf {
        self.inner.root.join("tmp")
    }

    pub(super) fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.inner.root.join("blobs/sha256").join(digest.hex())
    }

    pub(super) fn layer_path(&self, diff_id: &Digest) -> PathBuf {
        self.inner.root.join("layers").join(diff_id.hex())
    }

    pub(super) fn partial_path(&self, digest: &Digest) -> PathBuf {
        self.inner.root.join("partial").join(digest.hex())
    }

    pub(super) fn rootfs_path(&self, task: &str) -> PathBuf {
        self.inner.root.join("rootfs").join(task)
    }

    pub(super) fn rootfs_paths(&self) -> Result<Vec<PathBuf>, ImageError> {
        entries(&self.inner.root.join("rootfs"))
    }
}

pub(super) fn entries(directory: &Path) -> Result<Vec<PathBuf>, ImageError> {
    let list = || -> std::io::Result<Vec<PathBuf>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(directory)? {
            found.push(entry?.path());
        }
        found.sort();
        Ok(found)
    };
    list().doing("list", directory)
}

/// One async lock per digest in use.
#[derive(Debug, Default)]
pub(super) struct Locks(Mutex<BTreeMap<Digest, Weak<tokio::sync::Mutex<()>>>>);

impl Locks {
    pub(crate) async fn take(&self, digest: Digest) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.0.lock();
            locks.retain(|_, lock| lock.strong_count() > 0);
            let known = locks.get(&digest).and_then(Weak::upgrade);
            let lock = known.unwrap_or_default();
            locks.insert(digest, Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }
}

#[derive(Debug, Default)]
pub(super) struct Pulls {
    /// In percent of the file system.
    pub(crate) threshold: Option<u8>,
    /// Something did not fit since the last call of [`Store::needs_collection`].
    pub(crate) was_full: bool,
    /// The newest credentials, by registry and repository.
    pub(crate) logins: BTreeMap<(String, String), RegistryAuth>,
}
