//! Image names on this node. Each name is its own file, so names change independently.
//!
//! An image of another platform is stored under `NAME PLATFORM`. So it never takes a name from an image that this node
//! can run, and tasks do not find it in place of one.
//!
//! Each file has a copy, so that the loss of one does not leave an image without a name, for a prune to remove. The copy is
//! written last and removed first. A damaged image keeps its names.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::MutexGuard;
use serde::{Deserialize, Serialize};
use skep_proto::image::Digest;

use super::blob::digest_of;
use super::error::{ImageError, malformed};
use super::files;
use super::platform::ImagePlatform;
use super::store::{Store, StoredImage, entries};
use crate::files::remove_file;
use crate::roots::GcRoots;

const VERSION: u32 = 1;
const COPIES: &str = "kept-names";

/// Content of `names/HEX`, where HEX is the SHA-256 of the name.
#[derive(Serialize, Deserialize)]
struct Record {
    version: u32,
    name: String,
    digest: String,
    /// A user gave the name on this node; it is not from a registry or another node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    local: bool,
}

fn read_record(path: &Path) -> Option<Record> {
    let record = serde_json::from_slice::<Record>(&fs::read(path).ok()?).ok();
    record.filter(|record| record.version == VERSION)
}

fn key(name: &str, platform: &ImagePlatform) -> String {
    match platform.is_own() {
        true => name.to_owned(),
        false => format!("{name} {platform}"),
    }
}

fn name_in(key: &str) -> &str {
    key.split_once(" linux/").map_or(key, |(name, _)| name)
}

impl GcRoots {
    /// Returns the files of names that had no usable copy either, and are still unreadable. Any image may have such a name.
    pub(super) fn unreadable_names(&self) -> Vec<PathBuf> {
        let all = self.damaged_names.iter();
        all.filter(|it| it.exists() && read_record(it).is_none())
            .cloned()
            .collect()
    }
}

