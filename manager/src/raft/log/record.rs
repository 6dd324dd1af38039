//! The log's records and the state that they produce. Pure: the writer and recovery both go through `Tip` and `Replay`,
//! so that what is read back matches what was written.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};
use prost::Message;

use crate::raft::codec::{CodecError, entry_of};
use crate::raft::schema::{EntryBytes, LogIdBytes, MaybeLogId, TipBytes, VoteBytes};
use crate::raft::types::{LogEntry, LogId, Vote};

const VERSION: u8 = 1;
const KIND_CHECKPOINT: u8 = 1;
const KIND_VOTE: u8 = 2;
const KIND_ENTRY: u8 = 3;
const KIND_TRUNCATE: u8 = 4;
const KIND_PURGE: u8 = 5;
const KIND_COMMITTED: u8 = 6;

/// Size of a record header in bytes: kind, version and length.
pub(crate) const RECORD_HEAD: usize = 6;
/// An upper bound on the size of any non-entry body, and on the overhead around an entry's payload.
pub(crate) const RECORD_MARGIN: usize = 128;

/// One record.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Record {
    /// The state of the log at the start of a run; always a run's first record.
    Checkpoint(Tip),
    Vote(Vote),
    Entry(LogEntry),
    /// Drops the entries after this one, or all entries for `None`.
    Truncate(Option<LogId>),
    /// Entries up to this one are in a snapshot.
    Purge(LogId),
    Committed(Option<LogId>),
}

/// The state of the log, apart from its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tip {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    /// The last entry, or the last purged one if the log is empty.
    pub last: Option<LogId>,
}

/// Why a sequence of records is not a valid log.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("record cut short")]
    Short,
    #[error(
        "record of unknown kind {0} version {1}: written by a newer skep, upgrade this manager"
    )]
    Unknown(u8, u8),
    #[error(transparent)]
    Body(#[from] CodecError),
    #[error("entry {found} follows {last:?}: entries between them are missing")]
    Hole { last: Option<u64>, found: u64 },
    #[error("entries up to {upto} are missing, although only those up to {purged:?} were purged")]
    Missing { upto: u64, purged: Option<u64> },
    #[error("a run starts at {said:?} but the previous run ended at {found:?}")]
    Checkpoint { said: Box<Tip>, found: Box<Tip> },
}

impl Tip {
    /// Applies one record.
    pub(crate) fn follow(&mut self, record: &Record) {
        match record {
            Record::Checkpoint(tip) => *self = *tip,
            Record::Vote(vote) => self.vote = Some(*vote),
            Record::Entry(entry) => self.last = Some(entry.log_id),
            Record::Truncate(after) => {
                let keep = (*after).max(self.purged);
                if keep.map(|id| id.index) < self.last.map(|id| id.index) {
                    self.last = keep;
                }
            }
            Record::Purge(upto) => {
                self.purged = self.purged.max(Some(*upto));
                self.last = self.last.max(self.purged);
            }
            Record::Committed(id) => self.committed = *id,
        }
    }

    fn to_bytes(self) -> TipBytes {
        TipBytes {
            vote: self.vote.as_ref().map(VoteBytes::from),
            committed: self.committed.map(LogIdBytes::from),
            purged: self.purged.map(LogIdBytes::from),
            last: self.last.map(LogIdBytes::from),
        }
    }

    fn from_bytes(bytes: TipBytes) -> Self {
        Self {
            vote: bytes.vote.map(Vote::from),
            committed: bytes.committed.map(LogId::from),
            purged: bytes.purged.map(LogId::from),
            last: bytes.last.map(LogId::from),
        }
    }
}

impl Record {
    /// Returns an upper bound on its encoded size in bytes.
    pub(crate) fn size_bound(&self) -> usize {
        let body = match self {
            Self::Entry(entry) => match &entry.payload {
                openraft::EntryPayload::Blank => 0,
                openraft::EntryPayload::Normal(command) => command.0.len(),
                openraft::EntryPayload::Membership(_) => EntryBytes::from(entry).encoded_len(),
            },
            _ => 0,
        };
        RECORD_HEAD + RECORD_MARGIN + body
    }

