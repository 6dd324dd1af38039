//! Takes the desired state of a stack from its client. All of it is tried on a copy of the state, so that a stack is refused
//! before its first change. Networks, secrets and configs are then stored, and the services are staged for the leader.

mod draft;
mod request;
mod specs;

use skep_proto::ids::RequestId;
use skep_proto::level::Feature;
use skep_proto::wire;
use tonic::{Code, Status, Streaming};

use self::draft::{Draft, Refusal};
use self::request::Submission;
use super::rpc::request_id;
use super::{Control, require, retry_on_conflict};
use crate::plan::MAX_ENTRY_BYTES;
use crate::record::encode_entry;
use crate::rpc::errors::outdated_client;
use crate::stacks::requests;
use crate::state::stacks::Release;
use crate::state::{Answer, Change, Entry, State};

/// The rest of an entry is for its header, and for what the record of a release gains at its submission.
const BATCH_BYTES: usize = MAX_ENTRY_BYTES / 2;

impl Control {
    /// Returns what [`Self::submit_stack`] would change, or the first change that it would refuse.
    pub(super) async fn check_stack(
        &self,
        messages: Streaming<wire::PlannedChange>,
    ) -> Result<wire::CheckChangesAnswer, Status> {
        let (submission, state) = self.read_submission(messages).await?;
        match self.draft(state, submission).await {
            Ok(draft) => Ok(draft.response),
            Err(refusal) => refused(refusal),
        }
    }

    /// Hands a deploy over to the leader. A repeated request changes nothing.
    pub(super) async fn submit_stack(
        &self,
        messages: Streaming<wire::PlannedChange>,
    ) -> Result<wire::CheckChangesAnswer, Status> {
        let (submission, _) = self.read_submission(messages).await?;
        let (stack, id) = (submission.stack.clone(), request_id(&submission.release)?);
        let announced = submission.references.clone();

        // Another call could give a new network the same subnet.
        let _turn = match submission.networks.first() {
            Some(_) => Some(self.networks.lock().await),
            None => None,
        };
        let state = self.read().await?;
        if find(&state, &stack, id)?.submitted {
            return Ok(wire::CheckChangesAnswer::default());
        }
        let mut draft = match self.draft(state, submission).await {
            Ok(draft) => draft,
            Err(refusal) => return refused(refusal),
        };
        if let Some(name) = draft.names.difference(&announced).next() {
            return Err(Status::aborted(format!(
                "{name} was changed meanwhile; deploy again"
            )));
        }

        let response = std::mem::take(&mut draft.response);
        self.store_draft(&stack, id, draft).await?;
        Ok(response)
    }

    async fn read_submission(
        &self,
        messages: Streaming<wire::PlannedChange>,
    ) -> Result<(Submission, State), Status> {
        let Some(submission) = Submission::read(messages).await? else {
            return Err(outdated_client());
        };
        let state = self.read_stack(&submission.stack).await?;
        require(&state, Feature::Releases)?;
        Ok((submission, state))
    }

    /// Commits a draft in as few entries as possible; usually one. No service changes before the last.
    async fn store_draft(&self, stack: &str, id: RequestId, draft: Draft) -> Result<(), Status> {
        let count = u32::try_from(draft.staged.len()).unwrap_or(u32::MAX);
        let staged = (0..)
            .zip(draft.staged)
            .map(|(position, staged)| requests::stage(id, position, staged));
        let changes = draft.changes.into_iter().chain(draft.removals);

        let mut batch = Vec::new();
        let mut bytes = 0;
        for next in staged.chain(changes) {
            let size = encode_entry(&Entry::new(vec![next.clone()])).len();
            if bytes > 0 && bytes + size > BATCH_BYTES {
                self.store_batch(stack, id, &std::mem::take(&mut batch), None)
                    .await?;
                bytes = 0;
            }
            batch.push(next);
            bytes += size;
        }
        if bytes > BATCH_BYTES {
            self.store_batch(stack, id, &std::mem::take(&mut batch), None)
                .await?;
        }
        self.store_batch(stack, id, &batch, Some(count)).await
    }

    /// `staged` is the number of services, if the batch is the last.
    async fn store_batch(
        &self,
        stack: &str,
        id: RequestId,
        batch: &[Change],
        staged: Option<u32>,
    ) -> Result<(), Status> {
        // The client renews its lease meanwhile.
        retry_on_conflict(|| async {
            let state = self.store.stale();
            let guard =
                requests::submit(&state, find(&state, stack, id)?, staged, self.store.now());
            let mut changes = batch.to_vec();
            let guard = guard.ok_or_else(|| lost_turn(stack))?;

            // A large content leaves no space for the record.
            let is_stage = |change: &Change| matches!(change, Change::Stack(_));
            if staged.is_some() || batch.iter().any(is_stage) {
                changes.push(guard);
            }
            let request = RequestId::new(rand::random());
            self.commit(request, Answer::Done, changes).await.map(drop)
        })
        .await
    }
}

fn find<'a>(state: &'a State, stack: &str, id: RequestId) -> Result<&'a Release, Status> {
    state
        .release_with(stack, id)
        .map(AsRef::as_ref)
        .ok_or_else(|| lost_turn(stack))
}

fn lost_turn(stack: &str) -> Status {
    Status::aborted(format!(
        "this deploy of stack {stack} has lost its turn; run it again"
    ))
}

fn refused(refusal: Refusal) -> Result<wire::CheckChangesAnswer, Status> {
    let Refusal {
        index,
        field,
        status,
    } = refusal;
    if matches!(status.code(), Code::Unavailable | Code::Aborted) {
        return Err(status);
    }
    let refusal = wire::ChangeRefusal {
        index,
        field: field.to_owned(),
        reason: status.message().to_owned(),
    };
    Ok(wire::CheckChangesAnswer {
        refusal: Some(refusal),
        ..Default::default()
    })
}
