//! Keeps a prune from removing a volume that no container uses, but that may have the only copy of a service's data.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::wire;
use skep_proto::wire::volume_users_client::VolumeUsersClient;
use tokio::time::timeout;
use tonic::transport::Channel;

use super::{Volume, Volumes};

/// A list of volumes is also needed while the cluster has no quorum.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Far more than the longest list of volumes takes.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

fn is_unused(volume: &Volume) -> bool {
    volume.users.is_empty()
        && (!volume.anonymous || volume.labels.contains_key(super::record::KEPT))
}

impl Volumes {
    /// Lists users for each unused volume that no prune may remove: the slots for which it is the current copy, or what
    /// else it may be needed for. If there is no leader to ask, each slot that has ever started on the volume counts.
    pub async fn add_slot_users(
        &self,
        leader: impl Future<Output = Option<Channel>>,
        volumes: &mut [Volume],
    ) {
        let unused = volumes.iter().filter(|volume| is_unused(volume));
        let names: Vec<String> = unused.map(|volume| volume.name.clone()).collect();
        if names.is_empty() {
            return;
        }

        let copies = timeout(QUERY_TIMEOUT, async { own_copies(leader.await?).await }).await;
        let (this, copies) = (self.clone(), copies.ok().flatten());
        let users = skep_runtime::blocking::spawn(move || {
            let users = names.into_iter().map(|name| {
                let copy = copies.as_ref().and_then(|copies| copies.get(&name));
                let users = this.users_without_container(&name, copy);
                (name, users)
            });
            users.collect::<BTreeMap<_, _>>()
        });

        let mut users = users.await.unwrap_or_default();
        for volume in volumes.iter_mut().filter(|volume| is_unused(volume)) {
            volume.users = users.remove(&volume.name).unwrap_or_default();
        }
    }

    /// `copy` is the leader's record, if it has one and has responded.
    pub(super) fn users_without_container(
        &self,
        name: &str,
        copy: Option<&wire::VolumeCopy>,
    ) -> Vec<String> {
        let dir = self.place(name);
        let uses = dir.stored_uses();
        let obstacles = uses.prune_obstacles(name, self.node(), copy, dir.is_closed());

        // A move brings the data of slots without their uses, and its source may have been pruned since.
        if obstacles.is_empty() && copy.is_none() && dir.was_moved_in() {
            return vec![format!("moved data of {name}")];
        }
        obstacles
    }
}

/// Returns the leader's records of the copies on this node, by name.
async fn own_copies(leader: Channel) -> Option<BTreeMap<String, wire::VolumeCopy>> {
    let mut client = VolumeUsersClient::new(leader).max_decoding_message_size(MAX_RESPONSE_BYTES);
    let response = client
        .list_own_copies(wire::ListOwnCopiesRequest::default())
        .await;
    let copies = response.ok()?.into_inner().copies.into_iter();
    Some(copies.map(|copy| (copy.name.clone(), copy)).collect())
}
