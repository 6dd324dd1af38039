//! This node's volumes. They exist without a cluster; in one, they are reported to the managers.

use skep_worker::volumes::{Volume, Volumes};

use super::state::Node;

impl Node {
    /// Returns this node's volumes.
    pub fn volumes(&self) -> &Volumes {
        &self.volumes
    }

    /// Adds the users that only the managers know: slots that have no task on this node at present.
    pub(crate) async fn add_slot_users(&self, volumes: &mut [Volume]) {
        if let Some(cluster) = self.cluster_images().await {
            self.volumes
                .add_slot_users(cluster.leader_channel(), volumes)
                .await;
        } else {
            // It is locked, has lost its membership file, or may be about to join again.
            self.volumes.add_slot_users(async { None }, volumes).await;
        }
    }

    /// Reports this node's volumes to the managers, after the one with this name was created or removed.
    pub async fn volume_changed(&self, name: String) {
        let volumes = self.volumes.clone();
        let names = tokio::task::spawn_blocking(move || volumes.names_after(&name)).await;
        let Ok(Ok(names)) = names else {
            tracing::warn!("cannot list this node's volumes");
            return;
        };
        if let Some(worker) = self.phase.lock().await.worker() {
            worker.volumes_changed(names);
        }
    }
}
