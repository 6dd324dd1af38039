//! Combines what the proxies and the check of its ports say about a new task. Pure.

use skep_proto::service::Service;
use skep_proto::spec::UpdateOrder;
use skep_proto::task::{Task, TaskState};
use skep_proto::time::ClusterTime;

use super::Draft;
use crate::plan::heard::POLL_INTERVAL;
use crate::plan::regression;
use crate::plan::routes::trial::Trial;
use crate::state::Serving;
use crate::state::listening::PortState;

impl Draft<'_> {
    /// Why the responses of its new tasks fail the update of a service.
    pub(in crate::plan) fn too_many_errors(&self, service: &Service) -> Option<String> {
        self.proxies?.too_many_errors(&self.state, service)
    }

    /// What the proxies and the check of its ports make of a new task.
    pub(in crate::plan) fn route_trial(&self, service: &Service, task: &Task) -> Trial {
        let trial = self.proxies.map_or(Trial::Passed, |reports| {
            reports.trial(&self.state, service, task)
        });
        if trial.is_reached()
            && (self.ports_awaited_until(service, task).is_some()
                || regression::of(&self.state, service, task).is_some())
        {
            return Trial::Unreached;
        }
        trial
    }

    pub(in crate::plan) fn leaves_requests_waiting(&self, service: &Service) -> bool {
        self.proxies
            .is_some_and(|reports| reports.leaves_requests_waiting(&self.state, service))
    }

    /// The monitor time starts when clients can reach a task, because most faults show only then.
    pub(in crate::plan) fn monitor_start(
        &self,
        service: &Service,
        task: &Task,
    ) -> Option<ClusterTime> {
        let ready = self.state.ready_since(task)?;
        let delay = self
            .proxies
            .filter(|_| task.status.state == TaskState::Running)
            .and_then(|reports| {
                reports.time_to_listen(&self.state, service, task.id, self.now.since(ready))
            });
        Some(ready.after(delay.unwrap_or_default()))
    }

    /// Whether a task accepts connections, and its replacement fails to do so.
    ///
    /// A program that takes a lock listens only once its predecessor has stopped. So this holds only for a service whose
    /// tasks are known to work side by side, and in a drain, which cannot be rolled back.
    pub(in crate::plan) fn is_still_needed(
        &self,
        service: &Service,
        old: &Task,
        new: &Task,
    ) -> bool {
        let state = &self.state;
        if state.serving(old) != Serving::Yes {
            return false;
        }
        let must_overlap =
            service.spec.update.order == UpdateOrder::StartFirst || state.is_draining(old);
        let has_failed = state
            .port_wait(service, new)
            .is_some_and(|wait| wait.ports != PortState::Unchecked);
        if has_failed && old.accepts_connections() {
            return must_overlap
                || state.tasks_of(service.id).any(|other| {
                    other.id != old.id
                        && state.serving(other) != Serving::No
                        && other.accepts_connections()
                });
        }
        must_overlap
            && self
                .proxies
                .is_some_and(|reports| reports.is_served_without(state, service, new.id))
    }

    fn ports_awaited_until(&self, service: &Service, task: &Task) -> Option<ClusterTime> {
        let wait = self.state.port_wait(service, task)?;
        let end = wait.end();
        // The report of a paused node is still to come.
        if wait.ports == PortState::Unchecked && !self.heard.confirms(&self.state, task, end) {
            return Some(end.max(self.now.after(POLL_INTERVAL)));
        }
        (end > self.now).then_some(end)
    }

    /// Plans again when the time of a task to accept connections is over.
    pub(in crate::plan) fn watch_ports(&mut self, service: &Service, task: &Task) {
        if let Some(end) = self.ports_awaited_until(service, task) {
            self.wake(end);
        }
    }
}
