//! The calls for the check of the repository, and for scheduled drills.

use std::sync::Arc;

use skep_proto::ids::RequestId;
use skep_proto::wire;
use tonic::{Code, Status};

use super::{BackupCalls, outdated};
use crate::backups::{check, proof};
use crate::decision::BackupOutput;
use crate::state::backups::Edit;
use crate::state::{BackupChange, State};

impl BackupCalls {
    pub(super) async fn check(&self, state: State, is_retry: bool) -> Result<BackupOutput, Status> {
        let mut session = self.transfer_session(&state, None, is_retry).await?;
        let check = state.backup_check().ok_or_else(outdated)?;
        let parts = check::parts(check);
        let request = wire::CheckRepositoryRequest {
            repository: session.repository,
            part: check.passes % parts + 1,
            parts,
        };
        drop(state);

        match session.client.check_repository(request).await {
            // A user's `backup rm` can fail one attempt. A third would only download the same data again.
            Err(status) if is_retry && status.code() == Code::Internal => {
                Err(Status::failed_precondition(status.message()))
            }
            checked => checked.map(|_| BackupOutput::Done),
        }
    }

    pub(super) async fn plan_drill(
        &self,
        state: State,
        service: &str,
    ) -> Result<BackupOutput, Status> {
        let listing = self
            .transfer_session(&state, None, false)
            .await?
            .list()
            .await?;
        // An update or a reboot may be in the way for a moment.
        let drill = proof::plan(&self.store.stale(), &listing, service, self.store.now())
            .map_err(|refusal| Status::aborted(refusal.to_string()))?;
        let edit = Edit::Restore(RequestId::new(rand::random()), Some(Arc::new(drill)));
        Ok(BackupOutput::Planned(BackupChange(edit)))
    }
}
