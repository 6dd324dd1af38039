//! The containers that a listener serves: those of tasks, and on the daemon's socket also the standalone ones.

use skep_runtime::runtime::Container;
use tonic::Status;

use crate::containers::table::Containers;
use crate::standalone::{Found, Standalone};

#[derive(Clone, Debug, Default)]
pub(super) struct Lookup {
    pub(super) tasks: Containers,
    pub(super) standalone: Option<Standalone>,
}

impl Lookup {
    pub(super) fn find(&self, reference: &str) -> Result<Found, Status> {
        let found = match &self.standalone {
            Some(standalone) => standalone.find(reference),
            None => self.tasks.find(reference).map(Found::Task),
        };
        found.map_err(|error| Status::not_found(error.to_string()))
    }

    /// Finds a task's container, or the run of a standalone one.
    pub(super) fn run(&self, reference: &str) -> Result<Container, Status> {
        let stopped = || Status::failed_precondition("the container is not running");
        self.find(reference)?.run().ok_or_else(stopped)
    }

    /// Returns the containers of tasks and the runs of standalone ones.
    pub(super) fn runs(&self) -> Vec<Container> {
        let mut all = self.tasks.all();
        all.extend(self.standalone.iter().flat_map(Standalone::running));
        all
    }
}
