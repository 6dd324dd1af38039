//! The `Maintenance` gRPC service.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use skep_proto::ids::{NodeId, RequestId, ServiceId};
use skep_proto::wire::containers_client::ContainersClient;
use skep_proto::wire::maintenance_server::Maintenance;
use skep_proto::wire::{self, WireId};
use tonic::{Request, Response, Status};

use super::{Control, retry_on_conflict};
use crate::maintenance::requests::{self, ClientStep, TurnRequest};
use crate::plan::costs::{self, Cost, Effect, Facts, Kind};
use crate::plan::volume_home::is_live;
use crate::record::turns::{read_stop, write_phase};
use crate::rpc::{errors, resolve};
use crate::state::{Answer, State, Stop, TurnPhase};

/// Services whose containers are inspected at once.
const CONCURRENT_INSPECTIONS: usize = 16;
/// For all of them. A node that hangs must still get its turn.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(4);

#[tonic::async_trait]
impl Maintenance for Control {
    async fn plan_stop(
        &self,
        request: Request<wire::PlanStopRequest>,
    ) -> Result<Response<wire::PlanStopResponse>, Status> {
        let message = request.into_inner();
        let stop = read_stop(message.kind()).map_err(|error| errors::malformed(&error))?;
        let state = self.read().await?;
        let node = resolve::node(&state, &message.node)?;

        let (with_image_volumes, standalone) = tokio::join!(
            self.inspect_images(&state, node.id, stop),
            self.standalone_cost(node.id, stop)
        );
        let mut costs = self.costs(&state, node.id, stop, &with_image_volumes);
        costs.extend(standalone);
        if message.move_volumes {
            match self.plan_moves(&state, &node).await {
                Ok(moved) => costs::move_volumes(&mut costs, &moved),
                Err(refusal) => {
                    costs.retain(|cost| cost.kind != Kind::Volume);
                    costs.push(Cost::new(
                        Kind::Volume,
                        Effect::Forbid,
                        refusal.message().to_owned(),
                    ));
                }
            }
        }
        let costs = show(costs);
        Ok(Response::new(wire::PlanStopResponse { costs }))
    }

    async fn request_turn(
        &self,
        request: Request<wire::RequestTurnRequest>,
    ) -> Result<Response<wire::RequestTurnResponse>, Status> {
        let message = request.into_inner();
        let id = wire::request_id(&message.request).map_err(|error| errors::malformed(&error))?;
        let stop = read_stop(message.kind()).map_err(|error| errors::malformed(&error))?;
        let node = retry_on_conflict(|| self.queue_turn(id, stop, &message)).await?;
        let costs = show(Vec::from_iter(self.standalone_cost(node, stop).await));
        Ok(Response::new(wire::RequestTurnResponse {
            turn: id.to_bytes(),
            costs,
        }))
    }

    async fn list_turns(
        &self,
        _: Request<wire::ListTurnsRequest>,
    ) -> Result<Response<wire::ListTurnsResponse>, Status> {
        let state = self.read().await?;
        let open = state.turns().filter(|turn| turn.is_open());
        let turns = open
            .map(|turn| wire::OpenTurn {
                node: turn.node.to_bytes(),
                phase: write_phase(turn.phase).into(),
            })
            .collect();
        Ok(Response::new(wire::ListTurnsResponse { turns }))
    }

    async fn advance_turn(
        &self,
        request: Request<wire::AdvanceTurnRequest>,
    ) -> Result<Response<wire::AdvanceTurnResponse>, Status> {
        let response = retry_on_conflict(|| self.take_step(request.get_ref())).await?;
        Ok(Response::new(response))
    }
}

