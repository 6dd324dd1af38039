//! What a deploy token needs for a stack: its deploys take turns, and its migrations run once.

use skep_proto::service::Service;
use skep_proto::spec::{RestartCondition, ServiceSpec};
use skep_proto::task::TaskState;
use skep_proto::wire;
use tonic::Status;

use super::Bearer;

impl Bearer<'_> {
    pub(super) fn list_releases(
        &self,
        message: wire::ListReleasesRequest,
    ) -> Result<wire::ListReleasesRequest, Status> {
        self.check_stack(&message.stack)?;
        if message.plan_rollback_to.is_some() {
            return Err(self.refused("may not roll back a whole stack; create a token that may with: skep token create --stack"));
        }
        Ok(message)
    }

    pub(super) fn begin_release(
        &self,
        message: wire::BeginReleaseRequest,
    ) -> Result<wire::BeginReleaseRequest, Status> {
        self.check_stack(&message.stack)?;
        if message.prune || message.rollback_to.is_some() {
            return Err(self.refused("may not prune or roll back a whole stack; create a token that may with: skep token create --stack"));
        }
        for member in &message.members {
            self.service(&member.name)?;
        }
        Ok(message)
    }

    fn check_stack(&self, stack: &str) -> Result<(), Status> {
        if self
            .state
            .stack_services(stack)
            .any(|service| self.bounds.services.contains(&service.spec.name))
        {
            return Ok(());
        }
        Err(self.refused("is for no service of this stack"))
    }

    /// Returns the spec to compare `new` with. A token that may change the image of a migration may also let it run once,
    /// and run it again.
    pub(super) fn comparable(&self, old: &Service, new: &mut ServiceSpec) -> ServiceSpec {
        let tasks = || {
            self.state
                .tasks_of(old.id)
                .filter(|task| task.template == old.template)
        };
        let has_ended = old.spec.task.restart.condition != RestartCondition::Any
            && tasks().all(|task| task.status.state != TaskState::Running);
        let may_be_migration = old.spec.labels.contains_key(skep_proto::spec::STACK_LABEL)
            && !old.spec.is_scheduled()
            && (old.spec.mode.is_job() || has_ended);
        if self.bounds.images.is_empty()
            || !may_be_migration
            || !(old.spec.runs_once() || new.runs_once())
        {
            return ServiceSpec::clone(&old.spec);
        }

        // An older client sends the health check and the restart policy of the file.
        *new = new.to_run_once();
        let mut base = old.spec.to_run_once();
        base.task.force = new.task.force;
        base
    }
}
