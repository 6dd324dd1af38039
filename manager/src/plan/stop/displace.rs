//! Whether a task may be stopped for an affinity rule, or for a task of a higher priority. Pure.

use std::collections::BTreeMap;

use skep_proto::drill::MINIMUM;
use skep_proto::service::Service;
use skep_proto::spec::{TaskSpec, UpdateOrder};
use skep_proto::task::{Task, TaskState};

use super::{Guard, Refusal, max_unavailable, settings};
use crate::plan::attempt;
use crate::plan::claim::{Claim, claim};
use crate::plan::data::{has_anonymous_data, has_local_data};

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
        if has_local_data(spec) || has_anonymous_data(state, task) {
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
            let is_busy =
                service.rebalance.is_some() || service.moving.len() >= max_unavailable(service);
            if is_busy && moves_start_first(service) {
                return Err(Refusal::OtherMoves);
            }
            self.check_failures(service, task)?;
            self.check_pace(service)?;
        }
        self.check_other_nodes(service, spec, task, BTreeMap::new())?;
        self.check_image(service, (task.template, spec), task)
    }

    /// Returns how many healthy tasks of a service a drain may displace. Nothing may bring them back before the drain is
    /// undone, so the service keeps what it keeps in an update, and at least the minimum of its label.
    pub(in crate::plan) fn spare_tasks(&mut self, service: &Service) -> usize {
        let count = |number: u32| usize::try_from(number).unwrap_or(usize::MAX);
        let replicas = count(service.spec.mode.replicas().unwrap_or_default());
        let in_update = match settings(service).order {
            UpdateOrder::StartFirst => replicas,
            UpdateOrder::StopFirst => replicas.saturating_sub(max_unavailable(service)),
        };
        let labelled = service.spec.labels.get(MINIMUM);
        let labelled = labelled.and_then(|text| text.parse().ok()).unwrap_or(1);

        let healthy = self.census(service).healthy;
        healthy.saturating_sub(in_update.max(count(labelled)))
    }
}

/// Whether a task that is moved for an affinity rule runs until its replacement does.
pub(in crate::plan) fn moves_start_first(service: &Service) -> bool {
    settings(service).order == UpdateOrder::StartFirst && !service.spec.task.fenced
}
