//! The replicated state machine, held in memory: how it is published, snapshotted and restored.
//!
//! A read is an O(1) clone and never waits. A snapshot is written from such a clone, off Raft's threads. An entry that
//! cannot be decoded stops this manager; it is never skipped.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tokio::sync::watch;

use super::disk::is_full;
use super::snapshot::{SnapshotFile, SnapshotStore};
use super::types::{Answer, LogId, SnapshotMeta, StoredMembership, Types};

/// Retry interval while the disk has no space for a snapshot.
const DISK_FULL_RETRY: Duration = Duration::from_secs(1);
/// The state is published and responses are sent after at most this many entries.
const PUBLISH_BATCH: usize = 256;

/// Why an entry cannot be applied.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CodecFailure(pub String);

/// A state machine that Raft replicates. `apply` must be a pure function of state, index and entry, identical on every
/// manager.
pub trait Replicated: Clone + Default + Send + Sync + 'static {
    /// The type of a proposal.
    type Entry: Send + Sync + 'static;
    /// The result that the proposer gets once its entry is applied.
    type Outcome: Send + Sync + 'static;

    /// Applies the entry at `index` of the log. Never panics.
    fn apply(&mut self, index: u64, entry: &Self::Entry) -> Self::Outcome;
    /// Encodes an entry as versioned bytes.
    fn encode_entry(entry: &Self::Entry) -> Result<Bytes, CodecFailure>;
    /// Decodes an entry; fails on anything unknown to this version.
    fn decode_entry(bytes: Bytes) -> Result<Self::Entry, CodecFailure>;
    /// Decodes and applies the entry at `index`.
    fn apply_encoded(&mut self, index: u64, bytes: Bytes) -> Result<Self::Outcome, CodecFailure> {
        Ok(self.apply(index, &Self::decode_entry(bytes)?))
    }
    /// Writes all of the state.
    fn encode_snapshot(&self, out: &mut dyn Write) -> io::Result<()>;
    /// Reads what `encode_snapshot` wrote.
    fn decode_snapshot(input: &mut dyn Read) -> io::Result<Self>;
    /// Overrides the configured number of entries between snapshots.
    fn snapshot_interval(&self) -> Option<u64> {
        None
    }
    /// Overrides the configured number of entries that stay in the log after a snapshot.
    fn kept_entries(&self) -> Option<u64> {
        None
    }
}

/// A state and its applied index.
#[derive(Clone, Debug, Default)]
pub struct Published<S> {
    /// The state after the entry at `applied`.
    pub state: S,
    /// Index of the last applied entry; 0 before the first.
    pub applied: u64,
}

/// The state machine.
pub(crate) struct Machine<S> {
    state: S,
    applied: Option<LogId>,
    membership: StoredMembership,
    published: watch::Sender<Published<S>>,
    store: Arc<SnapshotStore>,
}

/// Builds a snapshot from a clone.
pub(crate) struct Builder<S> {
    state: S,
    meta: SnapshotMeta,
    store: Arc<SnapshotStore>,
}

impl<S: Replicated> Machine<S> {
    /// Loads the state from the current snapshot, or starts empty.
    pub(crate) fn open(
        store: Arc<SnapshotStore>,
        published: watch::Sender<Published<S>>,
    ) -> io::Result<Self> {
        let (state, meta) = match store.current()? {
            None => (
                S::default(),
                SnapshotMeta {
                    last_log_id: None,
                    last_membership: StoredMembership::default(),
                },
            ),
            Some((_, file)) => {
                let (meta, mut reader) = file.read()?;
                (S::decode_snapshot(&mut reader)?, meta)
            }
        };
        let SnapshotMeta {
            last_log_id: applied,
            last_membership: membership,
        } = meta;
        let machine = Self {
            state,
            applied,
            membership,
            published,
            store,
        };
        machine.publish();
        Ok(machine)
    }

