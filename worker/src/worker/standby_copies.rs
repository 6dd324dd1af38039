//! The `NodeStandbyCopies` gRPC service: carries out the leader's calls for standby copies, as their source or their node.

use std::time::Duration;

use skep_proto::validate;
use skep_proto::wire::node_standby_copies_server::NodeStandbyCopies;
use skep_proto::wire::{self, WireId};
use tonic::{Request, Response, Status};

use super::Worker;
use crate::backups::Backups;
use crate::rpc::volume_transfer::TransferServer;
use crate::volumes::standby::StandbyCopy;

type RpcResult<T> = Result<Response<T>, Status>;

#[derive(Clone)]
struct StandbyServer {
    backups: Backups,
    transfer: TransferServer,
}

impl Worker {
    /// Returns the service that keeps standby copies for managers, to be served with the node's other services.
    pub fn standby_copy_service(&self, backups: Backups) -> impl NodeStandbyCopies + Clone + use<> {
        StandbyServer {
            backups,
            transfer: self.transfer.clone(),
        }
    }
}

fn invalid(error: impl std::fmt::Display) -> Status {
    Status::invalid_argument(error.to_string())
}

pub(super) fn read_copy(
    transfer: &TransferServer,
    message: Option<wire::StandbyCopy>,
) -> Result<StandbyCopy, Status> {
    let message = message.unwrap_or_default();
    if transfer.node().map(WireId::to_bytes) != Some(message.receiver) {
        return Err(Status::aborted("another node has this address now"));
    }
    for name in &message.volumes {
        validate::volume_name("volumes", name).map_err(invalid)?;
    }
    Ok(StandbyCopy {
        id: message.id,
        source: wire::id(&message.source, "source").map_err(invalid)?,
        volumes: message.volumes,
    })
}

impl StandbyServer {
    fn admit<T>(&self, request: Request<T>) -> Result<T, Status> {
        self.transfer.admit_manager(&request)?;
        Ok(request.into_inner())
    }
}

#[tonic::async_trait]
impl NodeStandbyCopies for StandbyServer {
    async fn begin_refresh(
        &self,
        request: Request<wire::StandbyRefresh>,
    ) -> RpcResult<wire::StandbyResponse> {
        let refresh = self.admit(request)?;
        let copy = read_copy(&self.transfer, refresh.copy)?;
        self.transfer.begin_refresh(copy, refresh.id).await?;
        Ok(Response::new(wire::StandbyResponse::default()))
    }

    async fn send_capture(
        &self,
        request: Request<wire::SendCaptureRequest>,
    ) -> RpcResult<wire::SendCaptureResponse> {
        let message = self.admit(request)?;
        let refresh = message.refresh.unwrap_or_default();
        let copy = read_copy(&self.transfer, refresh.copy)?;
        let target = wire::message(message.target, "target").map_err(invalid)?;

        let max_pause = Duration::from_millis(message.max_pause_ms);
        let capture = self
            .backups
            .capture_for_standby(copy.volumes.clone(), max_pause);
        let captured = capture.await?;
        if message
            .origin
            .is_none_or(|origin| origin == captured.origin)
        {
            self.transfer
                .send_capture(&copy, refresh.id, &captured.trees, target)
                .await?;
        }
        Ok(Response::new(wire::SendCaptureResponse {
            origin: captured.origin,
            pause_ms: u64::try_from(captured.pause.as_millis()).unwrap_or(u64::MAX),
        }))
    }

    async fn commit_refresh(
        &self,
        request: Request<wire::StandbyRefresh>,
    ) -> RpcResult<wire::StandbyResponse> {
        let refresh = self.admit(request)?;
        let copy = read_copy(&self.transfer, refresh.copy)?;
        self.transfer.commit_refresh(copy, refresh.id).await?;
        Ok(Response::new(wire::StandbyResponse::default()))
    }

    async fn install_standby(
        &self,
        request: Request<wire::InstallStandbyRequest>,
    ) -> RpcResult<wire::StandbyResponse> {
        let message = self.admit(request)?;
        let copy = read_copy(&self.transfer, message.copy)?;
        for volume in &message.volumes {
            for name in [&volume.name, &volume.new_name, &volume.former_name] {
                validate::volume_name("volumes", name).map_err(invalid)?;
            }
        }
        self.transfer.install_standby(copy, message.volumes).await?;
        Ok(Response::new(wire::StandbyResponse::default()))
    }

    async fn remove_standby(
        &self,
        request: Request<wire::StandbyCopy>,
    ) -> RpcResult<wire::StandbyResponse> {
        let copy = read_copy(&self.transfer, Some(self.admit(request)?))?;
        self.transfer.remove_standby(copy).await?;
        Ok(Response::new(wire::StandbyResponse::default()))
    }

    async fn end_captures(
        &self,
        request: Request<wire::EndCapturesRequest>,
    ) -> RpcResult<wire::EndCapturesResponse> {
        let message = self.admit(request)?;
        let copy = read_copy(&self.transfer, message.copy)?;
        if !message.keeps_staging {
            self.backups.discard_standby_staging(&copy.volumes).await?;
        }
        let origin = self.transfer.end_captures(copy).await?;
        Ok(Response::new(wire::EndCapturesResponse { origin }))
    }
}
