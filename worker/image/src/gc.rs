//! Garbage collection of the image store, and its roots: leases of running fetches and images used by tasks.
//!
//! Removing an image deletes its record first, then each unreferenced blob and layer. A crash in between leaves
//! unreferenced parts for the next collection.
//!
//! One lock guards all decisions and is held while they are written to disk. Callers may therefore block on I/O and
//! must not run on a runtime thread.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::MutexGuard;
use skep_fs::{cleanup, tree};
use skep_proto::image::Digest;

use super::error::{ImageError, IoContext, malformed};
use super::files;
use super::manifest::LayerPart;
use super::store::{Store, StoredImage, entries};
use crate::files::remove_file;
use crate::roots::{GcRoots, Lease};

/// How long the data of an interrupted fetch is kept for the next attempt.
const LEASE_TTL: Duration = Duration::from_secs(24 * 3600);
const LEASE_VERSION: u32 = 1;
/// So many parts are removed after one look at all images.
const PARTS_PER_LOCK: usize = 256;

/// The names of the blobs and of the layers in use.
type Kept = (BTreeSet<String>, BTreeSet<String>);

/// What a garbage collection removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Collected {
    /// Blobs.
    pub blobs: usize,
    /// Unpacked layers.
    pub layers: usize,
    /// Bytes of the blobs.
    pub bytes: u64,
}

/// A guard that suspends garbage collection while an archive is loaded.
pub(super) struct LoadGuard<'a>(&'a Store);

impl Drop for LoadGuard<'_> {
    fn drop(&mut self) {
        let wanted = {
            let mut keep = self.0.keep();
            keep.loading = keep.loading.saturating_sub(1);
            keep.loading == 0 && std::mem::take(&mut keep.wanted)
        };
        if wanted && let Err(error) = self.0.collect() {
            tracing::warn!(%error, "cannot remove unreferenced image data");
        }
    }
}

/// A fetch's lease on its parts. If dropped without [`LeaseGuard::settle`], the parts are kept for the next attempt.
pub(super) struct LeaseGuard {
    store: Store,
    image: Digest,
    _held: Arc<()>,
}

impl LeaseGuard {
    /// Leases documents that are about to be used or written.
    pub(super) fn documents(&self, digests: &[Digest]) -> Result<(), ImageError> {
        self.claim(|lease| lease.blobs.extend(digests.iter().map(Digest::hex)))
    }

    /// Leases layers.
    pub(super) fn layers(&self, parts: &[LayerPart]) -> Result<(), ImageError> {
        self.claim(|lease| {
            lease
                .blobs
                .extend(parts.iter().map(|part| part.blob.digest.hex()));
            lease
                .layers
                .extend(parts.iter().map(|part| part.diff_id.hex()));
        })
    }

    fn claim(&self, add: impl FnOnce(&mut Lease)) -> Result<(), ImageError> {
        let mut keep = self.store.keep();
        let lease = keep.leases.entry(self.image).or_default();
        add(lease);
        lease.version = LEASE_VERSION;
        let bytes = serde_json::to_vec(lease).map_err(|error| malformed("a lease", error))?;
        let path = self.store.lease_path(&self.image);
        files::write_atomic(&self.store.scratch(), &path, &bytes)
    }

    /// Deletes the lease once the image is complete: its record now references the parts.
    pub(super) fn settle(self) -> Result<(), ImageError> {
        let path = self.store.lease_path(&self.image);
        remove_file(&path)?;
        let mut keep = self.store.keep();
        keep.leases.remove(&self.image);
        Ok(())
    }
}

