//! Whether a task may be stopped for an affinity rule, or for a task of a higher priority. Pure.

use std::collections::BTreeMap;

use skep_proto::service::Service;
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Task, TaskState};

use super::{Guard, Refusal, has_local_data};
use crate::plan::attempt;
use crate::plan::orchestrate::{Claim, claim};

impl Guard<'_> {
    /// Refuses unless a task loses nothing by starting again on another node, and nothing else is replacing it.
    pub(super) fn check_movable<'s>(
        &self,
        service: &'s Service,
        task: &Task,
    ) -> Result<&'s TaskSpec, Refusal> {
        let state = self.state;
        let spec = service.templates.get(&task.template);
        let spec = spec
            .filter(|_| service.spec.mode.replicas().is_some() && !attempt::runs_once(state, task));
        let spec = spec.ok_or(Refusal::CannotMove)?;
        if has_local_data(spec) {
            return Err(Refusal::MayHaveData);
        }
        if service.unfinished().is_some() || task.template != service.template {
            return Err(Refusal::BeingUpdated);
        }
        let mut slot = state.tasks_in(service.id, task.slot);
        let has_successor = slot.any(|it| it.id != task.id && it.desired <= TaskState::Running);
        if has_successor || state.gives_way(task) || claim(state, service, task.slot) != Claim::Fill
        {
            return Err(Refusal::NotReplaced);
        }
        Ok(spec)
    }

    pub(super) fn check_affinity(&mut self, service: &Service, task: &Task) -> Result<(), Refusal> {
        let spec = self.check_movable(service, task)?;
        if self.is_healthy(task) {
            self.check_failures(service, task)?;
            self.check_pace(service)?;
        }
        self.check_other_nodes(service, spec, task, BTreeMap::new())?;
        self.check_image(service, (task.template, spec), task)
    }
}
