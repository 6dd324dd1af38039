//! Has a dump loaded in a temporary service, and verified in another. The copies then go the way of downloaded ones. Pure.

use skep_proto::task::TaskState;

use super::Step;
use crate::backups::Outcome;
use crate::decision::{BackupCall, BackupOutput};
use crate::plan::attempt;
use crate::state::backups::{DumpStage, Restore};
use crate::state::owners::restore_job;

impl Step<'_> {
    pub(super) fn next_stage(&self) -> Restore {
        Restore {
            dump: self.restore.dump.map(DumpStage::next),
            fetch_time: self.fetch_time(),
            ..self.enter(self.restore.phase)
        }
    }

    pub(super) fn load(&mut self, stage: DumpStage) -> Option<Restore> {
        let state = self.state;
        let id = restore_job(self.id, Some(stage));
        if matches!(stage, DumpStage::Stopping | DumpStage::Finishing) {
            return match state.service(id) {
                Some(_) => self.remove_service(id),
                None => Some(self.next_stage()),
            };
        }

        if state
            .service(id)
            .is_none_or(|service| service.removed.is_some())
        {
            return self.fail("the service that loads the dump has been removed");
        }
        // The node stops the task after the load, so only the node knows whether an exit is a failure.
        let task = state.tasks_of(id).next();
        if let Some(task) = task.filter(|task| task.status.state >= TaskState::Running) {
            let call = BackupCall::Load(self.id, task.id);
            return match self.call(call.clone()) {
                Outcome::Pending => self.note_obstacle(call),
                Outcome::Returned(&BackupOutput::Loaded(missing_bytes)) => Some(Restore {
                    missing_bytes,
                    ..self.next_stage()
                }),
                Outcome::Returned(_) => Some(self.next_stage()),
                Outcome::Failed(error)
                    if task.status.state.ended() && task.status.state != TaskState::Complete =>
                {
                    self.fail(&format!(
                        "{error}; the task that loads the dump {}",
                        attempt::end_of(task)
                    ))
                }
                Outcome::Failed(error) => self.fail(&error),
            };
        }

        let reason = if stage.verifies() {
            "a task on the loaded data did not pass its check in time"
        } else {
            "a task on empty volumes did not become healthy in time, so the dump was not loaded"
        };
        self.await_start(task, reason)
    }
}
