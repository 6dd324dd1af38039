//! Asks nodes what they are doing, for a user who waits.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use skep_proto::ids::NodeId;
use skep_proto::wire;

use super::{BackupCalls, MAX_NAMED};
use crate::backups::unavailable;
use crate::state::State;

/// The user's command asks again soon.
const TIMEOUT: Duration = Duration::from_secs(3);

impl BackupCalls {
    /// Returns `None` if the node does not respond.
    pub(super) async fn activity(&self, node: NodeId, service: Option<&str>) -> Option<String> {
        let request = wire::GetBackupProgressRequest {
            service: service.map(str::to_owned),
        };
        let call = async { self.client(node).await?.get_backup_progress(request).await };
        let response = tokio::time::timeout(TIMEOUT, call).await.ok()?.ok()?;
        Some(response.into_inner().progress)
    }

    /// Describes the active run of a service, or else the check of the repository.
    pub(crate) async fn progress(&self, state: &State, service: Option<&str>) -> Vec<String> {
        let run = service.and_then(|name| state.backup_records().get(name)?.active.as_ref());
        let pending = run
            .iter()
            .flat_map(|run| &run.parts)
            .filter(|part| part.result.is_none());
        let mut nodes = BTreeSet::from_iter(pending.filter_map(|part| part.node).take(MAX_NAMED));
        if nodes.is_empty() {
            nodes.extend(
                state
                    .managers()
                    .map(|node| node.id)
                    .filter(|node| !state.is_down(*node)),
            );
        }

        let lines = join_all(nodes.into_iter().map(|node| async move {
            if let Some(reason) = unavailable(state, node) {
                return Some(format!("waiting, because {reason}"));
            }
            let host = state.host(node);
            match self.activity(node, service).await {
                Some(text) => (!text.is_empty()).then(|| format!("{host}: {text}")),
                None => Some(format!("node {host} does not respond")),
            }
        }));
        let mut lines = Vec::from_iter(lines.await.into_iter().flatten());
        lines.extend(
            run.map(|run| run.obstacle.clone())
                .filter(|text| !text.is_empty()),
        );
        if lines.is_empty() {
            lines.push("waiting for its turn, after other backups, a restore or the removal of old backups".to_owned());
        }
        lines
    }
}
