//! Stores the assignment as a journal: a whole one, and the differences that followed it.
//!
//! Releases up to 0.4 write a single record until they learn that their cluster has feature level 7. A journal deletes that
//! record. If both exist, such a release has written the record since.

use prost::Message;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableError};
use skep_proto::assignment::{Assignment, Generation};
use skep_proto::difference::{Difference, apply_difference};
use skep_proto::wire;

use super::error::{DbError, failed, unreadable};
use super::record::{Format, RecordError};
use super::{ASSIGNMENT, Db, SINGLE, VERSION};

const JOURNAL: TableDefinition<'_, u32, &[u8]> = TableDefinition::new("assignment-journal");
/// Bounds the time to read the journal, since applying a difference copies the view.
const MAX_DIFFERENCES: u32 = 256;

/// The end of the journal.
#[derive(Debug)]
pub(super) struct Tail {
    generation: Generation,
    entry: u32,
    /// The bytes that may be appended before the differences are larger than the whole assignment.
    spare: usize,
}

impl Tail {
    fn after(self, difference: &Difference, size: usize) -> Option<Self> {
        let fits = self.generation == difference.base && self.entry < MAX_DIFFERENCES;
        fits.then_some(Self {
            generation: difference.generation,
            entry: self.entry + 1,
            spare: self.spare.checked_sub(size)?,
        })
    }
}

impl Db {
    /// Saves the assignment; it is durable when this returns.
    pub(crate) async fn keep_assignment(&self, assignment: &Assignment) -> Result<(), DbError> {
        let mut message = wire::Assignment::from(assignment);
        drop_credentials(&mut message.tasks);
        let bytes = encode(&message);
        let tail = Tail {
            generation: assignment.generation,
            entry: 0,
            spare: bytes.len(),
        };
        *self.0.journal_tail.lock() = None;
        self.write("save the assignment", move |writing| {
            writing.delete_table(JOURNAL)?;
            writing.open_table(SINGLE)?.remove(ASSIGNMENT)?;
            writing.open_table(JOURNAL)?.insert(0, bytes.as_slice())?;
            Ok(())
        })
        .await?;
        *self.0.journal_tail.lock() = Some(tail);
        Ok(())
    }

    /// Like [`Self::keep_assignment`] for the `result` of a difference. Usually it writes only the difference.
    pub(crate) async fn keep_difference(
        &self,
        difference: &Difference,
        result: &Assignment,
    ) -> Result<(), DbError> {
        let mut message = wire::Difference::from(difference);
        drop_credentials(&mut message.put_tasks);
        let bytes = encode(&message);
        let tail = self.0.journal_tail.lock().take();
        let Some(tail) = tail.and_then(|it| it.after(difference, bytes.len())) else {
            return self.keep_assignment(result).await;
        };
        let entry = tail.entry;
        self.write("save the assignment", move |writing| {
            writing
                .open_table(JOURNAL)?
                .insert(entry, bytes.as_slice())?;
            Ok(())
        })
        .await?;
        *self.0.journal_tail.lock() = Some(tail);
        Ok(())
    }

    /// The last assignment.
    pub fn assignment(&self) -> Result<Option<Assignment>, DbError> {
        let records = self
            .0
            .with(records)
            .map_err(failed("read the assignment"))?;
        replay(&records).map_err(unreadable("an assignment"))
    }
}

/// Registry credentials are not persisted; managers send them again after a restart.
fn drop_credentials(tasks: &mut [wire::AssignedTask]) {
    for task in tasks {
        task.registry_auth = None;
    }
}

fn encode(message: &impl Message) -> Vec<u8> {
    [vec![VERSION], message.encode_to_vec()].concat()
}

fn decode<M: Message + Default>(record: &[u8]) -> Result<M, RecordError> {
    M::decode(Format::split(record)?.1).map_err(RecordError::damaged)
}

fn records(database: &Database) -> Result<Vec<Vec<u8>>, redb::Error> {
    let reading = database.begin_read()?;
    if let Some(whole) = reading.open_table(SINGLE)?.get(ASSIGNMENT)? {
        return Ok(vec![whole.value().to_vec()]);
    }
    let journal = match reading.open_table(JOURNAL) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
        opened => opened?,
    };
    journal
        .iter()?
        .map(|entry| Ok(entry?.1.value().to_vec()))
        .collect()
}

fn replay(records: &[Vec<u8>]) -> Result<Option<Assignment>, RecordError> {
    let Some((whole, differences)) = records.split_first() else {
        return Ok(None);
    };
    let whole: wire::Assignment = decode(whole)?;
    let mut assignment = Assignment::try_from(whole).map_err(RecordError::damaged)?;
    for record in differences {
        let message: wire::Difference = decode(record)?;
        let difference = Difference::try_from(message).map_err(RecordError::damaged)?;
        apply_difference(&mut assignment, difference).map_err(RecordError::damaged)?;
    }
    Ok(Some(assignment))
}

#[cfg(test)]
mod tests;
