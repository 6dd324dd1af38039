//! This node's volumes. They exist without a cluster; in one, they are reported to the managers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use skep_worker::volumes::{Volume, Volumes};
use tokio::sync::oneshot;

use super::state::Node;

/// The least time between two reports of removed volumes.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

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

    /// Reports once for all the removals of a prune that follow each other quickly. Each report is a change of the cluster.
    pub(crate) async fn volume_removed(self: &Arc<Self>) {
        if self.unreported_removals.fetch_add(1, Ordering::SeqCst) > 0 {
            return;
        }

        let node = Arc::clone(self);
        let (reported, first_report) = oneshot::channel();
        tokio::spawn(async move {
            let mut reported = Some(reported);
            loop {
                let covered = node.unreported_removals.load(Ordering::SeqCst);
                node.report_volumes(None).await;
                reported.take().map(|sender| sender.send(()));

                tokio::time::sleep(REPORT_INTERVAL).await;
                if node
                    .unreported_removals
                    .fetch_sub(covered, Ordering::SeqCst)
                    == covered
                {
                    break;
                }
            }
        });
        // It fails only if the daemon is shutting down.
        first_report.await.ok();
    }

    /// Reports this node's current volumes to the managers. If only one was `added`, the others are not read.
    pub async fn report_volumes(&self, added: Option<String>) {
        let volumes = self.volumes.clone();
        let list = move || added.map_or_else(|| volumes.names(), |name| volumes.names_after(&name));
        let names = skep_runtime::blocking::spawn(list).await;
        let Ok(Ok(names)) = names else {
            tracing::warn!("cannot list this node's volumes");
            return;
        };
        if let Some(worker) = self.phase.lock().await.worker() {
            worker.volumes_changed(names);
        }
    }
}
