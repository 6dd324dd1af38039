//! Finds the slots of services that have their data in a volume while no task of theirs is on the node.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::wire::v2::volume_users_client::VolumeUsersClient;
use skep_proto::wire::v2::{self, CopyStatus, VolumeLoss};
use tokio::time::timeout;
use tonic::Code;

use super::{Volume, Volumes};
use crate::cluster_images::ClusterImages;

/// A list of volumes is also needed while the cluster has no quorum.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Far more than the longest list of volumes takes.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

fn is_unused(volume: &Volume) -> bool {
    volume.users.is_empty() && !volume.anonymous
}

impl Volumes {
    /// Lists as users of an unused volume the slots for which it is the current copy, so that no prune removes it. If
    /// the leader does not respond, each slot that has ever started on the volume counts.
    pub async fn add_slot_users(&self, cluster: &ClusterImages, volumes: &mut [Volume]) {
        if !volumes.iter().any(is_unused) {
            return;
        }
        let mut users = match timeout(QUERY_TIMEOUT, current_users(cluster)).await {
            Ok(Some(users)) => users,
            Ok(None) | Err(_) => {
                let unused = volumes.iter().filter(|it| is_unused(it));
                let names: Vec<String> = unused.map(|it| it.name.clone()).collect();
                let this = self.clone();
                let past = tokio::task::spawn_blocking(move || this.past_users(names));
                past.await.unwrap_or_default()
            }
        };
        for volume in volumes.iter_mut().filter(|it| is_unused(it)) {
            volume.users = users.remove(&volume.name).unwrap_or_default();
        }
    }

    fn past_users(&self, names: Vec<String>) -> BTreeMap<String, Vec<String>> {
        let users = names.into_iter().filter_map(|name| {
            let details = self.copy_details(&name).filter(|it| !it.closed)?;
            let uses = details.uses.into_iter();
            let slots = uses.map(|(it, _)| format!("{}.{}", it.service, it.slot));
            Some((name, slots.collect()))
        });
        users.collect()
    }
}

/// Returns, by volume, the slots of existing services whose current copy is on this node.
async fn current_users(cluster: &ClusterImages) -> Option<BTreeMap<String, Vec<String>>> {
    let mut client = VolumeUsersClient::new(cluster.leader_channel().await?)
        .max_decoding_message_size(MAX_RESPONSE_BYTES);
    let request = v2::ListOwnCopiesRequest::default();
    let copies = match client.list_own_copies(request).await {
        Ok(response) => response.into_inner().copies,
        // A leader of an older release has no records.
        Err(status) if status.code() == Code::Unimplemented => Vec::new(),
        Err(_) => return None,
    };
    let current = copies
        .into_iter()
        .filter(|it| it.status() == CopyStatus::Current);
    let users = current.map(|copy| {
        let users = copy.users.into_iter();
        let users = users.filter(|it| it.on_loss() != VolumeLoss::Unspecified);
        (copy.name, users.map(|it| it.name).collect())
    });
    Some(users.collect())
}
