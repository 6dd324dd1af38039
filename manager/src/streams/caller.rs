//! Resolves references within what the caller of a relayed call may reach.

use std::sync::Arc;

use skep_proto::task::Task;
use tonic::{Request, Status};

use super::tasks;
use crate::access::Access;
use crate::actor;
use crate::rpc::resolve;
use crate::state::State;

/// Who makes a call.
pub(crate) struct Caller(String);

impl Caller {
    pub(crate) fn of<T>(request: &Request<T>) -> Self {
        let actor = request
            .metadata()
            .get(actor::HEADER)
            .and_then(|value| value.to_str().ok());
        Self(actor.unwrap_or_default().to_owned())
    }

    pub(crate) fn access<'a>(&self, state: &'a State) -> Result<Access<'a>, Status> {
        Access::of(state, &self.0)
    }

    /// Selects a task whose container runs.
    pub(crate) fn running_task(&self, state: &State, reference: &str) -> Result<Arc<Task>, Status> {
        let task = self.task(state, reference, resolve::task_or_replica)?;
        if tasks::is_running(&task) {
            return Ok(task);
        }
        Err(Status::failed_precondition(format!(
            "task {} is not running: its state is {}; list tasks with: skep task ls",
            tasks::name(state, &task),
            task.status.state
        )))
    }

    /// Selects a task with `resolve`.
    pub(crate) fn task(
        &self,
        state: &State,
        reference: &str,
        resolve: fn(&State, &str) -> Result<Arc<Task>, Status>,
    ) -> Result<Arc<Task>, Status> {
        let access = self.access(state)?;
        // First, so that no other error tells what exists outside the caller's stack.
        if access.is_limited() && access.service(reference).is_err() {
            access.task(reference)?;
        }
        access.task(&resolve(state, reference)?.id.to_string())
    }
}
