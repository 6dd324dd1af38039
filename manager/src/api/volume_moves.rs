//! The `VolumeMoves` gRPC service: starts, shows and cancels moves.

use std::collections::BTreeSet;

use skep_proto::ids::RequestId;
use skep_proto::node::Node;
use skep_proto::validate;
use skep_proto::volume_move::{MovePhase, VolumeMove};
use skep_proto::wire;
use tonic::{Request, Response, Status};

use super::{Control, retry_on_conflict};
use crate::rpc::resolve;
use crate::state::{Answer, Change, State};
use crate::volumes::moves::calls::MoveCalls;
use crate::volumes::moves::{self, MoveRequest};

type RpcResult<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl wire::volume_moves_server::VolumeMoves for Control {
    async fn move_volume(
        &self,
        request: Request<wire::MoveVolumeRequest>,
    ) -> RpcResult<wire::MoveVolumeAnswer> {
        let id = retry_on_conflict(|| self.start_move(request.get_ref())).await?;
        Ok(Response::new(wire::MoveVolumeAnswer { id }))
    }

    async fn get_volume_move(
        &self,
        request: Request<wire::GetVolumeMoveRequest>,
    ) -> RpcResult<wire::VolumeMoveStatus> {
        let state = self.read().await?;
        let record = moves::find(&state, request.get_ref().id).ok_or_else(|| {
            Status::not_found(
                "the move has ended; see how with: skep events --since 1h -f type=volume",
            )
        })?;
        let starting = match record.phase {
            MovePhase::Done => moves::starting(&state, record, self.store.now()),
            MovePhase::Stopping => {
                moves::stop_delay(&state, record, self.view().conditions()).map_or(Ok(0), Err)
            }
            _ => Ok(0),
        };
        Ok(Response::new(wire::VolumeMoveStatus {
            record: Some(record.into()),
            from: moves::host(&state, record.from),
            to: moves::host(&state, record.to),
            progress: self.live.transfers().get(record.id),
            starting: starting
                .as_ref()
                .map_or(0, |count| u32::try_from(*count).unwrap_or(u32::MAX)),
            task_error: starting.err().unwrap_or_default(),
        }))
    }

    async fn cancel_volume_move(
        &self,
        request: Request<wire::CancelVolumeMoveRequest>,
    ) -> RpcResult<wire::GetVolumeMoveRequest> {
        let name = &request.get_ref().name;
        check_name(name)?;
        let cancel = || async {
            let state = self.read().await?;
            let record = active(&state, name)
                .ok_or_else(|| Status::not_found(format!("volume {name} is not being moved")))?;
            if record.phase == MovePhase::Switching {
                let target = moves::host(&state, record.to);
                return Err(Status::failed_precondition(format!(
                    "too late: the copy on node {target} is authoritative; if that node is lost, remove it with: skep node rm {target}"
                )));
            }
            let change = moves::abort(&state, record, "it was cancelled", self.store.now());
            self.commit_move(change).await.map(|()| record.id)
        };
        let id = retry_on_conflict(cancel).await?;
        Ok(Response::new(wire::GetVolumeMoveRequest { id }))
    }
}

fn refusal(name: &str, reason: &str) -> Status {
    Status::failed_precondition(format!("cannot move volume {name}: {reason}"))
}

fn check_name(name: &str) -> Result<(), Status> {
    validate::volume_name("VOLUME", name)
        .map_err(|error| Status::invalid_argument(error.to_string()))
}

fn active<'a>(state: &'a State, name: &str) -> Option<&'a VolumeMove> {
    moves::all(state)
        .iter()
        .find(|record| record.phase.is_active() && record.has(name))
}

/// Returns the only node that has a volume.
fn only_holder<'a>(state: &'a State, name: &String) -> Result<&'a Node, Status> {
    match moves::holders(state, name).as_slice() {
        [] => Err(Status::not_found(format!(
            "no node has a named volume {name}"
        ))),
        [only] => Ok(only),
        several => {
            let hosts: Vec<&str> = several
                .iter()
                .map(|node| node.description.hostname.as_str())
                .collect();
            Err(Status::failed_precondition(format!(
                "several nodes have a volume {name} ({}); choose one with --from",
                hosts.join(", ")
            )))
        }
    }
}

