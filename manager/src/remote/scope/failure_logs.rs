//! The right of a deploy token to read the last output of the failed tasks of its services and their pre-update jobs.

use std::cmp::Reverse;
use std::sync::Arc;

use skep_proto::limits::REFERENCE;
use skep_proto::service::{Revision, Service, UpdateState};
use skep_proto::task::{Task, TaskState};
use skep_proto::wire;
use tonic::Status;

use super::Bearer;
use crate::rpc::{limits, resolve};
use crate::state::owners::Owner;

/// Lines from the end of each log: enough for a stack trace, and too few to go through what a task has served.
const MAX_LINES: u64 = 100;
/// The failed tasks that the name of a service stands for, newest first.
const MAX_TASKS: usize = 10;

impl Bearer<'_> {
    fn reads_failure_logs(&self) -> bool {
        let token = self.state.token_named(self.name);
        token.is_some_and(|stored| self.state.reads_failure_logs(stored.token.id))
    }

    /// Whether a service is one of the token's, or the pre-update job of one.
    fn covers(&self, service: &Service) -> bool {
        let is_named = |service: &Service| self.bounds.services.contains(&service.spec.name);
        is_named(service)
            || matches!(self.state.owner(service), Some(Owner::Update(id)) if self.state.service(id).is_some_and(|of| is_named(of)))
    }

    /// Like [`Self::service`]. A token that may read the output of a failed job also has to find its tasks.
    pub(super) fn service_or_job(&self, reference: &str) -> Result<Arc<Service>, Status> {
        limits::check(REFERENCE, "reference", reference.len())?;
        match resolve::service(self.state, reference) {
            Ok(found) if self.reads_failure_logs() && self.covers(&found) => Ok(found),
            _ => self.service(reference),
        }
    }

    /// Narrows a request down to the last lines of failed tasks.
    pub(super) fn logs(&self, message: wire::LogsRequest) -> Result<wire::LogsRequest, Status> {
        if !self.reads_failure_logs() {
            return Err(self.refused(
                "may not do \"logs\"; a deploy token reads the output of failed tasks if it is created with \
                 --failure-logs",
            ));
        }

        limits::filters("references", &message.references)?;
        let mut references = Vec::new();
        for reference in &message.references {
            let tasks = self.failed_tasks(reference, message.tasks)?;
            references.extend(tasks.iter().map(|task| task.id.to_string()));
        }

        let tail = message.range.and_then(|range| range.tail);
        let range = wire::LogRange {
            tail: Some(tail.map_or(MAX_LINES, |tail| tail.min(MAX_LINES))),
            ..wire::LogRange::default()
        };
        Ok(wire::LogsRequest {
            references,
            range: Some(range),
            tasks: true,
        })
    }

    /// Fails if there is none. The error does not reveal whether the reference names anything.
    fn failed_tasks(&self, reference: &str, is_task: bool) -> Result<Vec<Arc<Task>>, Status> {
        let service = resolve::service(self.state, reference).ok();
        let mut tasks = match service.filter(|_| !is_task) {
            Some(service) => Vec::from_iter(self.state.tasks_of(service.id).cloned()),
            None => Vec::from_iter(resolve::task(self.state, reference).ok()),
        };
        tasks.retain(|task| {
            let service = self.state.service(task.service);
            service.is_some_and(|service| self.covers(service) && has_failed(service, task))
        });
        if tasks.is_empty() {
            return Err(self.refused(format_args!(
                "may read only the output of the failed tasks of its services, and \"{reference}\" names none"
            )));
        }

        tasks.sort_by_key(|task| Reverse(task.created));
        tasks.truncate(MAX_TASKS);
        Ok(tasks)
    }
}

/// Whether a task has failed by itself, or has a version that failed its update, for example by its responses.
fn has_failed(service: &Service, task: &Task) -> bool {
    match task.status.state {
        TaskState::Failed | TaskState::Rejected => true,
        TaskState::Complete if !service.spec.mode.is_job() => true,
        // Its health check fails.
        TaskState::Starting if !task.status.error.is_empty() => true,
        _ if task.template == service.template => service.update.as_ref().is_some_and(|update| {
            update.state == UpdateState::Paused
                || !update.state.finished() && update.failed.contains(&task.slot)
        }),
        _ => {
            let spec = service.templates.get(&task.template);
            let has_spec = |revision: &&Revision| spec.is_some_and(|it| **it == revision.spec.task);
            let last = service.history.iter().rfind(has_spec);
            last.is_some_and(|revision| service.is_abandoned(revision))
        }
    }
}
