//! The `IncomingVolumes` gRPC service and its client: the target of a move tells the source what it has already.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use skep_proto::channel;
use skep_proto::wire;
use skep_proto::wire::incoming_volumes_client::IncomingVolumesClient;
use skep_proto::wire::incoming_volumes_server::IncomingVolumes;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Response, Status};

use super::{Grant, QUEUED_CHUNKS, TransferServer, blocking};
use crate::volumes::transfer::pages::MAX_PAGED_BLOCKS;
use crate::volumes::transfer::read::Pass;
use crate::volumes::transfer::sent::Sent;
use crate::volumes::transfer::{blocks, interrupted};

/// Limits the memory that a target can make its source use. It is 2 TiB of large files.
const MAX_BLOCKS: u64 = 1 << 23;

impl TransferServer {
    /// Returns what the target has of a volume, or nothing if it cannot tell.
    pub(super) async fn blocks_on_target(
        &self,
        request: &wire::SendVolumeRequest,
        target: SocketAddr,
        pass: &Pass,
    ) -> Result<Sent, Status> {
        let mut client = IncomingVolumesClient::new(self.connect(target).await?);
        let message = wire::ListBlocksRequest {
            id: request.id,
            name: request.name.clone(),
        };
        let listed = async {
            let mut stream = client.list_blocks(message).await?.into_inner();
            let (mut sent, mut count) = (Sent::default(), 0);
            while let Some(mut response) = stream.message().await? {
                count += response.blocks.len() as u64;
                if count > MAX_BLOCKS {
                    return Ok(Sent::default());
                }
                if count > MAX_PAGED_BLOCKS {
                    for block in &mut response.blocks {
                        block.page_hashes.clear();
                    }
                }
                pass.done.store(response.done, Ordering::Relaxed);
                sent.add(&response);
            }
            Ok(sent)
        };
        listed.await.or_else(|status: Status| match status.code() {
            // The copy cannot be read. A full transfer replaces every file.
            Code::FailedPrecondition => Ok(Sent::default()),
            _ => Err(status),
        })
    }
}

#[tonic::async_trait]
impl IncomingVolumes for TransferServer {
    async fn list_blocks(
        &self,
        request: Request<wire::ListBlocksRequest>,
    ) -> Result<Response<BoxStream<wire::ListBlocksResponse>>, Status> {
        let caller = channel::caller(&request)?.node;
        let message = request.into_inner();
        let Grant {
            revoked, standby, ..
        } = self.grant(caller, message.id, &message.name)?;
        let (responses, stream) = mpsc::channel(QUEUED_CHUNKS);
        let (volumes, queue, runtime) =
            (self.0.volumes.clone(), responses.clone(), Handle::current());
        let listed = blocking(move || {
            // A source that has vanished must not hold up the next transfer.
            let mut emit = |response| {
                let queued = revoked.run_until_cancelled(queue.send(Ok(response)));
                let queued = runtime.block_on(queued).and_then(Result::ok);
                queued.ok_or_else(interrupted)
            };
            match &standby {
                Some(copy) => volumes.list_standby_blocks(copy, &message, &mut emit),
                None => blocks::list(&volumes, &message, &mut emit),
            }
        });
        tokio::spawn(async move {
            if let Err(status) = listed.await {
                // The source may be gone.
                let _ = responses.send(Err(status)).await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }
}
