//! Changes to the kinds of object that are newer than feature level 6. Pure.
//!
//! [`Entry`] and [`super::Change`] are released types that cannot grow, so a [`LogEntry`] wraps them.

use std::sync::Arc;

use skep_proto::ids::{NodeId, ServiceId, TokenId};
use skep_proto::time::ClusterTime;

use super::{ApplyError, Entry, Job, RouteOperation, State, VolumeOperation};

/// A change that [`super::Change`] has no variant for.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Operation {
    /// A change to the records of volumes.
    Volume(VolumeOperation),
    /// The new record of a scheduled job.
    PutJob(ServiceId, Arc<Job>),
    /// Lets the deploy token that the same entry creates read the last output of failed tasks.
    AllowFailureLogs(TokenId),
    /// A change to the settings or certificates of routes.
    Route(RouteOperation),
    /// Since when a silent node's containers answer its peers, or `None` if that has ended.
    SetServing(NodeId, Option<ClusterTime>),
}

/// A log entry of any feature level.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct LogEntry {
    /// The header, and the changes that are applied first.
    pub entry: Entry,
    /// Applied after the changes. Their positions in an outcome follow those of the changes.
    pub operations: Vec<Operation>,
}

impl LogEntry {
    /// Adds operations to an entry.
    pub fn new(entry: Entry, operations: Vec<Operation>) -> Self {
        Self { entry, operations }
    }
}

impl From<Entry> for LogEntry {
    fn from(entry: Entry) -> Self {
        Self::new(entry, Vec::new())
    }
}

impl From<VolumeOperation> for Operation {
    fn from(operation: VolumeOperation) -> Self {
        Self::Volume(operation)
    }
}

impl State {
    /// A rejected operation writes nothing.
    pub(super) fn apply_operation(
        &mut self,
        operation: &Operation,
        entry: &Entry,
    ) -> Result<(), ApplyError> {
        match operation {
            Operation::Volume(operation) => self.apply_volume_operation(operation),
            Operation::PutJob(id, job) => self.put_job(*id, job, entry),
            Operation::AllowFailureLogs(token) => self.allow_failure_logs(*token),
            Operation::Route(operation) => self.apply_route_operation(operation, entry),
            Operation::SetServing(node, since) => self.set_serving(*node, *since),
        }
    }
}
