//! Chooses the password that a node gets. The user's also opens the cluster's state, so it stays on the managers.

use skep_proto::ids::NodeId;
use skep_proto::level::Feature;
use skep_proto::wire;
use tokio::sync::Mutex;
use tonic::Status;

use super::{BackupCalls, repository};
use crate::state::State;
use crate::state::backups::Settings;

/// The password for workers, with the repository that was last seen to have its key. The lock keeps two backups from adding
/// that key twice.
pub(super) type WorkerKey = Mutex<Option<(wire::BackupRepository, String)>>;

impl BackupCalls {
    /// Returns what `node` needs to use the repository.
    pub(super) async fn repository_for(
        &self,
        state: &State,
        settings: &Settings,
        node: NodeId,
    ) -> Result<wire::BackupRepository, Status> {
        let own = repository(state, settings)?;
        let is_manager = state.managers().any(|manager| manager.id == node);
        if is_manager || !state.has(Feature::StateKey) {
            return Ok(own);
        }

        let mut known = self.worker_key.lock().await;
        if let Some((_, password)) = known.as_ref().filter(|(of, _)| *of == own) {
            let password = password.clone();
            return Ok(wire::BackupRepository { password, ..own });
        }

        let manager = self
            .manager_with_restic(state, &settings.repository)
            .await?;
        let request = wire::AddWorkerKeyRequest {
            repository: Some(own.clone()),
            for_restore: state
                .restores()
                .values()
                .any(|restore| restore.node == node),
        };
        let response = self.client(manager).await?.add_worker_key(request).await?;
        let password = response.into_inner().password;
        if password.is_empty() {
            return Ok(own);
        }
        *known = Some((own.clone(), password.clone()));
        Ok(wire::BackupRepository { password, ..own })
    }

    /// Has the next call look for the key again. A node may have been refused because a user has removed it.
    pub(super) fn doubt_worker_key(&self) {
        // Whoever holds the lock is looking already.
        if let Ok(mut known) = self.worker_key.try_lock() {
            *known = None;
        }
    }
}