impl Store {
    pub(super) fn by_name(&self) -> MutexGuard<'_, BTreeMap<String, Digest>> {
        self.inner.names.lock()
    }

    /// Locks out other writers while a name is written to disk. Readers do not take this lock.
    fn naming(&self) -> MutexGuard<'_, ()> {
        self.inner.naming.lock()
    }

    fn name_path(&self, name: &str) -> PathBuf {
        self.root()
            .join("names")
            .join(digest_of(name.as_bytes()).hex())
    }

    fn copy_path(&self, path: &Path) -> PathBuf {
        self.root()
            .join(COPIES)
            .join(path.file_name().unwrap_or_default())
    }

    /// Makes `to` a copy of `from`. Not synced, and allowed to fail: the next start does it again.
    fn copy_name(from: &Path, to: &Path) {
        let copied = fs::read(from).and_then(|bytes| match fs::read(to) {
            Ok(stored) if stored == bytes => Ok(()),
            _ => fs::write(to, bytes),
        });
        if let Err(error) = copied {
            tracing::warn!(path = %to.display(), %error, "cannot copy an image's name");
        }
    }

    /// Returns the names on disk, whether or not their images are here, and restores each lost file from the other.
    pub(super) fn recover_names(&self) -> Result<BTreeMap<String, Digest>, ImageError> {
        let directory = self.root().join("names");
        let all = [entries(&directory)?, entries(&self.root().join(COPIES))?].concat();
        let files = BTreeSet::from_iter(all.iter().filter_map(|it| it.file_name()));
        let read = |path: &Path| {
            let record = read_record(path)?;
            Some((record.name, record.digest.parse::<Digest>().ok()?))
        };
        let mut names = BTreeMap::new();
        for path in files.into_iter().map(|it| directory.join(it)) {
            let copy = self.copy_path(&path);
            if let Some((name, digest)) = read(&path) {
                Self::copy_name(&path, &copy);
                names.insert(name, digest);
            } else if let Some((name, digest)) = read(&copy).filter(|it| self.has_blob(&it.1)) {
                tracing::warn!(name, path = %path.display(), "restoring an image's name from its copy");
                Self::copy_name(&copy, &path);
                names.insert(name, digest);
            } else if path.exists() {
                self.keep().damaged_names.push(path);
            } else {
                // Release 0.1.0 removes an image and leaves the copies of its names.
                remove_file(&copy)?;
            }
        }
        Ok(names)
    }

    /// Points a name at a stored image, moving it from another image of its platform if necessary. Blocks.
    ///
    /// # Errors
    /// Fails if the image is not in the store.
    pub fn set_name(&self, name: &str, digest: Digest) -> Result<(), ImageError> {
        self.write_name(name, digest, false)
    }

    /// Like [`Self::set_name`], for a name that a user gives on this node, as with a build, a load or a tag.
    pub fn set_local_name(&self, name: &str, digest: Digest) -> Result<(), ImageError> {
        self.write_name(name, digest, true)
    }

    /// Returns the images of this node's platform that have a name from [`Self::set_local_name`]. Blocks.
    pub fn local_names(&self) -> Vec<(String, Arc<StoredImage>)> {
        let names = self.by_name().clone().into_iter();
        names
            .filter(|(key, _)| read_record(&self.name_path(key)).is_some_and(|it| it.local))
            .filter_map(|(key, digest)| Some((key, self.image(&digest)?)))
            .filter(|(_, image)| image.platform.is_own())
            .collect()
    }

    fn write_name(&self, name: &str, digest: Digest, local: bool) -> Result<(), ImageError> {
        let leased = self.with_lease();
        leased.add_to_lease(digest);
        let image = self.image(&digest).ok_or(ImageError::Absent(digest))?;
        let name = &key(name, &image.platform);
        let record = Record {
            version: VERSION,
            name: name.to_owned(),
            digest: digest.to_string(),
            local,
        };
        let bytes = serde_json::to_vec(&record).map_err(|error| malformed("a name", error))?;
        let _guard = self.naming();
        let path = self.name_path(name);
        // The content of a name's file is synced before it appears, so only its directory entry may not be durable.
        match fs::read(&path).is_ok_and(|stored| stored == bytes) {
            true => files::sync_directory(&self.root().join("names"))?,
            false => files::write_atomic(&self.scratch(), &path, &bytes)?,
        }
        Self::copy_name(&path, &self.copy_path(&path));
        let previous = self.by_name().insert(name.to_owned(), digest);
        if let Some(previous) = previous.filter(|previous| *previous != digest) {
            self.note_replaceable(&previous);
        }
        Ok(())
    }

    /// Resolves a name for this node's platform. The name is in familiar form and includes its tag.
    pub fn named(&self, name: &str) -> Option<Digest> {
        let digest = self.by_name().get(name).copied();
        digest.filter(|it| self.image(it).is_some())
    }

    /// Describes the damage of the image to which a user has given a name on this node, if any. A registry may have another
    /// image under that name, so a pull is no repair. Blocks.
    pub fn damage_of_local(&self, name: &str) -> Option<String> {
        let digest = self.by_name().get(name).copied()?;
        let damage = self.damage_of(&digest)?;
        read_record(&self.name_path(name))?.local.then_some(damage)
    }

    /// Returns the images of all platforms that have a name, the one of this node's first.
    pub fn all_named(&self, name: &str) -> Vec<Arc<StoredImage>> {
        let digests: Vec<Digest> = {
            let names = self.by_name();
            let from = names.range(name.to_owned()..);
            let named = from.take_while(|(key, _)| name_in(key) == name);
            named.map(|(_, digest)| *digest).collect()
        };
        digests.iter().filter_map(|it| self.image(it)).collect()
    }

    /// Resolves a name for a platform.
    pub fn named_for(&self, name: &str, platform: &ImagePlatform) -> Option<Arc<StoredImage>> {
        self.all_named(name)
            .into_iter()
            .find(|it| it.platform == *platform)
    }

    /// All names, ascending. One that several platforms have refers to the image of this node's.
    pub fn names(&self) -> BTreeMap<String, Digest> {
        let (all, mut names) = (self.by_name().clone(), BTreeMap::new());
        for (key, digest) in all.iter().filter(|it| self.image(it.1).is_some()) {
            names.entry(name_in(key).to_owned()).or_insert(*digest);
        }
        names
    }

    /// Names of an image, ascending.
    pub fn names_of(&self, digest: &Digest) -> Vec<String> {
        let mut names =
            Vec::from_iter(self.keys_of(digest).iter().map(|it| name_in(it).to_owned()));
        names.dedup();
        names
    }

    pub(super) fn keys_of(&self, digest: &Digest) -> Vec<String> {
        let names = self.by_name();
        let of = names.iter().filter(|(_, named)| *named == digest);
        of.map(|(key, _)| key.clone()).collect()
    }

    /// Removes a name from one image, whatever its platform. Blocks.
    pub fn untag(&self, name: &str, digest: &Digest) -> Result<(), ImageError> {
        let mut keys = self
            .keys_of(digest)
            .into_iter()
            .filter(|it| name_in(it) == name);
        keys.try_for_each(|key| self.forget_name(&key).map(drop))
    }

    /// Removes a name and returns whether it existed. Blocks.
    pub(crate) fn forget_name(&self, name: &str) -> Result<bool, ImageError> {
        let _guard = self.naming();
        let path = self.name_path(name);
        remove_file(&self.copy_path(&path))?;
        files::sync_directory(&self.root().join(COPIES))?;
        remove_file(&path)?;
        Ok(self.by_name().remove(name).is_some())
    }
}
