//! Events of scheduled jobs. They are updates of the service. Pure.

use skep_proto::event::{Action, EventKind};
use skep_proto::service::Service;

use super::{PendingEvent, Recording};
use crate::state::{Entry, Job, RunStatus, State};

impl State {
    pub(in crate::state) fn record_job_events(
        &mut self,
        service: &Service,
        old: &Job,
        new: &Job,
        entry: &Entry,
    ) {
        if self.journal.recording == Recording::Off {
            return;
        }
        let spec = &service.spec;
        let event = || {
            PendingEvent::new(EventKind::Service, Action::Update, service.id, &spec.name)
                .labels(&spec.labels)
        };
        if old.suspended != new.suspended {
            self.keep(
                event().turned("suspended", old.suspended, new.suspended),
                entry,
            );
        }
        for run in new.runs.iter().filter(|it| !old.runs.contains(it)) {
            let status = match run.status {
                RunStatus::Queued => continue,
                RunStatus::Running => "running",
                RunStatus::Succeeded => "succeeded",
                RunStatus::Failed => "failed",
                RunStatus::TimedOut => "timed_out",
                RunStatus::Replaced => "replaced",
                RunStatus::Skipped => "skipped",
            };
            let event = event().attr("run", run.number).attr("run.status", status);
            self.keep(event.attr("reason", &run.message), entry);
        }
    }
}
