//! Remembers where images were pulled from and when they were last used, so that they can be removed when the disk fills.
//!
//! `pulled/HEX` holds the image's repository, and its modification time is the last use. An image without that file, such
//! as a loaded one, is never a candidate. Credentials stay in memory.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use parking_lot::MutexGuard;
use skep_proto::image::{Digest, RegistryAuth};

use super::registry::Reference;
use super::store::Store;
use crate::store::Pulls;

/// A collection ends this many percent below the threshold, so that not every pull starts one.
const MARGIN: u8 = 5;
const USE_AWAITED: Duration = Duration::from_secs(10 * 60);

/// An image that no container uses and that came from a registry.
#[derive(Clone, Debug)]
pub struct PulledImage {
    /// Its digest.
    pub digest: Digest,
    /// Its names on this node.
    pub names: Vec<String>,
    /// Where to pull it again.
    pub reference: Reference,
    /// The credentials that were last used for its repository.
    pub auth: Option<RegistryAuth>,
}

impl Store {
    fn pulls(&self) -> MutexGuard<'_, Pulls> {
        self.inner.pulls.lock()
    }

    pub(super) fn pull_path(&self, digest: &Digest) -> PathBuf {
        self.root().join("pulled").join(digest.hex())
    }

    /// Sets the disk use, in percent, above which images are to be removed. 100 or more turns that off.
    pub fn set_threshold(&self, percent: u8) {
        self.pulls().threshold = Some(percent).filter(|it| *it < 100);
    }

    /// Notes that an image was fetched under the name `image`. Blocks.
    pub fn note_pull(&self, digest: &Digest, image: &Reference, auth: Option<&RegistryAuth>) {
        if let Some(auth) = auth {
            self.pulls().logins.insert(
                (image.registry.clone(), image.repository.clone()),
                auth.clone(),
            );
        }
        // If this is lost, the image is only kept.
        if let Err(error) = fs::write(
            self.pull_path(digest),
            format!("{}/{}", image.registry, image.repository),
        ) {
            tracing::warn!(image.digest = %digest, %error, "cannot record where an image was pulled from");
        }
    }

    /// Returns whether an image was fetched under a registry's name. Blocks.
    pub fn was_pulled(&self, digest: &Digest) -> bool {
        self.pull_path(digest).exists()
    }

    /// Keeps an image that a user has pulled for some minutes, or until a container has used it. Blocks.
    pub fn await_use(&self, digest: &Digest) {
        self.set_used(digest, SystemTime::now() + USE_AWAITED);
    }

    pub(super) fn note_use(&self, digest: &Digest) {
        self.set_used(digest, SystemTime::now());
    }

    fn set_used(&self, digest: &Digest, at: SystemTime) {
        // A loaded image has no such file.
        let _ = fs::File::open(self.pull_path(digest)).and_then(|it| it.set_modified(at));
    }

    /// Returns the pulled images that no container uses, the least recently used first. Blocks.
    pub fn unused_pulls(&self) -> Vec<PulledImage> {
        let describe = |digest: Digest| {
            let path = self.pull_path(&digest);
            let reference = Reference::parse(&fs::read_to_string(&path).ok()?)
                .ok()?
                .at(digest);
            let auth = self
                .pulls()
                .logins
                .get(&(reference.registry.clone(), reference.repository.clone()))
                .cloned();
            let image = PulledImage {
                digest,
                names: self.names_of(&digest),
                reference,
                auth,
            };
            Some((fs::metadata(&path).ok()?.modified().ok()?, image))
        };
        let unused = self
            .images()
            .into_iter()
            .filter(|it| !self.in_use(&it.digest));
        let mut found: Vec<_> = unused.filter_map(|it| describe(it.digest)).collect();
        found.retain(|(used, _)| *used <= SystemTime::now());
        found.sort_by_key(|(used, _)| *used);
        found.into_iter().map(|(_, image)| image).collect()
    }

    /// Whether the file system's space or inodes are used beyond the threshold. Blocks.
    pub fn is_above_threshold(&self) -> bool {
        self.is_above(0)
    }

    /// Whether the disk is above the threshold, or an image did not fit since the last call. Blocks.
    pub fn needs_collection(&self) -> bool {
        let was_full = std::mem::take(&mut self.pulls().was_full);
        let is_enabled = self.pulls().threshold.is_some();
        was_full && is_enabled || self.is_above_threshold()
    }

    pub(super) fn note_full(&self) {
        self.pulls().was_full = true;
    }

    /// Whether a collection has freed enough. Blocks.
    pub fn is_well_below_threshold(&self) -> bool {
        !self.is_above(MARGIN)
    }

    fn is_above(&self, margin: u8) -> bool {
        let threshold = self.pulls().threshold;
        let Some((threshold, disk)) = threshold.zip(rustix::fs::statvfs(self.root()).ok()) else {
            return false;
        };
        // As df(1) counts it: the blocks that are reserved for root are left out.
        let above = |used: u64, free: u64| {
            let (used, free) = (u128::from(used), u128::from(free));
            used * 100 > (used + free) * u128::from(threshold.saturating_sub(margin))
        };
        above(disk.f_blocks.saturating_sub(disk.f_bfree), disk.f_bavail)
            || above(disk.f_files.saturating_sub(disk.f_ffree), disk.f_ffree)
    }
}
