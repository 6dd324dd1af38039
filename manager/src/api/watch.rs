//! Streams the progress of a service: its current state first, then each change.

use std::time::Duration;

use skep_proto::ids::ServiceId;
use skep_proto::rollout::Request;
use skep_proto::wire;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::codegen::BoxStream;

use super::conceal::Values;
use super::{Control, show};
use crate::access::Access;
use crate::rpc::errors;

/// Number of snapshots buffered for a slow watcher. Intermediate states are skipped, never queued.
const SEND_BUFFER: usize = 1;
/// Minimum interval between snapshots: short enough to look live, long enough to make a thousand watchers cheap.
pub(super) const MIN_INTERVAL: Duration = Duration::from_millis(20);

/// A stream of progress snapshots.
pub(super) type ProgressStream = BoxStream<wire::ServiceProgress>;

impl Control {
    /// Streams snapshots of a service, each different from the previous one. The stream ends when the watcher
    /// disconnects, the service is removed, or this manager loses leadership.
    pub(super) async fn snapshots(
        &self,
        req: wire::WatchServiceRequest,
    ) -> Result<ProgressStream, Status> {
        let request = wire::optional(req.rollout, "rollout");
        let request: Option<Request> = request.map_err(|error| errors::malformed(&error))?;
        let state = self.read().await?;
        let service = Access::current(&state)?.service(&req.reference)?.id;
        let values = Values::current(&state);
        let (sender, receiver) = mpsc::channel(SEND_BUFFER);
        let control = self.clone();
        tokio::spawn(async move {
            let result = tokio::select! {
                result = control.send_snapshots(service, request, values, &sender) => result,
                () = control.live.ended() => Some(crate::rpc::forward::no_leader()),
                () = sender.closed() => None,
            };
            if let Some(status) = result {
                // Sending fails only if the watcher has disconnected.
                drop(sender.send(Err(status)).await);
            }
        });
        Ok(Box::pin(ReceiverStream::new(receiver)))
    }

    async fn send_snapshots(
        &self,
        service: ServiceId,
        request: Option<Request>,
        values: Values,
        sender: &mpsc::Sender<Result<wire::ServiceProgress, Status>>,
    ) -> Option<Status> {
        let mut changes = self.store.watch();
        let mut reports = self.live.proxies().watch_reports();
        let mut last = None;
        loop {
            let state = changes.borrow_and_update().state.clone();
            let Some(it) = state.service(service).filter(|it| it.removed.is_none()) else {
                return Some(Status::not_found("the service was removed meanwhile"));
            };
            reports.mark_unchanged();
            let judged = request.map(|request| self.outcome(&state, it, request));
            let (judged, wake_at) = judged.unzip();
            let mut snapshot = wire::ServiceProgress {
                outcome: judged.map(Into::into),
                ..show::progress(&state, &self.live, it, self.view().conditions())
            };
            values.in_service(&mut snapshot.service);
            if last.as_ref() != Some(&snapshot) {
                sender.send(Ok(snapshot.clone())).await.ok()?;
                last = Some(snapshot);
            }
            tokio::time::sleep(MIN_INTERVAL).await;
            match wake_at.flatten().map(|at| at.since(self.store.now())) {
                Some(left) => tokio::select! {
                    changed = changes.changed() => changed.ok()?,
                    Ok(()) = reports.changed(), if state.is_routed(service) => {}
                    () = tokio::time::sleep(left) => {}
                },
                None => changes.changed().await.ok()?,
            }
        }
    }
}
