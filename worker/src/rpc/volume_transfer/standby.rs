//! Both sides of the refresh of a standby copy. It is the transfer of a move, from a capture instead of a sealed volume.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::wire;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use super::{Grant, TransferServer, blocking, blocking_or_full};
use crate::volumes::moving::MovePeer;
use crate::volumes::standby::StandbyCopy;
use crate::volumes::transfer::read::{Pass, Tree};

/// Tells the leader to look for another node.
pub(super) const FULL: Code = Code::ResourceExhausted;
/// Neither the sync of a large copy nor its digest on the standby node shows any progress.
const MAX_STALL: Duration = Duration::from_mins(30);

async fn stalls(pass: &Pass) {
    let progress = || [&pass.done, &pass.sent].map(|count| count.load(Ordering::Relaxed));
    loop {
        let before = progress();
        tokio::time::sleep(MAX_STALL).await;
        if progress() == before {
            return;
        }
    }
}

impl TransferServer {
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.0.volumes.node()
    }

    /// Ends the transfers into a standby copy, which hold its lock.
    fn revoke(&self, copy: &StandbyCopy) {
        let mut grants = self.0.grants.lock();
        for (_, grant) in grants.extract_if(.., |_, grant| grant.standby.as_ref() == Some(copy)) {
            grant.revoked.cancel();
        }
    }

    pub(crate) async fn begin_refresh(&self, copy: StandbyCopy, id: u64) -> Result<(), Status> {
        let revoked = CancellationToken::new();
        let grant = Grant {
            party: MovePeer {
                id,
                peer: copy.source.to_string(),
            },
            source: copy.source,
            standby: Some(copy.clone()),
            revoked: revoked.clone(),
        };
        for name in &copy.volumes {
            if let Some(earlier) = self.0.grants.lock().insert(name.clone(), grant.clone()) {
                earlier.revoked.cancel();
            }
        }

        let volumes = self.0.volumes.clone();
        blocking_or_full(FULL, move || volumes.begin_refresh(&copy, id, &revoked)).await
    }

    /// Sends the trees of a capture, by volume, until the standby node has verified each.
    pub(crate) async fn send_capture(
        &self,
        copy: &StandbyCopy,
        id: u64,
        trees: &BTreeMap<String, Tree>,
        target: SocketAddr,
    ) -> Result<(), Status> {
        let pass = Arc::new(Pass::default());
        let _ends_the_reader = pass.cancelled.clone().drop_guard();
        for (name, tree) in trees {
            let request = wire::SendVolumeRequest {
                id,
                name: name.clone(),
                target: None,
                verify: true,
            };
            let key = (copy.id, name.clone());
            let known = self.0.refreshed.lock().remove(&key);
            let sent = tokio::select! {
                sent = self.send_changes(&request, Some(tree), target, known, &pass) => sent?,
                () = stalls(&pass) => return Err(Status::deadline_exceeded("the transfer makes no progress")),
            };
            self.0.refreshed.lock().insert(key, sent);
        }
        Ok(())
    }

    pub(crate) async fn commit_refresh(&self, copy: StandbyCopy, id: u64) -> Result<(), Status> {
        let volumes = self.0.volumes.clone();
        blocking_or_full(FULL, move || volumes.commit_refresh(&copy, id)).await
    }

    pub(crate) async fn install_standby(
        &self,
        copy: StandbyCopy,
        installed: Vec<wire::InstalledVolume>,
    ) -> Result<(), Status> {
        self.revoke(&copy);
        // The source of a move to this node may have died in the middle of a transfer.
        for volume in &installed {
            if let Some(grant) = self.0.grants.lock().remove(&volume.new_name) {
                grant.revoked.cancel();
            }
        }
        self.change(move |volumes| volumes.install_standby(&copy, &installed))
            .await
    }

    pub(crate) async fn remove_standby(&self, copy: StandbyCopy) -> Result<(), Status> {
        self.revoke(&copy);
        let volumes = self.0.volumes.clone();
        blocking(move || volumes.remove_standby(&copy)).await
    }

    /// Forgets what was sent to a standby copy. Returns the origin of its volumes, if this node still has their data.
    pub(crate) async fn end_captures(&self, copy: StandbyCopy) -> Result<Option<u64>, Status> {
        self.0.refreshed.lock().retain(|(id, _), _| *id != copy.id);
        let volumes = self.0.volumes.clone();
        blocking(move || Ok(volumes.origin(&copy.volumes).ok())).await
    }
}
