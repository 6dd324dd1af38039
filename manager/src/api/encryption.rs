//! The `Encryption` gRPC service.

use skep_proto::ids::RequestId;
use skep_proto::wire;
use skep_proto::wire::encryption_server::Encryption;
use tonic::{Request, Response, Status};

use super::{Control, retry_on_conflict};
use crate::plan::encryption;
use crate::rpc::errors;
use crate::state::Answer;

#[tonic::async_trait]
impl Encryption for Control {
    async fn get_encryption(
        &self,
        _: Request<wire::GetEncryptionRequest>,
    ) -> Result<Response<wire::GetEncryptionResponse>, Status> {
        let state = self.read().await?;
        let setting = state.encryption();
        Ok(Response::new(wire::GetEncryptionResponse {
            enabled: setting.enabled,
            complete: setting.next_stage().is_none(),
            sends_encrypted: setting.stage.sends_encrypted(),
            waits_for: encryption::waits_for(&state, &self.live.encryption_reports()),
        }))
    }

    async fn set_encryption(
        &self,
        request: Request<wire::SetEncryptionRequest>,
    ) -> Result<Response<wire::SetEncryptionResponse>, Status> {
        let message = request.into_inner();
        let id = wire::request_id(&message.request).map_err(|error| errors::malformed(&error))?;
        retry_on_conflict(|| self.store_encryption(id, message.enabled)).await?;
        Ok(Response::new(wire::SetEncryptionResponse::default()))
    }
}

impl Control {
    async fn store_encryption(&self, request: RequestId, enabled: bool) -> Result<(), Status> {
        let state = self.read().await?;
        if state.answered(request).is_some() {
            return Ok(());
        }

        let change = encryption::request(&state, enabled)
            .map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
        if let Some(change) = change {
            self.commit(request, Answer::Done, vec![change]).await?;
        }
        Ok(())
    }
}
