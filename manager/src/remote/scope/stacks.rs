//! What a deploy token needs for a stack: its deploys take turns, and its migrations run once.

use skep_proto::limits::IMAGE;
use skep_proto::service::Service;
use skep_proto::spec::{RestartCondition, STACK_LABEL, ServiceSpec};
use skep_proto::task::TaskState;
use skep_proto::wire;
use skep_proto::wire::planned_change::Change;
use tonic::Status;
use tonic::codegen::Bytes;

use super::{
    Bearer, base_revision, digest_check, framed, has_other_login, malformed, next_message,
};
use crate::rpc::limits;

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

    /// Passes on the services of a stack, each within the bounds.
    pub(super) fn submission(&self, mut bytes: &[u8]) -> Result<Bytes, Status> {
        let mut sent = Vec::new();
        while !bytes.is_empty() {
            let mut message: wire::PlannedChange = next_message(&mut bytes)?;
            match &mut message.change {
                Some(Change::Start(start)) => {
                    self.check_stack(&start.stack)?;
                    if !start.images_from.is_empty() {
                        return Err(
                            self.refused("may not use --images-from; that needs a stack token")
                        );
                    }
                    let release = wire::request_id(&start.release).ok();
                    let release = release.and_then(|id| self.state.release_with(&start.stack, id));
                    // The services have moved on since the first request, and the leader reads nothing more.
                    if release.is_some_and(|release| release.submitted) {
                        bytes = &[];
                    }
                }
                Some(Change::Service(service)) => self.planned_service(service)?,
                _ => return Err(self.refused("may only update existing services")),
            }
            sent.extend(framed(&message));
        }
        Ok(sent.into())
    }

    /// An unchanged service is no reason to refuse its stack, so what the token may not do to one is left out.
    fn planned_service(&self, planned: &mut wire::PlannedService) -> Result<(), Status> {
        let mut new: ServiceSpec =
            wire::message(planned.spec.clone(), "spec").map_err(malformed)?;
        let old = self.service(&new.name)?;
        if old.spec.name != new.name {
            return Err(self.refused("may only update existing services"));
        }
        limits::check(IMAGE, "IMAGE", new.task.container.image.name.len())?;
        planned.revision = Some(base_revision(&old, planned.revision)?);
        planned.keeps_files = true;

        let is_edited = new != *old.spec;
        let mut base = ServiceSpec::clone(&old.spec);
        if planned.migration.is_some() && self.may_run_again(&old) {
            (new, base) = (new.to_run_once(), base.to_run_once());
        } else if planned.migration.take().is_some() {
            planned.warning = format!(
                "token \"{}\" may not run the migration {} again",
                self.name, new.name
            );
        }
        if planned.follows_tag {
            new.task.container.image.digest = None;
        }

        let has_other_login = has_other_login(&old, &new, planned.registry_auth.as_ref());
        match self.check_spec(
            &base,
            &new,
            has_other_login,
            digest_check(planned.no_resolve_image),
        ) {
            Err(status) if !is_edited => {
                planned.warning = format!(
                    "the image of service {} is left unchanged: {}",
                    new.name,
                    status.message()
                );
                (planned.follows_tag, planned.registry_auth) = (false, None);
                Ok(())
            }
            checked => checked.map_err(|status| {
                Status::permission_denied(format!("{}: {}", new.name, status.message()))
            }),
        }
    }

    /// A token that may change the image of a migration may also let it run once, and run it again.
    fn may_run_again(&self, old: &Service) -> bool {
        let mut tasks = self
            .state
            .tasks_of(old.id)
            .filter(|task| task.template == old.template);
        let has_ended = old.spec.task.restart.condition != RestartCondition::Any
            && tasks.all(|task| task.status.state != TaskState::Running);
        !self.bounds.images.is_empty()
            && old.spec.labels.contains_key(STACK_LABEL)
            && !old.spec.is_scheduled()
            && (old.spec.mode.is_job() || has_ended)
    }
}