impl Store {
    pub(super) fn keep(&self) -> MutexGuard<'_, GcRoots> {
        self.inner.keep.lock()
    }

    fn lease_path(&self, image: &Digest) -> PathBuf {
        self.root().join("leases").join(image.hex())
    }

    /// Takes the lease for a fetch of `image`.
    pub(super) fn lease(&self, image: Digest) -> LeaseGuard {
        let held = self.keep().leases.entry(image).or_default().held.clone();
        LeaseGuard {
            store: self.clone(),
            image,
            _held: held,
        }
    }

    /// Registers that an archive is being loaded.
    pub(super) fn loading(&self) -> LoadGuard<'_> {
        self.keep().loading += 1;
        LoadGuard(self)
    }

    /// Loads the leases of earlier fetches.
    pub(super) fn find_leases(&self) -> Result<(), ImageError> {
        let mut found = BTreeMap::new();
        for path in entries(&self.root().join("leases"))? {
            let name = path
                .file_name()
                .and_then(|name| name.to_str())
                .unwrap_or_default();
            let image = format!("sha256:{name}").parse::<Digest>().ok();
            let lease = fs::read(&path).ok();
            let lease = lease.and_then(|bytes| serde_json::from_slice::<Lease>(&bytes).ok());
            let lease = lease.filter(|it| it.version == LEASE_VERSION && !is_old(&path));
            match (image, lease) {
                (Some(image), Some(lease)) if self.image(&image).is_none() => {
                    found.insert(image, lease);
                }
                _ => remove_file(&path)?,
            }
        }
        self.keep().leases = found;
        Ok(())
    }

    /// Sets the built-in image, which is never removed.
    pub(super) fn set_built_in(&self, digest: Digest) {
        self.keep().built_in = Some(digest);
    }

    pub(super) fn set_uses(&self, uses: BTreeMap<String, Digest>) {
        self.keep().uses = uses;
    }

    /// Registers a task's use of an image. Fails if the image was removed in the meantime, or has lost a layer.
    pub fn claim(&self, task: &str, image: &Digest) -> Result<Arc<StoredImage>, ImageError> {
        if let Some(held) = self.image(image)
            && !held.layers.iter().all(|it| it.is_dir())
        {
            self.check_parts(&held)?;
        }
        let mut keep = self.keep();
        let held = self.image(image).ok_or(ImageError::Absent(*image))?;
        keep.uses.insert(task.to_owned(), *image);
        self.note_use(image);
        Ok(held)
    }

    /// Ends the use of an image by `task`.
    pub fn forget_use(&self, task: &str) {
        let image = self.keep().uses.remove(task);
        if let Some(image) = image {
            self.note_use(&image);
        }
    }

    /// The image that a task uses.
    pub fn used_by(&self, task: &str) -> Option<Digest> {
        self.keep().uses.get(task).copied()
    }

    /// Returns whether a container uses the image, which prevents its removal.
    pub fn in_use(&self, digest: &Digest) -> bool {
        self.keep().uses.values().any(|used| used == digest)
    }

    /// Removes an image and all its names. Parts shared with other images remain.
    ///
    /// # Errors
    /// Fails if a task uses the image or it does not exist.
    pub fn remove(&self, digest: &Digest) -> Result<Collected, ImageError> {
        self.remove_locked(&mut self.keep(), digest)?;
        self.collect()
    }

    /// Removes an image's names and record, and leaves its parts to the next collection.
    pub(super) fn remove_locked(
        &self,
        keep: &mut GcRoots,
        digest: &Digest,
    ) -> Result<(), ImageError> {
        if self.image(digest).is_none() && !keep.damaged.contains_key(digest) {
            return Err(ImageError::Absent(*digest));
        }
        if keep.built_in == Some(*digest) {
            return Err(ImageError::BuiltIn(*digest));
        }
        let tasks = keep.uses.iter().filter(|(_, used)| *used == digest);
        let tasks: Vec<&str> = tasks.map(|(task, _)| task.as_str()).collect();
        if !tasks.is_empty() {
            return Err(ImageError::Used {
                image: *digest,
                tasks: tasks.join(", "),
            });
        }
        for name in self.keys_of(digest) {
            self.forget_name(&name)?;
        }
        // A name that outlived the record would bring the image back.
        files::sync_directory(&self.root().join("names"))?;
        // The image is removed once this is durable; the rest is cleanup.
        self.remove_record(digest)?;
        self.forget_image(digest);
        keep.damaged.remove(digest);
        Ok(())
    }

    /// Removes blobs and layers that no image references and no fetch leases. Removes no layers while a task uses a
    /// damaged image. After a failure it removes the other parts, and then returns the first error.
    pub fn collect(&self) -> Result<Collected, ImageError> {
        let mut collected = Collected::default();
        self.forget_old_leases()?;
        // Computed once for all parts: a year of deploys leaves many thousands, and recomputing it for each would take
        // minutes, also at every daemon start.
        let Some((blobs, layers)) = self.kept_now() else {
            return Ok(collected);
        };
        let mut failures = Vec::new();
        let unneeded = self.unneeded("blobs/sha256", &blobs)?;
        let sizes = self.take_away(&unneeded, |kept| kept.0, &mut failures);
        collected.blobs = sizes.len();
        collected.bytes = sizes.into_iter().fold(0, u64::saturating_add);

        let unneeded = match self.used_and_lost() {
            None => self.unneeded("layers", &layers)?,
            Some((task, image)) => {
                tracing::warn!(task.id = task, image.digest = %image, "skipping layer cleanup: the task's image is damaged");
                Vec::new()
            }
        };
        collected.layers = self
            .take_away(&unneeded, |kept| kept.1, &mut failures)
            .len();

        for path in self.unneeded("gzip", &blobs)? {
            failures.extend(remove_file(&path).err());
        }
        let unneeded = self.unneeded("partial", &blobs)?;
        collected.blobs += self
            .take_away(&unneeded, |kept| kept.0, &mut failures)
            .len();
        failures.into_iter().next().map_or(Ok(collected), Err)
    }

    /// Returns the names of the blobs and layers in use. Returns `None` while an archive is loading, since its parts
    /// are not referenced yet; the collection then runs after the load.
    fn kept_now(&self) -> Option<Kept> {
        let mut keep = self.keep();
        if keep.loading > 0 {
            keep.wanted = true;
            return None;
        }
        Some(self.kept(&keep))
    }

    /// Finds a task whose image is no longer complete. Its container may still run on unreferenced layers, so any layer
    /// may be in use until the task is gone or the image is restored.
    fn used_and_lost(&self) -> Option<(String, Digest)> {
        let keep = self.keep();
        let mut uses = keep.uses.iter();
        let lost = uses.find(|(_, image)| self.image(image).is_none());
        lost.map(|(task, image)| (task.clone(), *image))
    }

    /// Lists the parts in a store directory that are not in `kept`. They may have become referenced since.
    fn unneeded(
        &self,
        directory: &str,
        kept: &BTreeSet<String>,
    ) -> Result<Vec<PathBuf>, ImageError> {
        let mut found = entries(&self.root().join(directory))?;
        found.retain(|path| {
            let name = path.file_name().and_then(|name| name.to_str());
            name.is_none_or(|name| !kept.contains(name))
        });
        Ok(found)
    }

    /// Removes those parts that are still unreferenced, and returns the size of each.
    fn take_away(
        &self,
        paths: &[PathBuf],
        of: fn(Kept) -> BTreeSet<String>,
        failures: &mut Vec<ImageError>,
    ) -> Vec<u64> {
        let remove = |away: PathBuf| {
            let size = fs::metadata(&away).map_or(0, |about| about.len());
            files::remove_tree(&away)
                .inspect_err(|_| cleanup::start(vec![away.clone()], tree::remove))
                .map(|()| size)
        };
        let mut sizes = Vec::new();
        for batch in paths.chunks(PARTS_PER_LOCK) {
            for moved in self.move_away(batch, of) {
                match moved.and_then(remove) {
                    Ok(size) => sizes.push(size),
                    Err(error) => failures.push(error),
                }
            }
        }
        sizes
    }

    /// Renames the unreferenced parts under the lock, so that they can be deleted without it.
    fn move_away(
        &self,
        paths: &[PathBuf],
        of: fn(Kept) -> BTreeSet<String>,
    ) -> Vec<Result<PathBuf, ImageError>> {
        let mut keep = self.keep();
        if keep.loading > 0 {
            keep.wanted = true;
            return Vec::new();
        }

        let kept = of(self.kept(&keep));
        let is_unneeded = |path: &&PathBuf| {
            let name = path.file_name().and_then(|name| name.to_str());
            name.is_some_and(|name| !kept.contains(name))
        };
        let rename = |path: &PathBuf| {
            let away = files::fresh_name(&self.scratch());
            match files::change_name(path, |path| fs::rename(path, &away)) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
                other => Some(other.doing("remove", path).map(|()| away)),
            }
        };
        paths
            .iter()
            .filter(is_unneeded)
            .filter_map(rename)
            .collect()
    }

    fn kept(&self, keep: &GcRoots) -> Kept {
        let (mut blobs, mut layers) = (BTreeSet::new(), BTreeSet::new());
        for damage in keep.damaged.values() {
            blobs.extend(damage.blobs.iter().cloned());
            layers.extend(damage.layers.iter().cloned());
        }
        for held in self.images() {
            blobs.extend(held.documents.iter().map(Digest::hex));
            layers.extend(held.implied.iter().map(Digest::hex));
            for (blob, diff_id) in &held.parts {
                blobs.insert(blob.hex());
                layers.insert(diff_id.hex());
            }
        }
        keep.layers.add_to(&mut blobs, &mut layers);
        for lease in keep.leases.values() {
            blobs.extend(lease.blobs.iter().cloned());
            layers.extend(lease.layers.iter().cloned());
        }
        (blobs, layers)
    }

    fn forget_old_leases(&self) -> Result<(), ImageError> {
        let mut keep = self.keep();
        let mut old = Vec::new();
        for (image, lease) in &keep.leases {
            if !lease.is_held() && is_old(&self.lease_path(image)) {
                old.push(*image);
            }
        }
        for image in old {
            remove_file(&self.lease_path(&image))?;
            keep.leases.remove(&image);
        }
        Ok(())
    }

    /// Forgets fetches that were given up, however young: their parts go with the next collection.
    pub fn forget_leases(&self) -> Result<(), ImageError> {
        let mut keep = self.keep();
        let idle = keep.leases.iter().filter(|(_, lease)| !lease.is_held());
        let idle: Vec<Digest> = idle.map(|(image, _)| *image).collect();
        for image in idle {
            remove_file(&self.lease_path(&image))?;
            keep.leases.remove(&image);
        }
        Ok(())
    }
}

fn is_old(path: &Path) -> bool {
    let written = fs::metadata(path).and_then(|about| about.modified());
    let age = written.map(|at| SystemTime::now().duration_since(at).unwrap_or_default());
    age.map_or(true, |age| age > LEASE_TTL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn garbage_collection_removes_only_unused_data() {
        let root = tempfile::tempdir().unwrap();
        let store = Store::open(root.path()).unwrap();
        let names = (0..100_u32).map(|number| format!("{number:064x}"));
        let names: BTreeSet<String> = names.collect();
        let lease = store.lease(Digest([1; 32]));
        lease.claim(|it| it.blobs.clone_from(&names)).unwrap();
        let blobs = root.path().join("blobs/sha256");
        for name in &names {
            fs::write(blobs.join(name), "").unwrap();
        }
        fs::write(blobs.join("f".repeat(64)), "").unwrap();
        assert_eq!(store.collect().unwrap().blobs, 1);
        assert_eq!(fs::read_dir(&blobs).unwrap().count(), names.len());
    }
}
