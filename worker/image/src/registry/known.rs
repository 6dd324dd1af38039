//! Remembers the manifests that were resolved. Docker Hub counts each GET of one against a quota, but no HEAD.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::image::Digest;
use tokio::sync::OwnedMutexGuard;

use super::resolve::Resolved;
use crate::reference::Reference;

/// With [`MAX_DOCUMENT_BYTES`], this bounds the memory at 16 MiB. A usual document has 1 to 10 KiB.
const MAX_DOCUMENTS: usize = 256;
const MAX_DOCUMENT_BYTES: usize = 64 << 10;
/// How long a request waits for another one for the same image, so that a slow registry is not waited for many times.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);

/// Verified documents, each with its repository: one is never used for another repository, which may need another login.
#[derive(Default)]
pub(super) struct KnownManifests {
    /// The least recently used comes first.
    documents: Mutex<VecDeque<(String, Resolved)>>,
    turns: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

fn repository(image: &Reference) -> String {
    format!("{}/{}", image.registry, image.repository)
}

impl KnownManifests {
    fn documents(&self) -> MutexGuard<'_, VecDeque<(String, Resolved)>> {
        self.documents.lock()
    }

    /// Whether any document of the image's repository is known.
    pub(super) fn has_repository(&self, image: &Reference) -> bool {
        let wanted = repository(image);
        self.documents().iter().any(|(name, _)| *name == wanted)
    }

    pub(super) fn get(&self, image: &Reference, digest: Digest) -> Option<Resolved> {
        let (wanted, mut documents) = (repository(image), self.documents());
        let index = documents
            .iter()
            .position(|(name, known)| *name == wanted && known.digest == digest)?;
        let entry = documents.remove(index)?;
        documents.push_back(entry.clone());
        Some(entry.1)
    }

    pub(super) fn put(&self, image: &Reference, resolved: &Resolved) {
        let is_known = self.get(image, resolved.digest).is_some();
        if is_known || resolved.document.len() > MAX_DOCUMENT_BYTES {
            return;
        }

        let mut documents = self.documents();
        if documents.len() >= MAX_DOCUMENTS {
            documents.pop_front();
        }
        documents.push_back((repository(image), resolved.clone()));
    }

    /// Waits briefly for the requests for the same image, as a stack deploy makes them, so that only one fetches it.
    pub(super) async fn turn(&self, image: &Reference) -> Option<OwnedMutexGuard<()>> {
        let key = format!("{}/{}", repository(image), image.wanted());
        let turn = {
            let mut turns = self.turns.lock();
            turns.retain(|_, turn| turn.strong_count() > 0);
            let turn = turns.get(&key).and_then(Weak::upgrade).unwrap_or_default();
            turns.insert(key, Arc::downgrade(&turn));
            turn
        };
        let taken = tokio::time::timeout(TURN_TIMEOUT, turn.lock_owned());
        taken.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::join_all;

    use super::super::fake::{Fake, FakeResponse};
    use super::super::tests::{honest, image, pull, registries, sample};
    use super::*;
    use crate::tests::samples::{Sample, Tar, TestStore};

    #[tokio::test]
    async fn a_manifest_is_fetched_once_and_the_tag_is_always_checked() {
        let samples = [
            sample(),
            Sample::new(&[Tar::new().file("new", b"2").done()]),
        ];
        let versions = samples.each_ref().map(|one| (one.digest(), honest(one)));
        let version = Arc::new(AtomicUsize::new(0));
        let current = version.clone();
        let fake = Fake::start(move |request| {
            let Some((digest, respond)) = versions.get(current.load(Ordering::SeqCst)) else {
                return FakeResponse::new(403, "");
            };
            respond(request).header("docker-content-digest", &digest.to_string())
        })
        .await;
        let (registries, image) = (registries(), image(&fake));
        let gets = || {
            fake.lines()
                .join("\n")
                .matches("GET /v2/app/manifests")
                .count()
        };

        for (index, sample) in samples.iter().enumerate() {
            version.store(index, Ordering::SeqCst);
            for found in join_all((0..10).map(|_| registries.resolve(&image, None))).await {
                assert_eq!(found.unwrap().digest, sample.digest());
            }
            let pulled = pull(&registries, &image, &TestStore::new()).await;
            assert_eq!(pulled, Ok(sample.digest()));
            assert_eq!(gets(), index + 1, "{:?}", fake.lines());
        }

        version.store(samples.len(), Ordering::SeqCst);
        let refused = registries.resolve(&image, None).await.unwrap_err();
        assert!(refused.wants_login(), "{refused}");
    }
}
