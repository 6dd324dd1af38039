//! A log that a release wrote, with a digest of that release's state after each entry.
//!
//! Managers of two releases apply one log side by side. If a rule of `apply` changes without a new feature level, their
//! states differ and nothing reports it. Replaying the release's logs does.
//!
//! A file is a [`RecordedLog`] in protobuf, compressed with zstd.

use std::fs::File;
use std::io;
use std::path::Path;

use prost::Message;
use sha2::{Digest, Sha256};
use skep_manager::raft::Replicated;
use skep_manager::record::encode_entry;
use skep_manager::state::{Outcome, State};

use crate::world::logs::Log;

/// The zstd level. A fixture is written once and kept for good.
const LEVEL: i32 = 19;
/// The digests are most of a compressed file, and guard against mistakes only.
const DIGEST_LEN: usize = 8;
/// A digest takes far longer than an entry, and a difference stays in the state's versions and events. So a replay
/// compares after so many entries, and after each only to find the first that differs.
const CHECK_INTERVAL: usize = 10;

/// The entries of one cluster, from its first.
#[derive(Clone, PartialEq, Message)]
pub struct RecordedLog {
    /// In the order of the log.
    #[prost(message, repeated, tag = "1")]
    pub steps: Vec<Step>,
}

/// One entry and its result.
#[derive(Clone, PartialEq, Message)]
pub struct Step {
    /// The log index.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The entry, as Raft stores it.
    #[prost(bytes, tag = "2")]
    pub entry: Vec<u8>,
    /// Covers the snapshot of the state after the entry, and the positions of the rejected changes.
    #[prost(bytes, tag = "3")]
    pub digest: Vec<u8>,
}

impl RecordedLog {
    /// Applies a log with the rules of this build.
    pub fn record(log: &Log) -> Self {
        let mut state = State::default();
        let steps = log.iter().map(|(index, entry)| {
            let entry = encode_entry(entry);
            let outcome = apply(&mut state, *index, &entry);
            Step {
                index: *index,
                digest: digest(&state, &outcome),
                entry,
            }
        });
        Self {
            steps: steps.collect(),
        }
    }

    /// Applies the log again, and returns the last state.
    ///
    /// # Errors
    /// The first step that has another result than when it was recorded.
    pub fn replay(&self) -> Result<State, &Step> {
        self.replay_checking(CHECK_INTERVAL)
            .or_else(|_| self.replay_checking(1))
    }

    /// Compares the digests of every `interval`th step, counted from the last.
    fn replay_checking(&self, interval: usize) -> Result<State, &Step> {
        let mut state = State::default();
        for (remaining, step) in (0..self.steps.len()).rev().zip(&self.steps) {
            let outcome = apply(&mut state, step.index, &step.entry);
            if remaining % interval == 0 && digest(&state, &outcome) != step.digest {
                return Err(step);
            }
        }
        Ok(state)
    }

    /// Reads a file.
    ///
    /// # Errors
    /// If it is missing or damaged.
    pub fn read(path: &Path) -> io::Result<Self> {
        let bytes = zstd::decode_all(File::open(path)?)?;
        Ok(Self::decode(bytes.as_slice())?)
    }

    /// Writes a new file.
    ///
    /// # Errors
    /// If it exists or cannot be written.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        let bytes = self.encode_to_vec();
        zstd::stream::copy_encode(bytes.as_slice(), File::create_new(path)?, LEVEL)
    }
}

/// Applies an entry as a manager does.
fn apply(state: &mut State, index: u64, entry: &[u8]) -> Outcome {
    let outcome = state.apply_encoded(index, entry.to_vec().into());
    outcome.expect("the entry can be decoded")
}

fn digest(state: &State, outcome: &Outcome) -> Vec<u8> {
    let mut result = Vec::new();
    state.encode_snapshot(&mut result).expect("a snapshot");
    result.push(u8::from(outcome.repeated.is_some()));
    for dropped in &outcome.dropped {
        result.extend((dropped.position as u64).to_le_bytes());
    }
    Sha256::digest(result)[..DIGEST_LEN].to_vec()
}
