//! The request for a second copy of an image that only the cluster has.

use std::time::{Duration, Instant};

use skep_proto::image::Digest;
use skep_proto::wire;
use tonic::Status;

use super::Control;
use crate::access::Access;
use crate::images::placement::{Attempt, COPIES, Placement};

/// A user's call gives up after this many nodes have failed.
const MAX_FAILURES: usize = 3;
/// How long a user's call waits for a copy.
const CALL_WAIT: Duration = Duration::from_secs(3);

impl Control {
    /// Has an image copied that no service needs to use yet, and waits a little for that.
    pub(super) async fn replicate(
        &self,
        image: Digest,
    ) -> Result<wire::ReplicateImageAnswer, Status> {
        Access::current(&self.read().await?)?.check_digest(image)?;
        let copies = self.live.image_copies();
        if !copies
            .recent(self.store.now())
            .requests
            .contains_key(&image)
        {
            // The user may have removed the cause of earlier failures.
            copies.forget_failures(image);
        }

        let deadline = tokio::time::Instant::now() + CALL_WAIT;
        let (mut changes, mut is_requested) = (self.live.watch(), false);
        loop {
            let mut answer = self.copies_of(image);
            if !is_requested && answer.pending {
                copies.request(image, self.store.now());
                is_requested = true;
            }

            // A new image is reported a moment after it was built.
            let is_awaited = answer.pending || answer.nodes.is_empty();
            if !is_awaited || tokio::time::Instant::now() >= deadline {
                if answer.pending || answer.nodes.len() >= COPIES {
                    answer.reason.clear();
                }
                return Ok(answer);
            }
            let _ = tokio::time::timeout_at(deadline, changes.changed()).await;
        }
    }

    fn copies_of(&self, image: Digest) -> wire::ReplicateImageAnswer {
        let placement = Placement {
            state: &self.store.stale(),
            seen: &self.live.seen(Instant::now(), 0),
            image,
            services: &[],
        };
        let recent = self.live.image_copies().recent(self.store.now());
        let failed = |node| recent.failures.get(&(image, node)).map(|_| Attempt::Failed);
        let failures = recent.failures.iter().filter(|(copy, _)| copy.0 == image);
        let failures = Vec::from_iter(
            failures
                .map(|(_, failure)| failure.error.as_str())
                .take(MAX_FAILURES),
        );
        let keepers = placement.keepers().into_iter();
        let nodes = Vec::from_iter(keepers.map(|node| node.description.hostname.clone()));
        let reason = match placement.state.nodes().count() {
            _ if nodes.is_empty() => "no node that is up has reported it".to_owned(),
            _ if !failures.is_empty() => failures.join("; "),
            1 => "the cluster has no other node".to_owned(),
            _ => "the other nodes are down".to_owned(),
        };
        wire::ReplicateImageAnswer {
            pending: failures.len() < MAX_FAILURES && !placement.targets(&failed).is_empty(),
            nodes,
            reason,
        }
    }
}