    fn publish(&self) {
        let applied = self.applied.map_or(0, |id| id.index);
        self.published.send_replace(Published {
            state: self.state.clone(),
            applied,
        });
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
        }
    }

    fn apply_one(&mut self, id: LogId, payload: EntryPayloadOf) -> io::Result<Answer> {
        let response = match payload {
            EntryPayload::Blank => Answer::default(),
            EntryPayload::Normal(command) => {
                let outcome = self
                    .state
                    .apply_encoded(id.index, command.0)
                    .map_err(|error| {
                        io::Error::new(
                            io::ErrorKind::InvalidData,
                            format!("cannot apply log entry {}: {error}", id.index),
                        )
                    })?;
                Answer(Some(Box::new(outcome)))
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(id), membership);
                Answer::default()
            }
        };
        self.applied = Some(id);
        Ok(response)
    }
}

type EntryPayloadOf = openraft::alias::PayloadOf<Types>;

impl<S: Replicated> RaftStateMachine<Types> for Machine<S> {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder<S>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut waiting = Vec::new();
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let response = self.apply_one(entry.log_id, entry.payload)?;
            waiting.extend(responder.map(|responder| (responder, response)));
            if waiting.len() >= PUBLISH_BATCH {
                // Publish first, so that a proposer finds its change in the state.
                self.publish();
                waiting
                    .drain(..)
                    .for_each(|(responder, response)| responder.send(response));
            }
        }
        self.publish();
        waiting
            .into_iter()
            .for_each(|(responder, response)| responder.send(response));
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder<S> {
        Builder {
            state: self.state.clone(),
            meta: self.meta(),
            store: self.store.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        mut snapshot: SnapshotFile,
    ) -> io::Result<()> {
        let (store, wanted) = (self.store.clone(), meta.clone());
        self.state = blocking(move || {
            let (found, mut reader) = snapshot.read()?;
            if found != wanted {
                let why = format!("the snapshot covers {found:?}, not {wanted:?}");
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
            let state = S::decode_snapshot(&mut reader)?;
            if !snapshot.belongs_to(&store) {
                let mut writer = store.begin(&wanted)?;
                state.encode_snapshot(&mut writer)?;
                snapshot = writer.finish()?;
            }
            store.adopt(&wanted, &mut snapshot)?;
            Ok(state)
        })
        .await?;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf>> {
        let store = self.store.clone();
        let current = blocking(move || store.current()).await?;
        Ok(current.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

type SnapshotOf = openraft::alias::SnapshotOf<Types, SnapshotFile>;

impl<S: Replicated> RaftSnapshotBuilder<Types> for Builder<S> {
    type SnapshotData = SnapshotFile;

    /// A failure here stops Raft, so on a full disk this waits for space. The previous snapshot stays, and the log
    /// keeps everything after it.
    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf> {
        let mut needs = 0;
        loop {
            let (state, meta, store) = (self.state.clone(), self.meta.clone(), self.store.clone());
            let built = blocking(move || build(&state, meta, &store, needs)).await;
            match built {
                Err(error) if is_full(&error) => {
                    if needs == 0 {
                        let state = self.state.clone();
                        needs = blocking(move || length(&state)).await?.max(1);
                        tracing::error!(
                            %error,
                            bytes = needs,
                            "no disk space for a snapshot of the cluster state, so the log keeps growing; free \
                             some space"
                        );
                    }
                    tokio::time::sleep(DISK_FULL_RETRY).await;
                }
                built => return built,
            }
        }
    }
}

/// Writes a snapshot, after checking that the disk has space for `needs` bytes, if that size is known.
fn build<S: Replicated>(
    state: &S,
    meta: SnapshotMeta,
    store: &Arc<SnapshotStore>,
    needs: u64,
) -> io::Result<SnapshotOf> {
    if needs > 0 {
        store.ensure_space(needs)?;
    }
    let mut writer = store.begin(&meta)?;
    state.encode_snapshot(&mut writer)?;
    let mut snapshot = writer.finish()?;
    store.adopt(&meta, &mut snapshot)?;
    Ok(Snapshot { meta, snapshot })
}

/// Returns the size of a state's snapshot in bytes.
fn length<S: Replicated>(state: &S) -> io::Result<u64> {
    struct Counted(u64);
    impl Write for Counted {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len() as u64;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut counted = Counted(0);
    state.encode_snapshot(&mut counted)?;
    Ok(counted.0)
}

/// Runs `work` on the blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::other)?
}
