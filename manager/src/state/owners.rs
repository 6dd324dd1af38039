//! Work that runs once belongs to an owner, which alone starts it and judges its result. Pure.

use std::sync::Arc;

use skep_proto::ids::{RequestId, ServiceId};
use skep_proto::run::SERVICE_LABEL;
use skep_proto::service::{PreUpdateJob, Service};
use skep_proto::spec::{RestartCondition, ServiceSpec};

use super::State;
use super::backups::DumpStage;

/// What a job belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Owner {
    /// The update of this service waits for it (`--before-update`).
    Update(ServiceId),
    /// It is a user's command with the settings of this service (`service run`).
    Run(ServiceId),
    /// It is a migration, which the releases of its stack run.
    Release,
    /// It tests the data of this restore, loads its dump, or runs its script.
    Restore(RequestId),
}

impl Owner {
    /// Returns the service that the job is derived from, and is removed with.
    pub fn service(self) -> Option<ServiceId> {
        match self {
            Self::Update(id) | Self::Run(id) => Some(id),
            Self::Release | Self::Restore(_) => None,
        }
    }
}

/// Returns the service that a job is a run of.
pub(crate) fn run_of(job: &ServiceSpec) -> Option<ServiceId> {
    job.mode
        .is_job()
        .then(|| job.labels.get(SERVICE_LABEL)?.parse().ok())?
}

/// Returns the ID of the job of a restore: the one for a stage of its dump, or else that of its drill or its script.
pub(crate) fn restore_job(restore: RequestId, stage: Option<DumpStage>) -> ServiceId {
    ServiceId::new(stage.map_or(restore.bits(), |stage| {
        !restore.bits() ^ u128::from(stage.verifies())
    }))
}

impl State {
    /// Returns `None` for a service that a user manages. It follows from what every release has stored, so it holds
    /// during an upgrade too.
    pub(crate) fn owner(&self, job: &Service) -> Option<Owner> {
        if !job.spec.mode.is_job() && job.spec.task.restart.condition == RestartCondition::Any {
            return None;
        }
        if let Some(service) = run_of(&job.spec) {
            return Some(Owner::Run(service));
        }
        if let Some(service) = self.updated_after(job) {
            return Some(Owner::Update(service.id));
        }
        let mut restores = self.restores().iter();
        let restore = restores.find(|(id, restore)| {
            [None, restore.dump]
                .map(|stage| restore_job(**id, stage))
                .contains(&job.id)
        });
        match restore {
            Some((id, _)) => Some(Owner::Restore(*id)),
            None => self.is_migration(job).then_some(Owner::Release),
        }
    }

    /// Returns the jobs that are derived from a service, and not removed.
    pub(crate) fn jobs_of<'a>(
        &'a self,
        service: &'a Service,
    ) -> impl Iterator<Item = &'a Arc<Service>> {
        let before = service
            .update
            .as_ref()
            .and_then(|update| self.service(update.before?.job));
        let runs = self
            .runs()
            .filter(|run| run_of(&run.spec) == Some(service.id));
        before
            .into_iter()
            .chain(runs)
            .filter(|job| job.removed.is_none())
    }

    /// Returns the service whose pre-update job is `job`.
    pub(super) fn updated_after(&self, job: &Service) -> Option<&Arc<Service>> {
        let name = job.spec.name.strip_suffix(PreUpdateJob::SUFFIX)?;
        let before = |of: &Service| of.update.as_ref()?.before;
        let found = self.service_named(name);
        found.filter(|of| before(of).is_some_and(|before| before.job == job.id))
    }
}
