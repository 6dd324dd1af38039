//! Keeps a prune from removing a volume that no container uses, but that may have the only copy of a service's data.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::wire::v2::volume_users_client::VolumeUsersClient;
use skep_proto::wire::v2::{self, CopyStatus, VolumeLoss};
use tokio::time::timeout;
use tonic::transport::Channel;

use super::{Volume, Volumes};

/// A list of volumes is also needed while the cluster has no quorum.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Far more than the longest list of volumes takes.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

fn is_unused(volume: &Volume) -> bool {
    volume.users.is_empty() && !volume.anonymous
}

/// Returns the name that a volume had before it was set aside. Only a user removes such a copy, and no prune.
pub(super) fn original_name(name: &str) -> Option<&str> {
    let (original, number) = name.rsplit_once(".outdated-")?;
    number.parse::<u64>().is_ok().then_some(original)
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
        let users = tokio::task::spawn_blocking(move || {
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
        copy: Option<&v2::VolumeCopy>,
    ) -> Vec<String> {
        if let Some(original) = original_name(name) {
            return vec![format!("earlier data of {original}")];
        }
        let dir = self.place(name);
        // A move has verified that its target has all that this copy has.
        let was_moved = || {
            self.copy_details(name)
                .is_some_and(|details| details.closed)
        };
        let earlier_data = || vec![format!("earlier data of {name}")];

        let Some(copy) = copy else {
            return match dir.past_slots() {
                _ if was_moved() => Vec::new(),
                slots if slots.is_empty() && dir.is_outdated() => earlier_data(),
                slots => slots,
            };
        };

        let users = copy
            .users
            .iter()
            .filter(|user| user.on_loss() != VolumeLoss::Unspecified);
        let users: Vec<String> = users.map(|user| user.name.clone()).collect();
        match copy.status() {
            CopyStatus::Shared => Vec::new(),
            CopyStatus::Current if !users.is_empty() => users,
            _ if copy.fallback => earlier_data(),
            CopyStatus::Outdated if !was_moved() => earlier_data(),
            // The managers may not have asked about it yet, or be those of another cluster.
            CopyStatus::Unused if dir.is_from_former_node(self.node()) => earlier_data(),
            _ => Vec::new(),
        }
    }
}

/// Returns the leader's records of the copies on this node, by name.
async fn own_copies(leader: Channel) -> Option<BTreeMap<String, v2::VolumeCopy>> {
    let mut client = VolumeUsersClient::new(leader).max_decoding_message_size(MAX_RESPONSE_BYTES);
    let response = client
        .list_own_copies(v2::ListOwnCopiesRequest::default())
        .await;
    let copies = response.ok()?.into_inner().copies.into_iter();
    Some(copies.map(|copy| (copy.name.clone(), copy)).collect())
}
