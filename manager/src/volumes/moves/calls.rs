//! The calls that carry out the steps of a volume move on its nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::volume_move::VolumeMove;
use skep_proto::wire::VolumeStep;
use skep_proto::wire::node_volumes_client::NodeVolumesClient;
use skep_proto::wire::volume_transfer_client::VolumeTransferClient;
use skep_proto::wire::{self, WireId};
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::transport::Channel;

use crate::decision::{MoveStep, Output};
use crate::raft_store::RaftStore;
use crate::state::volumes::aside_name;
use crate::streams::NodeChannels;
use crate::volumes::moves;

/// Passes over a volume that is in use. Another one follows only if the last sent more than [`SMALL_PASS`] bytes.
const LIVE_PASSES: usize = 3;
const SMALL_PASS: u64 = 64 << 20;
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a transfer may make no progress. Syncing a large copy to disk shows none.
const STALL_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The target shows none either while it reads its copy after a pass. It gets the time for that at this many bytes per second.
const SLOWEST_READ: u64 = 10 << 20;

/// The progress of the running transfers, by move. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Transfers(Arc<Mutex<BTreeMap<u64, wire::VolumeProgress>>>);

impl Transfers {
    pub(crate) fn get(&self, id: u64) -> Option<wire::VolumeProgress> {
        self.0.lock().get(&id).cloned()
    }
}

/// Drops the progress of a move when its step ends or is cancelled.
struct ProgressGuard<'a>(&'a Transfers, u64);

impl Drop for ProgressGuard<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

fn no_response() -> Status {
    Status::deadline_exceeded("a node did not respond in time")
}

pub(crate) struct MoveCalls {
    store: RaftStore,
    nodes: NodeChannels,
    transfers: Transfers,
}

impl MoveCalls {
    pub(crate) fn new(store: RaftStore, nodes: NodeChannels, transfers: Transfers) -> Self {
        Self {
            store,
            nodes,
            transfers,
        }
    }

    pub(crate) async fn perform(
        &self,
        record: &VolumeMove,
        step: MoveStep,
    ) -> Result<Output, Status> {
        let _progress = ProgressGuard(&self.transfers, record.id);
        match step {
            MoveStep::Copy => self.copy(record).await.map(|()| Output::PhaseDone),
            MoveStep::Finish => self.finish(record).await.map(|()| Output::PhaseDone),
            MoveStep::Install => self
                .step(record, VolumeStep::Install)
                .await
                .map(|_| Output::Nothing),
            MoveStep::Discard => self
                .step(record, VolumeStep::Discard)
                .await
                .map(|_| Output::Nothing),
            MoveStep::Reopen => self
                .step(record, VolumeStep::Reopen)
                .await
                .map(|_| Output::PhaseDone),
            MoveStep::Retire => {
                self.clean_up(record, &[(record.from, VolumeStep::Retire)])
                    .await
            }
            MoveStep::CleanUp => {
                let steps = [
                    (record.to, VolumeStep::Discard),
                    (record.from, VolumeStep::Reopen),
                ];
                self.clean_up(record, &steps).await
            }
        }
    }

    async fn copy(&self, record: &VolumeMove) -> Result<(), Status> {
        self.reuse_old_copies(record).await?;
        let names = self.step(record, VolumeStep::Expect).await?;
        for _ in 0..LIVE_PASSES {
            let mut sent = 0u64;
            for name in &names {
                sent = sent.saturating_add(self.send(record, name, false).await?);
            }
            if sent <= SMALL_PASS {
                break;
            }
        }
        Ok(())
    }

    /// Has the target reuse or rename the old copies that an earlier move left there, and waits until its list shows that.
    async fn reuse_old_copies(&self, record: &VolumeMove) -> Result<(), Status> {
        for name in &record.volumes {
            let replaced = || moves::replaced_by(&self.store.stale(), record, name);
            let Some(left_by) = replaced() else { continue };
            let last_move = timeout(STEP_TIMEOUT, self.last_move(record.from, name))
                .await
                .map_err(|_| no_response())??;
            let message = wire::ReuseCopyRequest {
                name: name.clone(),
                left_by,
                same_volume: last_move == Some(left_by),
                new_name: aside_name(name, self.store.stale().applied()),
            };
            // It takes as long as one read of the copy. A cancellation or the loss of a node ends the step.
            let channel = self.nodes.open(record.to).await?;
            NodeVolumesClient::new(channel).reuse_copy(message).await?;
            let mut changes = self.store.watch();
            let unlisted =
                async { while replaced().is_some() && changes.changed().await.is_ok() {} };
            timeout(STEP_TIMEOUT, unlisted).await.map_err(|_| {
                Status::unavailable(format!("the target still lists its old copy of {name}"))
            })?;
        }
        Ok(())
    }

