//! Disaster recovery: restarts a cluster with one manager, from a backup or from that manager's own data.
//!
//! Both create a new single-member Raft group that starts with the whole state and a higher cluster incarnation, so
//! that workers reject the old managers. Running containers are not touched.

mod backup;
mod survivor;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use skep_proto::cluster::JoinSecrets;
use skep_proto::ids::{NodeId, RaftId};
use skep_proto::time::WallTime;
use skep_proto::unlock::Autolock;

use crate::raft::{self, Consensus, OpenError, Published, Vault, VaultError};
use crate::state::{Change, Entry, State};

pub use backup::{Backup, BackupError, BackupSummary};
pub use survivor::Survivor;

/// Extension of the staging directory that is built next to the manager's directory.
const STAGING_EXTENSION: &str = "next";

/// No cluster commits entries faster. The revisions that follow from it stay exact in JSON numbers.
const ENTRIES_PER_MS: u64 = 100;

/// Why disaster recovery failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The stored data cannot be read, or the new Raft group cannot be written.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The key file cannot be read or written.
    #[error(transparent)]
    Keys(#[from] VaultError),
    /// There is no cluster in the state.
    #[error("the state contains no cluster")]
    NoCluster,
    /// The node is not in the state.
    #[error("node {0} is not known in the stored state")]
    NoNode(NodeId),
    /// The recovery changes cannot be applied to the state.
    #[error("cannot apply the recovery changes to the state: {0}")]
    Misfit(String),
    /// The directory cannot be replaced or removed.
    #[error("cannot replace {path}: {source}")]
    Place {
        /// The directory.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
}

/// Restores `backup` into the empty `directory`, with `survivor` as the only manager. Returns its keys, locked
/// according to the autolock setting in the backup.
///
/// # Errors
/// Fails if the backup contains no cluster, or on an I/O error.
pub async fn restore(
    directory: &Path,
    backup: Backup,
    survivor: Survivor,
) -> Result<Vault, RecoveryError> {
    let lock = backup.cluster().map(Autolock::from).unwrap_or_default();
    let vault = Vault::open(directory, &lock)?;
    let state = &backup.published.state;
    let changes = Vec::from_iter(state.stop_backups().into_iter().chain(state.pause_dns()));
    seed(
        directory,
        backup.published,
        vault.clone(),
        survivor,
        changes,
    )
    .await?;
    Ok(vault)
}

/// Forces a new cluster with the stopped manager of `directory` as its only manager, at `address`. The manager keeps
/// its state and keys. The old data stays in the staging directory until [`remove_staging`].
///
/// # Errors
/// Fails if the stored data cannot be read, or on an I/O error; the directory is then unchanged.
pub async fn force(
    directory: &Path,
    vault: &Vault,
    (node, address): (NodeId, SocketAddr),
) -> Result<(), RecoveryError> {
    let mut config = raft::Config::new(directory);
    config.vault = Some(vault.clone());
    let published: Published<State> = Consensus::salvage(config).await?;
    let known = published.state.node(node).cloned();
    let survivor = Survivor {
        node: known.ok_or(RecoveryError::NoNode(node))?,
        raft: RaftId(rand::random()),
        address,
        images: Vec::new(),
        removed: Vec::new(),
        asked: "swarm init --force-new-cluster",
    };
    remove_staging(directory)?;
    let next = staging_dir(directory);
    let vault = vault.beside(&next)?;
    seed(&next, published, vault, survivor, Vec::new()).await?;
    let exchanged = rustix::fs::renameat_with(
        rustix::fs::CWD,
        &next,
        rustix::fs::CWD,
        directory,
        rustix::fs::RenameFlags::EXCHANGE,
    );
    let durable = exchanged.map_err(io::Error::from).and_then(|()| {
        let parent = directory.parent().unwrap_or(Path::new("."));
        std::fs::File::open(parent)?.sync_all()
    });
    durable.map_err(|error| swap_error(directory, error))
}

/// Removes the staging directory of [`force`], whether it completed or was interrupted.
///
/// # Errors
/// Fails on an I/O error.
pub fn remove_staging(directory: &Path) -> Result<(), RecoveryError> {
    let path = staging_dir(directory);
    match std::fs::remove_dir_all(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(swap_error(&path, error)),
        _ => Ok(()),
    }
}

fn staging_dir(directory: &Path) -> PathBuf {
    directory.with_extension(STAGING_EXTENSION)
}

fn swap_error(path: &Path, source: io::Error) -> RecoveryError {
    let path = path.to_owned();
    RecoveryError::Place { path, source }
}

async fn seed(
    directory: &Path,
    published: Published<State>,
    vault: Vault,
    survivor: Survivor,
    changes: Vec<Change>,
) -> Result<(), RecoveryError> {
    let Published { mut state, applied } = published;
    let (raft, address) = (survivor.raft, survivor.address);
    let secrets = JoinSecrets {
        worker: rand::random(),
        manager: rand::random(),
    };
    let mut entry = survivor
        .entry(&state, WallTime::now(), secrets)
        .ok_or(RecoveryError::NoCluster)?;
    entry.changes.extend(changes);
    // Revisions that the cluster reached after this state are never used again, so a cursor at one is recognised.
    let unused = entry.wall.unix_millis().saturating_mul(ENTRIES_PER_MS);
    let mut applied = applied.saturating_add(1).max(unused);
    apply(&mut state, applied, &entry)?;
    if !survivor.removed.is_empty() {
        applied += 1;
        let removals = survivor.removals(&state, entry.wall);
        apply(&mut state, applied, &removals)?;
    }
    let mut config = raft::Config::new(directory);
    config.id = Some(raft.0);
    config.vault = Some(vault);
    let published = Published { state, applied };
    Ok(Consensus::seed(config, &address.to_string(), published).await?)
}

fn apply(state: &mut State, index: u64, entry: &Entry) -> Result<(), RecoveryError> {
    match state.apply(index, entry).dropped.first() {
        Some(dropped) => Err(RecoveryError::Misfit(dropped.reason.to_string())),
        None => Ok(()),
    }
}
