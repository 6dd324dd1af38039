//! The containers that a listener serves: those of tasks, and on the daemon's socket also the standalone ones.

use std::sync::Arc;

use skep_runtime::runtime::Container;
use tonic::Status;

use crate::containers::entry::{Entry, Owner};
use crate::containers::table::Containers;
use crate::standalone::Standalone;

#[derive(Clone, Debug)]
pub(super) struct Lookup {
    pub(super) table: Containers,
    pub(super) standalone: Option<Standalone>,
}

pub(super) fn not_running() -> Status {
    Status::failed_precondition("the container is not running")
}

impl Lookup {
    fn only(&self) -> Option<Owner> {
        self.standalone.is_none().then_some(Owner::Task)
    }

    pub(super) fn find(&self, reference: &str) -> Result<Arc<Entry>, Status> {
        let found = self.table.find(reference, self.only());
        found.map_err(|error| Status::not_found(error.to_string()))
    }

    /// Finds a task's container, or the run of a standalone one.
    pub(super) fn run(&self, reference: &str) -> Result<Container, Status> {
        self.find(reference)?.last_run().ok_or_else(not_running)
    }

    /// Returns the containers of tasks and the runs of standalone ones.
    pub(super) fn runs(&self) -> Vec<Container> {
        let listed = self.table.listed(self.only());
        listed.iter().filter_map(|entry| entry.last_run()).collect()
    }
}