    /// Returns the last move that has verified a node's copy.
    async fn last_move(&self, node: NodeId, name: &str) -> Result<Option<u64>, Status> {
        let message = wire::InspectCopiesRequest {
            names: vec![name.to_owned()],
            node: skep_proto::wire::WireId::to_bytes(node),
            ..Default::default()
        };
        let mut client = NodeVolumesClient::new(self.nodes.open(node).await?);
        let mut details = client.inspect_copies(message).await?.into_inner();
        let details = details.message().await?;
        let details =
            details.ok_or_else(|| Status::not_found(format!("the source has no volume {name}")))?;
        Ok(details.last_move)
    }

    async fn finish(&self, record: &VolumeMove) -> Result<(), Status> {
        self.step(record, VolumeStep::Seal).await?;
        for name in self.step(record, VolumeStep::Expect).await? {
            self.send(record, &name, true).await?;
        }
        Ok(())
    }

    async fn clean_up(
        &self,
        record: &VolumeMove,
        steps: &[(NodeId, VolumeStep)],
    ) -> Result<Output, Status> {
        let (mut is_complete, mut retired) = (true, Vec::new());
        for (node, step) in steps {
            let state = self.store.stale();
            let (is_member, is_down) = (state.node(*node).is_some(), state.is_down(*node));
            drop(state);

            if is_member && is_down {
                is_complete = false;
            } else if is_member {
                retired.extend(self.step(record, *step).await?);
            }
        }
        Ok(if is_complete {
            Output::CleanedUp(retired)
        } else {
            Output::Nothing
        })
    }

    async fn connect(&self, node: NodeId) -> Result<VolumeTransferClient<Channel>, Status> {
        self.nodes.open(node).await.map(VolumeTransferClient::new)
    }

    pub(crate) async fn shared_volumes(&self, node: &Node) -> Result<Vec<String>, Status> {
        let call = async {
            self.connect(node.id)
                .await?
                .shared_volumes(wire::SharedVolumesRequest {})
                .await
        };
        match timeout(STEP_TIMEOUT, call)
            .await
            .unwrap_or_else(|_| Err(no_response()))
        {
            Ok(response) => Ok(response.into_inner().names),
            Err(status) => Err(Status::failed_precondition(format!(
                "cannot move volumes: {}",
                status.message()
            ))),
        }
    }

    /// Runs a step on the node that it is for.
    async fn step(&self, record: &VolumeMove, step: VolumeStep) -> Result<Vec<String>, Status> {
        let (node, peer) = match step {
            VolumeStep::Seal | VolumeStep::Retire | VolumeStep::Reopen => (record.from, record.to),
            _ => (record.to, record.from),
        };
        let message = wire::VolumeStepRequest {
            id: record.id,
            step: step.into(),
            volumes: record.volumes.clone(),
            peer: peer.to_bytes(),
            peer_name: moves::host(&self.store.stale(), peer),
        };
        let call = async { self.connect(node).await?.step(message).await };
        let response = timeout(STEP_TIMEOUT, call)
            .await
            .map_err(|_| no_response())?;
        Ok(response?.into_inner().names)
    }

    /// Has the source send a volume, and returns how many bytes that took.
    async fn send(&self, record: &VolumeMove, name: &str, verify: bool) -> Result<u64, Status> {
        let target = self
            .store
            .stale()
            .node(record.to)
            .and_then(|node| node.listen_addr());
        let message = wire::SendVolumeRequest {
            id: record.id,
            name: name.to_owned(),
            target: target.map(Into::into),
            verify,
        };
        let call = async { self.connect(record.from).await?.send_volume(message).await };
        let mut reports = timeout(STEP_TIMEOUT, call)
            .await
            .map_err(|_| no_response())??
            .into_inner();
        let mut advanced = Instant::now();
        loop {
            let report = timeout(STEP_TIMEOUT, reports.message())
                .await
                .map_err(|_| no_response())??;
            let report =
                report.ok_or_else(|| Status::unavailable("the source ended the transfer"))?;
            if report.finished {
                return Ok(report.sent);
            }
            let limit = STALL_TIMEOUT + Duration::from_secs(report.total / SLOWEST_READ);
            if self.transfers.0.lock().insert(record.id, report.clone()) != Some(report) {
                advanced = Instant::now();
            } else if advanced.elapsed() > limit {
                return Err(Status::deadline_exceeded(format!(
                    "the transfer made no progress for {limit:?}"
                )));
            }
        }
    }
}
