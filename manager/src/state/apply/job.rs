//! Applies a change to the record of a scheduled job. Pure.

use std::sync::Arc;

use skep_proto::ids::ServiceId;
use skep_proto::task::Slot;

use crate::state::{ApplyError, Entry, Job, Mark, State};

impl State {
    /// The check of the version keeps two leaders, or a repeated entry, from starting a run twice.
    pub(super) fn put_job(
        &mut self,
        id: ServiceId,
        job: &Job,
        entry: &Entry,
    ) -> Result<(), ApplyError> {
        let service = self
            .service(id)
            .filter(|it| it.removed.is_none() && it.spec.is_scheduled());
        let object = format!("scheduled job {id}");
        let Some(service) = service.cloned() else {
            return Err(ApplyError::Missing { object });
        };
        let old = self.job(id).cloned().unwrap_or_default();
        let (made_from, current) = (job.version, old.version);
        if made_from != current {
            return Err(ApplyError::Stale {
                object,
                made_from,
                current,
            });
        }
        for run in job
            .running()
            .filter(|run| old.running().all(|it| it.number != run.number))
        {
            // Each run has all the restart attempts.
            let slots: Vec<Slot> = self.tasks_of(id).map(|it| it.slot).collect();
            for slot in slots.into_iter().filter(|it| run.has(*it)) {
                self.restarts.remove(&(id, slot));
            }
        }
        let version = self.meta.index;
        self.load_job(
            id,
            Arc::new(Job {
                version,
                ..job.clone()
            }),
        );
        self.marks.insert(Mark::Service(id), version);
        self.record_job_events(&service, &old, job, entry);
        Ok(())
    }
}
