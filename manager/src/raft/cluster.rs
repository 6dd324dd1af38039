//! Implements Raft replication for the cluster's `State`. The encoding is in `record`.

use std::io::{self, Read, Write};

use bytes::Bytes;

use super::machine::{CodecFailure, Replicated};
use crate::record;
use crate::state::{Entry, Outcome, State};

impl Replicated for State {
    type Entry = Entry;
    type Outcome = Outcome;

    fn apply(&mut self, index: u64, entry: &Entry) -> Outcome {
        Self::apply(self, index, entry)
    }

    fn snapshot_interval(&self) -> Option<u64> {
        self.cluster()?.spec.snapshot_interval
    }

    fn kept_entries(&self) -> Option<u64> {
        self.cluster()?.spec.kept_entries
    }

    fn encode_entry(entry: &Entry) -> Result<Bytes, CodecFailure> {
        Ok(record::encode_entry(entry).into())
    }

    fn decode_entry(bytes: Bytes) -> Result<Entry, CodecFailure> {
        record::decode_entry(&bytes).map_err(|error| CodecFailure(error.to_string()))
    }

    fn encode_snapshot(&self, out: &mut dyn Write) -> io::Result<()> {
        for object in self.objects() {
            let bytes = record::encode_object(&object);
            let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
            out.write_all(&len.to_le_bytes())?;
            out.write_all(&bytes)?;
        }
        // Write an end marker, so that a truncated snapshot is never mistaken for a smaller one.
        out.write_all(&u32::MAX.to_le_bytes())
    }

    fn decode_snapshot(input: &mut dyn Read) -> io::Result<Self> {
        let mut objects = Vec::new();
        while let Some(bytes) = skep_proto::state_file::next_object(input)? {
            let object = record::decode_object(&bytes)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
            objects.push(object);
        }
        Ok(Self::from_objects(objects))
    }
}
