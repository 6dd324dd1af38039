//! Runs a user's command on the new copies, in a temporary service without a network. Pure.
//!
//! The command is the health check of that service, so its task counts as running once the command has succeeded.

use std::collections::BTreeMap;

use skep_proto::task::TaskState;

use super::Step;
use crate::backups::Outcome;
use crate::decision::BackupCall;
use crate::plan::attempt;
use crate::state::backups::{Restore, Script, ScriptStage};
use crate::state::owners::restore_job;

const UNCHANGED: &str = "the service keeps its data";

impl Step<'_> {
    fn enter_script(&self, stage: ScriptStage) -> Restore {
        let script = self.restore.script.clone();
        Restore {
            script: script.map(|script| Script { stage, ..script }),
            fetch_time: self.fetch_time(),
            ..self.enter(self.restore.phase)
        }
    }

    pub(super) fn start_script(&mut self, copies: &BTreeMap<String, String>) -> Option<Restore> {
        // The command would succeed without having seen the data.
        let mut sources = self.restore.sources.keys();
        if !sources.all(|source| copies.contains_key(source)) {
            return self.fail("its node cannot run a command on the new copy; upgrade the node");
        }
        match self.start_service(copies) {
            Ok(()) => Some(self.enter_script(ScriptStage::Running)),
            Err(reason) => self.fail(&reason),
        }
    }

    pub(super) fn run_script(&mut self) -> Option<Restore> {
        let state = self.state;
        let id = restore_job(self.id, None);
        let service = state.service(id);
        if self.restore.script_stage() == Some(ScriptStage::Stopping) {
            return match service {
                Some(_) => self.remove_service(id),
                None => Some(self.enter_script(ScriptStage::Done)),
            };
        }
        if service.is_none_or(|service| service.removed.is_some()) {
            return self.fail("the service that runs the command has been removed");
        }

        let task = state.tasks_of(id).next();
        let Some(task) = task.filter(|task| task.status.state >= TaskState::Running) else {
            let reason = format!("{UNCHANGED}, because the command did not succeed in time");
            return self.await_start(task, &reason);
        };
        if state.times(task.id).running.is_none() {
            return self.fail(&format!(
                "{UNCHANGED}, because the command, which is the health check of a temporary task, has not succeeded: that task {}",
                attempt::end_of(task)
            ));
        }

        // Some servers write the changes only when they stop.
        match self.call(BackupCall::Load(self.id, task.id)) {
            Outcome::Pending => None,
            Outcome::Returned(_) => Some(self.enter_script(ScriptStage::Stopping)),
            Outcome::Failed(error) => self.fail(&error),
        }
    }
}
