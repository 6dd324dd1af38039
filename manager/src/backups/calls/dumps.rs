//! Names the tasks and the commands for dumps and their loads.

use std::time::Duration;

use skep_proto::ids::{NodeId, RequestId, TaskId};
use skep_proto::level::Feature;
use skep_proto::task::{Slot, TaskState};
use skep_proto::wire::{self, WireId};
use tonic::{Code, Status};

use super::{BackupCalls, node_restore, outdated};
use crate::backups::{sources, switch};
use crate::decision::BackupOutput;
use crate::plan::volume_home::is_live;
use crate::state::State;
use crate::state::backups::{DumpStage, Part, Phase, ScriptStage};

/// The first call repeats a failing load command only for this long, so that the user sees why the second one waits.
const FIRST_START_TIMEOUT: Duration = Duration::from_secs(5);

/// The percentage by which the dump after a load may be smaller. Dumps of the same data differ a little: a load gives
/// PostgreSQL's objects other IDs, and another order compresses differently.
const DEFAULT_TOLERANCE: u32 = 2;

/// Returns `None` if the files of the part are saved.
pub(crate) fn command(
    state: &State,
    name: &str,
    part: &Part,
) -> Result<Option<wire::TaskCommand>, Status> {
    let Some((service, node)) = state.service_named(name).zip(part.node) else {
        return Ok(None);
    };
    let Some(command) = sources::dump_command(service) else {
        return Ok(None);
    };
    // The run may have begun before the service had the command, with several databases in one part.
    if !sources::parts(state, service)
        .iter()
        .any(|now| now.node == part.node && now.sources == part.sources)
    {
        return Err(Status::failed_precondition(
            "the service or its data has changed meanwhile; start again",
        ));
    }

    let can_save_both = state
        .node(node)
        .is_some_and(|node| Feature::SlotData.is_at(node.description.level));
    if !can_save_both && !sources::beside_dump(state, service, part).is_empty() {
        return Err(Status::failed_precondition(format!(
            "node {} cannot save files beside a dump; upgrade it",
            state.host(node)
        )));
    }

    let is_in_part = |slot| match slot {
        Slot::Replica(number) => part.slots.contains(&number.to_string()),
        Slot::Node(id) => id == node,
    };
    let live = Vec::from_iter(
        state
            .tasks_of(service.id)
            .filter(|task| is_live(task) && is_in_part(task.slot)),
    );
    let reason = "a dump needs a running task, and there is none";
    match live
        .iter()
        .find(|task| task.node == Some(node) && task.status.state == TaskState::Running)
    {
        Some(task) => Ok(Some(wire::TaskCommand {
            task: task.id.to_bytes(),
            command: command.to_owned(),
        })),
        None if live.is_empty() => Err(Status::failed_precondition(reason)),
        None => Err(Status::aborted(reason)),
    }
}

impl BackupCalls {
    async fn save_after_script(
        &self,
        node: NodeId,
        restore: wire::NodeRestore,
        task: TaskId,
    ) -> Result<BackupOutput, Status> {
        let request = wire::LoadDumpRequest {
            restore: Some(restore),
            load: Some(wire::TaskCommand {
                task: task.to_bytes(),
                command: String::new(),
            }),
            after_script: true,
            ..Default::default()
        };
        self.await_node(node).await?;
        self.client(node).await?.load_dump(request).await?;
        Ok(BackupOutput::Done)
    }

    pub(super) async fn load(
        &self,
        state: State,
        id: RequestId,
        task: TaskId,
        is_retry: bool,
    ) -> Result<BackupOutput, Status> {
        let (node, message) = node_restore(&state, id, Phase::Fetching)?;
        let restore = state.restores().get(&id).ok_or_else(outdated)?;
        if restore.script_stage() == Some(ScriptStage::Running) {
            drop(state);
            return self.save_after_script(node, message, task).await;
        }
        let commands = state.service_named(&restore.service).and_then(|service| {
            let dump = service.spec.options().backup.dump.as_ref()?;
            Some((&dump.load, &dump.command, dump.tolerance))
        });
        let (command, dump_command, tolerance) =
            commands.ok_or_else(|| Status::failed_precondition(switch::NO_LOAD_COMMAND))?;

        let mut start_timeout = restore.start_timeout;
        if is_retry {
            self.await_node(node).await?;
        } else {
            start_timeout = start_timeout.min(FIRST_START_TIMEOUT);
        }

        let mut session = self.transfer_session(&state, Some(node), false).await?;
        let request = wire::LoadDumpRequest {
            repository: session.repository,
            restore: Some(message),
            snapshot: restore.backup.clone(),
            load: Some(wire::TaskCommand {
                task: task.to_bytes(),
                command: command.to_owned(),
            }),
            start_timeout_ms: wire::millis(start_timeout),
            dump_command: dump_command.to_owned(),
            verify: restore.dump.is_some_and(DumpStage::verifies),
            after_script: false,
            tolerance: tolerance.unwrap_or(DEFAULT_TOLERANCE),
        };
        drop(state);

        match session.client.load_dump(request).await {
            Err(status) if is_retry && status.code() == Code::Aborted => {
                Err(Status::failed_precondition(status.message()))
            }
            loaded => Ok(BackupOutput::Loaded(loaded?.get_ref().missing_bytes)),
        }
    }
}
