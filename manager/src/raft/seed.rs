//! Extracts the state from a Raft directory, and creates a directory from a state: disaster recovery after the loss of
//! the quorum or the disks. There is no vote; the caller decides for the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use openraft::storage::RaftLogStorage;
use openraft::{EntryPayload, RaftLogReader};

use super::disk::{Disk, RealDisk};
use super::id_file::{create_id, read_id};
use super::log::LogStore;
use super::machine::{Published, Replicated, blocking};
use super::open::open_stores;
use super::seal::Keys;
use super::snapshot::SnapshotStore;
use super::types::{LogId, Membership, Peer, SnapshotMeta, StoredMembership};
use super::{Config, Consensus, OpenError, log};

/// A term in which no leader is ever elected, so that the first leader's term is higher.
const NO_TERM: u64 = 0;

impl<S: Replicated> Consensus<S> {
    /// Returns the state in `config.dir` after the last entry of its log. The log cannot tell which of its last entries
    /// were committed, so all are applied and no acknowledged write is missing. The stored state is not changed.
    ///
    /// # Errors
    /// Fails if another daemon uses the directory, or its content is corrupt.
    pub(crate) async fn salvage(config: Config) -> Result<Published<S>, OpenError> {
        let dir = config.dir.clone();
        let disk = blocking(move || RealDisk::open(&dir)).await;
        let disk = disk.map_err(config.io("open the raft directory"))?;
        let settings = config.clone();
        let found = tokio::task::spawn_blocking(move || open_stores::<S>(&settings, disk))
            .await
            .map_err(|error| OpenError::Raft(error.to_string()))??;
        let Published {
            mut state,
            mut applied,
        } = found.published.borrow().clone();
        let mut log = found.log;
        let mut reader = log.get_log_reader().await;
        let entries = reader
            .try_get_log_entries(applied.saturating_add(1)..)
            .await;
        for entry in entries.map_err(config.io("read the log"))? {
            applied = entry.log_id.index;
            if let EntryPayload::Normal(command) = entry.payload {
                state
                    .apply_encoded(applied, command.0)
                    .map_err(|error| OpenError::Raft(format!("log entry {applied}: {error}")))?;
            }
        }
        // Joining the writer thread blocks on disk I/O.
        tokio::task::spawn_blocking(move || log.close())
            .await
            .map_err(|error| OpenError::Raft(error.to_string()))?;
        Ok(Published { state, applied })
    }

    /// Initializes the empty `config.dir` with `published`, for a single manager at `address` with the Raft id
    /// `config.id`.
    ///
    /// # Errors
    /// Fails if the directory is not empty, or on an I/O error; a partly written directory is then unusable.
    pub async fn seed(
        config: Config,
        address: &str,
        published: Published<S>,
    ) -> Result<(), OpenError> {
        let (settings, peer) = (
            config.clone(),
            Peer {
                address: address.to_owned(),
            },
        );
        let written = blocking(move || {
            let disk = RealDisk::open(&settings.dir)?;
            let lock = log::lock(&*disk).map_err(io::Error::other)?;
            if read_id(&*disk)?.is_some() || !log::is_fresh(&*disk)? {
                return Err(io::Error::from(io::ErrorKind::AlreadyExists));
            }
            let vault = settings.keys(disk.clone(), true)?;
            let id = create_id(&*disk, settings.id)?;
            write(disk.clone(), vault.log_keys(), (id, peer), &published)?;
            // Create the log now. If the manager is killed before its first start, it would otherwise look like one
            // that has lost its log (`has_log`), and never start.
            let begun = LogStore::open(disk, lock, vault.log_keys(), settings.segment_len);
            begun.map_err(io::Error::other)?.close();
            Ok(())
        });
        written.await.map_err(config.io("write the initial state"))
    }
}

fn write<S: Replicated>(
    disk: Arc<dyn Disk>,
    keys: Keys,
    (id, peer): (u64, Peer),
    published: &Published<S>,
) -> io::Result<()> {
    let alone = vec![BTreeSet::from([id])];
    let membership =
        Membership::new(alone, BTreeMap::from([(id, peer)])).map_err(io::Error::other)?;
    let at = LogId::new_term_index(NO_TERM, published.applied);
    let meta = SnapshotMeta {
        last_log_id: Some(at),
        last_membership: StoredMembership::new(Some(at), membership),
    };
    let store = SnapshotStore::open(disk, keys)?;
    let mut writer = store.begin(&meta)?;
    published.state.encode_snapshot(&mut writer)?;
    let mut snapshot = writer.finish()?;
    store.adopt(&meta, &mut snapshot)
}
