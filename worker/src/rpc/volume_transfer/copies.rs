//! The `NodeVolumes` gRPC service: tells managers about this node's volumes, and carries out their decisions.

use std::sync::Arc;

use skep_proto::wire::node_volumes_server::NodeVolumes;
use skep_proto::wire::{self, WireId};
use tokio_util::sync::CancellationToken;
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Response, Status};

use super::{TransferServer, blocking};
use crate::volumes::{VolumeError, Volumes};

type RpcResult<T> = Result<Response<T>, Status>;

impl TransferServer {
    /// Runs a manager's request that may change the names of the volumes, and reports the new list.
    pub(super) async fn change<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Volumes) -> Result<T, VolumeError> + Send + 'static,
    ) -> Result<T, Status> {
        let inner = Arc::clone(&self.0);
        blocking(move || {
            let result = work(&inner.volumes)?;
            inner.outbox.volumes(inner.volumes.names()?);
            Ok(result)
        })
        .await
    }
}

#[tonic::async_trait]
impl NodeVolumes for TransferServer {
    async fn inspect_copies(
        &self,
        request: Request<wire::InspectCopiesRequest>,
    ) -> RpcResult<BoxStream<wire::CopyDetails>> {
        self.admit_manager(&request)?;
        let (volumes, request) = (self.0.volumes.clone(), request.into_inner());
        if volumes
            .node()
            .is_some_and(|it| it.to_bytes() != request.node)
        {
            return Err(Status::aborted("another node has this address now"));
        }
        let details = blocking(move || {
            for name in &request.outdated {
                volumes.note_outdated(name, request.index);
            }
            for current in &request.current {
                volumes.note_current(current);
            }
            let names = request.names;
            let with_uses = names.is_empty();
            let names = if with_uses { volumes.names()? } else { names };
            Ok(Vec::from_iter(
                names
                    .into_iter()
                    .filter_map(|name| details(&volumes, name, with_uses)),
            ))
        });
        Ok(Response::new(Box::pin(tokio_stream::iter(
            details.await?.into_iter().map(Ok),
        ))))
    }

    async fn set_copy_aside(
        &self,
        request: Request<wire::SetCopyAsideRequest>,
    ) -> RpcResult<wire::SetCopyAsideResponse> {
        self.admit_manager(&request)?;
        let message = request.into_inner();
        let renamed = self
            .change(move |it| it.rename_copy(&message.name, &message.new_name))
            .await?;
        Ok(Response::new(wire::SetCopyAsideResponse { renamed }))
    }

    async fn reopen_copy(
        &self,
        request: Request<wire::NodeCopyRequest>,
    ) -> RpcResult<wire::NodeCopyResponse> {
        self.admit_manager(&request)?;
        self.change(move |it| it.reopen_copy(&request.get_ref().name))
            .await?;
        Ok(Response::new(wire::NodeCopyResponse::default()))
    }

    async fn reuse_copy(
        &self,
        request: Request<wire::ReuseCopyRequest>,
    ) -> RpcResult<wire::NodeCopyResponse> {
        self.admit_manager(&request)?;
        // The copy stays if the move is cancelled while it is being read.
        let cancelled = CancellationToken::new();
        let _ends_the_reader = cancelled.clone().drop_guard();
        self.change(move |it| it.reuse_copy(request.get_ref(), &cancelled))
            .await?;
        Ok(Response::new(wire::NodeCopyResponse::default()))
    }

    async fn delete_copy(
        &self,
        request: Request<wire::NodeCopyRequest>,
    ) -> RpcResult<wire::NodeCopyResponse> {
        self.admit_manager(&request)?;
        let removed = self
            .change(move |it| it.remove_copy(&request.get_ref().name))
            .await;
        // A user is told of a container that uses it; retrying would not help.
        removed.map_err(|status| match status.code() {
            Code::Aborted => Status::failed_precondition(status.message()),
            _ => status,
        })?;
        Ok(Response::new(wire::NodeCopyResponse::default()))
    }
}

fn details(volumes: &Volumes, name: String, with_uses: bool) -> Option<wire::CopyDetails> {
    let details = volumes.copy_details(&name)?;
    let uses = details
        .uses
        .into_iter()
        .filter(|_| with_uses || details.former_node.is_some())
        .map(|(it, running)| wire::LastUse {
            service: it.service,
            slot: it.slot,
            index: it.index,
            running: running.map(WireId::to_bytes),
        });
    Some(wire::CopyDetails {
        name,
        shared: details.shared,
        plugin: details.plugin,
        local_directory: details.local_directory,
        empty: details.empty,
        closed: details.closed,
        moved_in: details.moved_in,
        last_move: details.last_move,
        uses: uses.collect(),
        outdated_at: details.outdated_at,
        former_node: details.former_node.map(WireId::to_bytes),
    })
}