impl Control {
    /// Returns the id of the move that does what `message` requests, or `None` if none is needed.
    async fn start_move(&self, message: &wire::MoveVolumeRequest) -> Result<Option<u64>, Status> {
        let state = self.read().await?;
        let node = |reference: &str| {
            (!reference.is_empty())
                .then(|| resolve::node(&state, reference))
                .transpose()
        };
        let (from, to) = (node(&message.from)?, node(&message.to)?.map(|node| node.id));
        let same = |record: &&VolumeMove| {
            let nodes = from.as_ref().is_none_or(|from| from.id == record.from)
                && to.is_none_or(|to| to == record.to);
            let volume = record.has(&message.name) || message.name.is_empty() && from.is_some();
            record.id == message.id || record.phase.is_active() && nodes && volume
        };
        if let Some(record) = moves::all(&state).iter().find(same) {
            if record.phase == MovePhase::Aborting
                && record.id != message.id
                && !state.is_down(record.from)
            {
                // Clients repeat the request after this code.
                return Err(Status::unavailable(format!(
                    "an earlier move of {} is still being cancelled",
                    record.volumes.join(", ")
                )));
            }
            return Ok(Some(record.id));
        }
        if from.is_none() || !message.name.is_empty() {
            check_name(&message.name)?;
        }
        let from = match &from {
            Some(from) => from,
            None => only_holder(&state, &message.name)?,
        };
        let arrived = moves::holders(&state, &message.name)
            .iter()
            .any(|holder| holder.id == from.id);
        if to == Some(from.id) && arrived && active(&state, &message.name).is_none() {
            return Ok(None);
        }
        // A node without such volumes need not be reachable.
        if message.name.is_empty() && moves::next_to_drain(&state, from, &[]).is_none() {
            return Ok(None);
        }
        let shared = self.shared_volumes(from).await?;
        let name = match message.name.is_empty() {
            true => moves::next_to_drain(&state, from, &shared),
            false => Some(message.name.clone()),
        };
        let Some(name) = name else { return Ok(None) };
        let request = MoveRequest {
            id: message.id,
            name: &name,
            from,
            to,
            shared: &shared,
        };
        let record = moves::prepare(&state, request, self.view().conditions())
            .map_err(|reason| refusal(&name, &reason))?;
        if message.name.is_empty()
            && let Err((name, reason)) =
                moves::plan_drain(&state, request, self.view().conditions())
        {
            return Err(refusal(&name, &reason));
        }
        self.commit_move(moves::start(&state, record)).await?;
        Ok(Some(message.id))
    }

    /// Returns the volumes that `--move-volumes` would take off a node, or the error that it would get.
    pub(super) async fn plan_moves(
        &self,
        state: &State,
        from: &Node,
    ) -> Result<BTreeSet<String>, Status> {
        if moves::next_to_drain(state, from, &[]).is_none() {
            return Ok(BTreeSet::new());
        }
        let shared = self.shared_volumes(from).await?;
        let request = MoveRequest {
            id: rand::random(),
            name: "",
            from,
            to: None,
            shared: &shared,
        };
        moves::plan_drain(state, request, self.view().conditions())
            .map_err(|(name, reason)| refusal(&name, &reason))
    }

    async fn shared_volumes(&self, node: &Node) -> Result<Vec<String>, Status> {
        let transfers = self.live.transfers().clone();
        let calls = MoveCalls::new(self.store.clone(), self.nodes.clone(), transfers);
        calls.shared_volumes(node).await
    }

    async fn commit_move(&self, change: Option<Change>) -> Result<(), Status> {
        if let Some(change) = change {
            self.commit(RequestId::new(rand::random()), Answer::Done, vec![change])
                .await?;
        }
        Ok(())
    }
}
