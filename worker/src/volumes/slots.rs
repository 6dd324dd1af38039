//! Finds the slots of services that have their data in a volume while no task of theirs is on the node.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::wire::v2::volume_users_client::VolumeUsersClient;
use skep_proto::wire::v2::{self, CopyStatus, VolumeLoss};
use tokio::time::timeout;
use tonic::Code;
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
fn original_name(name: &str) -> Option<&str> {
    let (original, number) = name.rsplit_once(".outdated-")?;
    number.parse::<u64>().is_ok().then_some(original)
}

impl Volumes {
    /// Lists as users of an unused volume the slots for which it is the current copy, so that no prune removes it. If
    /// the leader does not respond, each slot that has ever started on the volume counts.
    pub async fn add_slot_users(
        &self,
        leader: impl Future<Output = Option<Channel>>,
        volumes: &mut [Volume],
    ) {
        if !volumes.iter().any(is_unused) {
            return;
        }
        let mut users =
            match timeout(QUERY_TIMEOUT, async { current_users(leader.await?).await }).await {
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
            volume
                .users
                .extend(original_name(&volume.name).map(|it| format!("earlier data of {it}")));
        }
    }

    fn past_users(&self, names: Vec<String>) -> BTreeMap<String, Vec<String>> {
        let users = names.into_iter().filter_map(|name| {
            self.copy_details(&name).filter(|it| !it.closed)?;
            let slots = self.place(&name).past_slots();
            Some((name, slots))
        });
        users.collect()
    }
}

/// Returns, by volume, the slots of existing services whose current copy is on this node.
async fn current_users(leader: Channel) -> Option<BTreeMap<String, Vec<String>>> {
    let mut client = VolumeUsersClient::new(leader).max_decoding_message_size(MAX_RESPONSE_BYTES);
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