    /// Appends it to `out`.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let maybe = |id: Option<LogId>| MaybeLogId {
            id: id.map(LogIdBytes::from),
        };
        match self {
            Self::Checkpoint(tip) => put(out, KIND_CHECKPOINT, &tip.to_bytes()),
            Self::Vote(vote) => put(out, KIND_VOTE, &VoteBytes::from(vote)),
            Self::Entry(entry) => put(out, KIND_ENTRY, &EntryBytes::from(entry)),
            Self::Truncate(after) => put(out, KIND_TRUNCATE, &maybe(*after)),
            Self::Purge(upto) => put(out, KIND_PURGE, &LogIdBytes::from(*upto)),
            Self::Committed(id) => put(out, KIND_COMMITTED, &maybe(*id)),
        }
    }

    /// Decodes and consumes the next record in `bytes`.
    pub(crate) fn decode(bytes: &mut Bytes) -> Result<Self, RecordError> {
        if bytes.remaining() < RECORD_HEAD {
            return Err(RecordError::Short);
        }
        let (kind, version) = (bytes.get_u8(), bytes.get_u8());
        let len = usize::try_from(bytes.get_u32_le()).map_err(|_| RecordError::Short)?;
        if bytes.remaining() < len {
            return Err(RecordError::Short);
        }
        if version != VERSION {
            return Err(RecordError::Unknown(kind, version));
        }
        let body = bytes.split_to(len);
        let log_id = |body| {
            LogIdBytes::decode(body)
                .map(LogId::from)
                .map_err(CodecError::from)
        };
        let maybe = |body| {
            MaybeLogId::decode(body)
                .map(|m| m.id.map(LogId::from))
                .map_err(CodecError::from)
        };
        Ok(match kind {
            KIND_CHECKPOINT => {
                let tip = TipBytes::decode(body).map_err(CodecError::from)?;
                Self::Checkpoint(Tip::from_bytes(tip))
            }
            KIND_VOTE => Self::Vote(VoteBytes::decode(body).map_err(CodecError::from)?.into()),
            KIND_ENTRY => {
                let entry = EntryBytes::decode(body).map_err(CodecError::from)?;
                Self::Entry(entry_of(entry)?)
            }
            KIND_TRUNCATE => Self::Truncate(maybe(body)?),
            KIND_PURGE => Self::Purge(log_id(body)?),
            KIND_COMMITTED => Self::Committed(maybe(body)?),
            other => return Err(RecordError::Unknown(other, version)),
        })
    }
}

fn put(out: &mut Vec<u8>, kind: u8, body: &impl Message) {
    let len = u32::try_from(body.encoded_len()).unwrap_or(u32::MAX);
    out.extend_from_slice(&[kind, VERSION]);
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(&body.encode_to_vec());
}

/// The log rebuilt from the records read so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replay {
    pub tip: Tip,
    pub entries: VecDeque<LogEntry>,
    /// Entries up to this index were in segments that no longer exist.
    absent: Option<u64>,
    begun: bool,
}

impl Replay {
    /// Applies one record.
    pub(crate) fn follow(&mut self, record: Record) -> Result<(), RecordError> {
        if let Record::Checkpoint(recorded) = &record {
            if !self.begun {
                self.absent = recorded.last.map(|id| id.index);
                self.begun = true;
            } else if *recorded != self.tip {
                let (recorded, found) = (Box::new(*recorded), Box::new(self.tip));
                return Err(RecordError::Checkpoint {
                    said: recorded,
                    found,
                });
            }
        }
        if let Record::Entry(entry) = &record {
            let last = self.tip.last.map(|id| id.index);
            if last.map_or(0, |l| l.saturating_add(1)) != entry.log_id.index {
                return Err(RecordError::Hole {
                    last,
                    found: entry.log_id.index,
                });
            }
        }
        self.tip.follow(&record);
        match record {
            Record::Entry(entry) => self.entries.push_back(entry),
            Record::Truncate(after) => {
                let keep = after.map(|id| id.index);
                while self
                    .entries
                    .back()
                    .is_some_and(|e| Some(e.log_id.index) > keep)
                {
                    self.entries.pop_back();
                }
                self.absent = self.absent.min(keep);
            }
            Record::Purge(upto) => {
                while self
                    .entries
                    .front()
                    .is_some_and(|e| e.log_id.index <= upto.index)
                {
                    self.entries.pop_front();
                }
            }
            Record::Checkpoint(_) | Record::Vote(_) | Record::Committed(_) => {}
        }
        Ok(())
    }

    /// Checks that only purged entries are missing.
    pub(crate) fn check_whole(&self) -> Result<(), RecordError> {
        let purged = self.tip.purged.map(|id| id.index);
        match self.absent {
            Some(upto) if self.absent > purged => Err(RecordError::Missing { upto, purged }),
            _ => Ok(()),
        }
    }
}