impl Control {
    pub(super) fn with_facts(
        &self,
        state: &State,
        find: impl FnOnce(Facts<'_>) -> Vec<Cost>,
    ) -> Vec<Cost> {
        find(Facts {
            conditions: self.view().conditions(),
            liveness: &self.live.seen(Instant::now(), state.meta().looked),
            voters: &self.store.voters(state),
        })
    }

    pub(super) fn costs(
        &self,
        state: &State,
        node: NodeId,
        stop: Stop,
        with_image_volumes: &BTreeSet<ServiceId>,
    ) -> Vec<Cost> {
        self.with_facts(state, |facts| {
            costs::with_images(state, facts, node, stop, with_image_volumes)
        })
    }

    /// Returns the services on a node whose containers are known to have an anonymous volume.
    async fn inspect_images(&self, state: &State, node: NodeId, stop: Stop) -> BTreeSet<ServiceId> {
        if stop == Stop::DaemonRestart {
            return BTreeSet::new();
        }
        let services = BTreeSet::from_iter(
            state
                .tasks_on(node)
                .filter(|task| is_live(task))
                .map(|task| task.service),
        );
        let inspect = |service: ServiceId| async move {
            let targets = self
                .nodes
                .relay()
                .anonymous_targets(&service.to_string())
                .await;
            targets.ok()?.first().map(|_| service)
        };
        futures_util::stream::iter(services)
            .map(inspect)
            .buffer_unordered(CONCURRENT_INSPECTIONS)
            .take_until(tokio::time::sleep(INSPECTION_TIMEOUT))
            .filter_map(std::future::ready)
            .collect()
            .await
    }

    async fn standalone_cost(&self, node: NodeId, stop: Stop) -> Option<Cost> {
        let list = async {
            let mut client = ContainersClient::new(self.nodes.open(node).await?);
            client.list(wire::ListContainersRequest::default()).await
        };
        let Ok(Ok(response)) = tokio::time::timeout(INSPECTION_TIMEOUT, list).await else {
            return costs::of_unknown_standalone(stop);
        };
        let running = response
            .into_inner()
            .containers
            .into_iter()
            .filter(|container| {
                use wire::ContainerState::{Paused, Restarting, Running};
                container.standalone.is_some()
                    && matches!(container.state(), Running | Paused | Restarting)
            });
        costs::of_standalone(
            &Vec::from_iter(running.map(|container| container.name)),
            stop,
        )
    }

    async fn queue_turn(
        &self,
        id: RequestId,
        stop: Stop,
        message: &wire::RequestTurnRequest,
    ) -> Result<NodeId, Status> {
        if stop == Stop::Drain {
            return Err(Status::invalid_argument("kind: a drain has no turn"));
        }
        if message.timeout_ms == 0 {
            return Err(Status::invalid_argument("timeout_ms: must be more than 0"));
        }
        let state = self.read().await?;
        let node = resolve::node(&state, &message.node)?.id;
        if state.answered(id).is_some() {
            return Ok(node);
        }

        let request = TurnRequest {
            id,
            node,
            stop,
            force: message.force,
            timeout: Duration::from_millis(message.timeout_ms),
            with_image_volumes: self.inspect_images(&state, node, stop).await,
        };
        let change = requests::queue(&state, request, self.store.now());
        let change = change.map_err(|error| Status::already_exists(error.to_string()))?;
        self.commit(id, Answer::Node(node), vec![change]).await?;
        Ok(node)
    }

    /// Returns the turn as it was before the step.
    async fn take_step(
        &self,
        message: &wire::AdvanceTurnRequest,
    ) -> Result<wire::AdvanceTurnResponse, Status> {
        let step = match wire::TurnStep::try_from(message.step) {
            Ok(wire::TurnStep::Unspecified) => None,
            Ok(wire::TurnStep::Claim) => Some(ClientStep::Claim),
            Ok(wire::TurnStep::Extend) => Some(ClientStep::Extend),
            Ok(wire::TurnStep::Finish) => Some(ClientStep::Finish),
            Ok(wire::TurnStep::Cancel) => Some(ClientStep::Cancel),
            _ => {
                return Err(Status::invalid_argument(
                    "step: this release does not know the value",
                ));
            }
        };
        let state = self.read().await?;
        let node = resolve::node(&state, &message.node)?;
        let host = &node.description.hostname;
        let turn = state
            .turn(node.id)
            .ok_or_else(|| Status::not_found(format!("node {host} has no maintenance turn")))?;
        if !message.turn.is_empty() && message.turn != turn.id.to_bytes() {
            return Err(Status::not_found(format!(
                "another command has taken over the maintenance of node {host}"
            )));
        }

        if let Some(change) = step.and_then(|step| requests::advance(turn, step, self.store.now()))
        {
            let request = RequestId::new(rand::random());
            self.commit(request, Answer::Node(node.id), vec![change])
                .await?;
        }
        let costs = if step == Some(ClientStep::Claim) && turn.phase <= TurnPhase::Granted {
            self.costs(&state, node.id, turn.stop, &turn.with_image_volumes)
        } else {
            Vec::new()
        };
        Ok(wire::AdvanceTurnResponse {
            phase: write_phase(turn.phase).into(),
            costs: show(costs),
            error: turn.error.clone(),
            detects_reboot: turn.boot_id.is_some(),
        })
    }
}

fn show(costs: Vec<Cost>) -> Vec<wire::StopCost> {
    let shown = costs.into_iter().map(|cost| {
        let effect = match cost.effect {
            Effect::Warn => wire::CostEffect::Warn,
            Effect::Move(_) | Effect::Moving => wire::CostEffect::Move,
            Effect::Wait => wire::CostEffect::Wait,
            Effect::Refuse => wire::CostEffect::Refuse,
            Effect::Forbid => wire::CostEffect::Forbid,
        };
        wire::StopCost {
            kind: cost.kind.name().to_owned(),
            effect: effect.into(),
            text: cost.text,
            advice: cost.advice.to_owned(),
            volume: (cost.volume.filter(|_| cost.kind == Kind::Standby)).unwrap_or_default(),
        }
    });
    shown.collect()
}
