//! Protects images from pruning between their creation and their naming.
//!
//! Such an image has no name and no container, like one that nobody wants. So an operation works through a handle with a
//! lease, and pruning skips the images of that handle until its last clone is dropped. Leases are in memory only: after a
//! crash no operation is left to name the image.

use std::sync::Arc;

use skep_proto::image::Digest;

use super::error::ImageError;
use super::gc::Collected;
use super::store::Store;

impl Store {
    /// Returns a handle with a new lease. The images that it creates, loads or imports are not pruned while it or a clone
    /// exists.
    #[must_use]
    pub fn with_lease(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            image_lease: Some(Arc::default()),
        }
    }

    /// Adds an image, which need not be stored yet, to the lease of this handle, if it has one. Blocks.
    pub fn add_to_lease(&self, digest: Digest) {
        if let Some(lease) = &self.image_lease {
            let leases = &mut self.keep().image_leases.0;
            leases.retain(|(_, holder)| holder.strong_count() > 0);
            leases.push((digest, Arc::downgrade(lease)));
        }
    }

    /// Removes an image unless it is gone, built in, used or leased, or may have a name and `named_too` is false. Returns its
    /// names and what was freed. Blocks.
    ///
    /// # Errors
    /// Fails if its files cannot be removed.
    pub fn prune_image(
        &self,
        digest: &Digest,
        named_too: bool,
    ) -> Result<Option<(Vec<String>, Collected)>, ImageError> {
        let names = self.prune_record(digest, named_too)?;
        names.map(|names| Ok((names, self.collect()?))).transpose()
    }

    /// Like [`Self::prune_image`], but leaves the parts to one collection after many images: each reads the whole store.
    ///
    /// # Errors
    /// Fails if its record cannot be removed.
    pub fn prune_record(
        &self,
        digest: &Digest,
        named_too: bool,
    ) -> Result<Option<Vec<String>>, ImageError> {
        // Leases are taken under this lock, and a name is written under a lease.
        let mut keep = self.keep();
        if keep.image_leases.contains(digest) {
            return Ok(None);
        }
        let names = self.names_of(digest);
        if !(named_too || names.is_empty() && keep.unreadable_names().is_empty()) {
            return Ok(None);
        }
        match self.remove_locked(&mut keep, digest) {
            Err(ImageError::Absent(_) | ImageError::BuiltIn(_) | ImageError::Used { .. }) => {
                return Ok(None);
            }
            removed => removed?,
        }
        Ok(Some(names))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::samples::{Sample, Tar};

    /// Counts the allocations of a prune of `count` images beside as many that stay.
    fn work_of_a_prune(count: usize) -> u64 {
        let fixture = crate::tests::samples::TestStore::new();
        let store = &fixture.store;
        for number in 0..2 * count {
            let layer = Tar::new().file(&number.to_string(), b"text").done();
            let sample = Sample::compressed(std::slice::from_ref(&layer), <[u8]>::to_vec);
            let archive = sample.oci_archive(|blob| Some(blob.to_vec()));
            store.load(&mut archive.as_slice()).unwrap();
        }
        let counted = allocation_counter::measure(|| {
            for image in store.images().iter().take(count) {
                store.prune_record(&image.digest, true).unwrap();
            }
            assert_eq!(store.collect().unwrap().layers, count);
        });
        counted.count_total
    }

    #[test]
    fn a_prune_grows_no_faster_than_the_store() {
        let few = work_of_a_prune(3);
        let many = work_of_a_prune(30);
        assert!(many <= 12 * few, "{many} allocations against {few}");
    }

    #[test]
    fn a_new_image_is_not_pruned_before_its_lease_ends() {
        let layer = Tar::new().file("file", b"text").done();
        let sample = Sample::compressed(std::slice::from_ref(&layer), <[u8]>::to_vec);
        let archive = sample.oci_archive(|blob| Some(blob.to_vec()));
        let creations: [&dyn Fn(&Store) -> Digest; 3] = [
            &|store| store.create_image(Default::default(), &[]).unwrap().digest,
            &|store| store.load(&mut archive.as_slice()).unwrap()[0].digest,
            &|store| {
                let imported = store.import(&mut layer.as_slice(), &Default::default());
                imported.unwrap().digest
            },
        ];
        let root = tempfile::tempdir().unwrap();
        let store = Store::open(root.path()).unwrap();
        for create in creations {
            // The second time, the image is there already.
            for _ in 0..2 {
                let leased = store.with_lease();
                let digest = create(&leased);
                assert_eq!(store.prune_image(&digest, true).unwrap(), None);
            }
            let digest = create(&store);
            store.set_name("app:1", digest).unwrap();
            assert_eq!(store.prune_image(&digest, false).unwrap(), None);
            let (names, _) = store.prune_image(&digest, true).unwrap().unwrap();
            assert_eq!((names, store.image(&digest)), (vec!["app:1".into()], None));
        }
    }
}
