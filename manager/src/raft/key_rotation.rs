//! Key rotation for the log and snapshots: data encrypted with the old keys is rewritten or deleted, and then the keys
//! are removed from the key file. Until then the file holds all keys, so a crash is safe at any point.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::Raft;
use openraft::async_runtime::WatchReceiver;
use skep_proto::backoff::Backoff;

use super::log::LogStore;
use super::machine::{Machine, Replicated, blocking};
use super::sending::SnapshotTransfers;
use super::snapshot::SnapshotStore;
use super::types::Types;
use super::vault::Vault;

/// The delays between steps: a step may have to wait for disk space.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(60));

/// What is still encrypted with an old key.
pub(super) enum OldKeyUse {
    Snapshot,
    Log,
    Nothing,
}

/// Runs a rotation whenever the vault has more than one key, until Raft stops.
pub(crate) async fn renew<S: Replicated>(
    raft: Raft<Types, Machine<S>>,
    stores: (LogStore, Arc<SnapshotStore>),
    vault: Vault,
    sending: SnapshotTransfers,
) {
    let mut keys = vault.log_keys();
    loop {
        let several = keys.wait_for(|keys| keys.len() > 1).await;
        let Ok(former) = several.map(|keys| keys.len() - 1) else {
            return;
        };
        stores.0.renew();
        let mut backoff = BACKOFF;
        // Starts over if another key is added, and ends when only one is left.
        while tokio::time::timeout(backoff.next_delay(), keys.changed())
            .await
            .is_err()
        {
            if raft.metrics().borrow_watched().running_state.is_err() {
                return;
            }
            // A follower that is receiving a snapshot next needs the entries that a step would purge.
            if !sending.any()
                && let Err(error) = step(&raft, &stores, &vault, former).await
            {
                tracing::warn!(%error, "cannot remove the old encryption keys yet");
            }
        }
    }
}

/// Takes one step towards making the `former` oldest keys unused.
async fn step<S: Replicated>(
    raft: &Raft<Types, Machine<S>>,
    (log, snapshots): &(LogStore, Arc<SnapshotStore>),
    vault: &Vault,
    former: usize,
) -> io::Result<()> {
    let (segments, store, vault) = (log.clone(), snapshots.clone(), vault.clone());
    let left = blocking(move || drop_old_keys(&segments, &store, &vault, former)).await?;
    let (applied, covered, purged) = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.last_applied, metrics.snapshot, metrics.purged)
    };
    let asked = match (left, covered) {
        (OldKeyUse::Nothing, _) => return Ok(()),
        (OldKeyUse::Log, Some(upto)) if purged < covered => {
            raft.trigger().purge_log(upto.index()).await
        }
        (OldKeyUse::Log, _) if applied <= covered => {
            // The writer switches segments only when it writes.
            log.touch();
            Ok(())
        }
        _ => raft.trigger().snapshot().await,
    };
    asked.map_err(io::Error::other)
}

/// Removes the `former` oldest keys if no data is encrypted with them any more.
pub(super) fn drop_old_keys(
    log: &LogStore,
    snapshots: &Arc<SnapshotStore>,
    vault: &Vault,
    former: usize,
) -> io::Result<OldKeyUse> {
    if !snapshots.is_renewed()? {
        return Ok(OldKeyUse::Snapshot);
    }
    if !log.is_renewed()? {
        return Ok(OldKeyUse::Log);
    }
    vault.forget(former)?;
    tracing::info!("removed the old encryption keys and all data encrypted with them");
    Ok(OldKeyUse::Nothing)
}
