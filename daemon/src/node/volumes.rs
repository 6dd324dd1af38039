//! This node's volumes. They exist without a cluster; in one, they are reported to the managers.

use skep_worker::volumes::Volumes;

use super::state::Node;

impl Node {
    /// Returns this node's volumes.
    pub fn volumes(&self) -> &Volumes {
        &self.volumes
    }

    /// Reports this node's current volumes to the managers.
    pub async fn volumes_changed(&self) {
        let volumes = self.volumes.clone();
        let names = tokio::task::spawn_blocking(move || volumes.names()).await;
        let Ok(Ok(names)) = names else {
            tracing::warn!("cannot list this node's volumes");
            return;
        };
        if let Some(worker) = self.phase.lock().await.worker() {
            worker.volumes_changed(names);
        }
    }
}
