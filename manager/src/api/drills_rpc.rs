//! The `Drills` gRPC service: converts requests, and streams a drill's progress.
//!
//! Its callers can stop containers and disconnect nodes. It is a separate service so that roles below administrator
//! have no access to it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use skep_proto::drill::{Drill, DrillKind};
use skep_proto::ids::{DrillId, NodeId};
use skep_proto::node::NodeState;
use skep_proto::spec::{Protocol, PublishMode};
use skep_proto::time::WallTime;
use skep_proto::wire::{self, WireId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::Control;
use super::drills::{DrillArgs, state_name};
use crate::drills::{AffectedService, DrillImpact, DrillOptions, Variant, behind, node_costs};
use crate::plan::costs::Effect;
use crate::plan::{ServiceSummary, service_summary};
use crate::rpc::{errors, forward};
use crate::state::{EventPosition, State};

/// Number of snapshots buffered for a slow watcher.
const SNAPSHOT_BUFFER: usize = 1;
/// Minimum interval between snapshots.
const MIN_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum interval between snapshots: a watcher that gets none for much longer switches to another manager.
const MAX_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of endpoints listed; the rest are not probed.
const MAX_ENDPOINTS: usize = 64;

type RpcResult<T> = Result<Response<T>, Status>;
type DrillSnapshotStream = BoxStream<wire::DrillPicture>;

fn known<T>(read: Result<T, wire::WireError>) -> Result<T, Status> {
    read.map_err(|error| errors::malformed(&error))
}

fn drill_args(message: &wire::DrillRequest) -> Result<DrillArgs, Status> {
    let (kind, variant) = match wire::DrillKind::try_from(message.kind) {
        Ok(wire::DrillKind::Reboot) => (wire::DrillKind::Node.into(), Variant::Reboot),
        Ok(wire::DrillKind::Pause) => (wire::DrillKind::Link.into(), Variant::Pause),
        _ => (message.kind, Variant::Plain),
    };
    Ok(DrillArgs {
        kind: known(wire::enumeration::<wire::DrillKind, DrillKind>(
            kind, "kind",
        ))?,
        variant,
        target: message.target.clone(),
        fill: message.fill.map(Into::into),
        duration: Duration::from_millis(message.lasts_ms),
        lease: Duration::from_millis(message.lease_ms),
        asked_on: match message.asked_on.is_empty() {
            true => None,
            false => Some(known(wire::id::<NodeId>(&message.asked_on, "asked_on"))?),
        },
    })
}

#[tonic::async_trait]
impl wire::drills_server::Drills for Control {
    async fn plan_drill(&self, request: Request<wire::DrillRequest>) -> RpcResult<wire::DrillPlan> {
        let req = drill_args(&request.into_inner())?;
        let (state, options, drilled) = self.look_at_drill(&req).await?;
        let costs = self.with_facts(&state, |facts| {
            node_costs(&state, facts, options.kind, drilled.node)
        });

        let mut plan = plan(&state, &options, drilled, req.variant);
        let accepted = costs
            .into_iter()
            .filter(|cost| cost.effect == Effect::Warn && !plan.refusals.contains(&cost.text));
        plan.steps.extend(accepted.map(|cost| cost.text));
        Ok(Response::new(plan))
    }

    async fn begin_drill(
        &self,
        request: Request<wire::DrillRequest>,
    ) -> RpcResult<wire::BeginDrillAnswer> {
        let message = request.into_inner();
        let id = known(wire::request_id(&message.request))?;
        let (drill, state, options, drilled) =
            self.create_drill(id, &drill_args(&message)?).await?;
        Ok(Response::new(wire::BeginDrillAnswer {
            drill: Some((&*drill).into()),
            plan: Some(plan(&state, &options, drilled, Variant::of(&drill))),
        }))
    }

    async fn watch_drill(
        &self,
        request: Request<wire::WatchDrillRequest>,
    ) -> RpcResult<DrillSnapshotStream> {
        let id = known(wire::id::<DrillId>(&request.into_inner().id, "id"))?;
        self.read().await?;
        Ok(Response::new(self.drill_snapshots(id)))
    }

    async fn end_drill(
        &self,
        request: Request<wire::EndDrillRequest>,
    ) -> RpcResult<wire::EndDrillAnswer> {
        let message = request.into_inner();
        let id = known(wire::request_id(&message.request))?;
        let reference = message.reference.as_deref();
        let ended = self
            .drill_ended(id, reference, message.verdict, message.report)
            .await?;
        Ok(Response::new(wire::EndDrillAnswer {
            drill: Some((&*ended).into()),
        }))
    }

    async fn list_drills(
        &self,
        request: Request<wire::ListDrillsRequest>,
    ) -> RpcResult<wire::ListDrillsAnswer> {
        let message = request.into_inner();
        let mut checks = super::drill_checks::list(&self.read().await?);
        if let Some(reference) = &message.reference {
            checks.retain(|check| check.id == *reference);
            if !checks.is_empty() {
                let drills = Vec::new();
                return Ok(Response::new(wire::ListDrillsAnswer { drills, checks }));
            }
        }
        let (state, drills) = self.drills_kept(message.reference.as_deref()).await?;
        let now = self.store.now();
        let entries = drills.iter().map(|drill| wire::DrillEntry {
            drill: Some((&**drill).into()),
            state: state_name(drill, now).to_owned(),
            node_name: name(&state, drill.node),
        });
        Ok(Response::new(wire::ListDrillsAnswer {
            drills: entries.collect(),
            checks,
        }))
    }
}

impl Control {
    fn drill_snapshots(&self, id: DrillId) -> DrillSnapshotStream {
        let (sender, receiver) = mpsc::channel(SNAPSHOT_BUFFER);
        let control = self.clone();
        tokio::spawn(async move {
            let result = tokio::select! {
                result = control.send_drill(id, &sender) => result,
                () = control.live.ended() => Some(forward::no_leader()),
                () = sender.closed() => None,
            };
            if let Some(status) = result {
                // The send fails only if the watcher is gone.
                drop(sender.send(Err(status)).await);
            }
        });
        Box::pin(ReceiverStream::new(receiver))
    }

    async fn send_drill(
        &self,
        id: DrillId,
        sender: &mpsc::Sender<Result<wire::DrillPicture, Status>>,
    ) -> Option<Status> {
        let (mut changes, mut live) = (self.store.watch(), self.live.watch());
        let mut last_sent = newest(&changes.borrow().state).map(|it| it.0);
        loop {
            let state = changes.borrow_and_update().state.clone();
            live.borrow_and_update();
            let Some(drill) = state.drill(id) else {
                return Some(Status::not_found(
                    "the drill is not kept in the history any more",
                ));
            };
            let mut snapshot = self.drill_snapshot(&state, drill);
            // Timestamp the snapshot with the time of the new event, not the time it was observed.
            if let Some((place, at)) = newest(&state).filter(|it| Some(it.0) > last_sent) {
                last_sent = Some(place);
                snapshot.at_ms = at.unix_millis();
            }
            sender.send(Ok(snapshot)).await.ok()?;
            if drill.end.is_some() {
                return None;
            }
            tokio::time::sleep(MIN_INTERVAL).await;
            tokio::select! {
                changed = changes.changed() => changed.ok()?,
                changed = live.changed() => changed.ok()?,
                () = tokio::time::sleep(MAX_INTERVAL) => {}
            }
        }
    }

    fn drill_snapshot(&self, state: &State, drill: &Drill) -> wire::DrillPicture {
        let seen = self.live.seen(Instant::now(), state.meta().looked);
        let services = drill.services.iter().filter_map(|id| state.service(*id));
        let networks: BTreeSet<_> = services
            .clone()
            .flat_map(|service| {
                let tasks = state.tasks_of(service.id);
                tasks.flat_map(|task| task.attachments.iter().map(|at| at.network))
            })
            .collect();
        let shown = services.map(|service| {
            let ServiceSummary {
                running, desired, ..
            } = service_summary(state, service);
            touched(&AffectedService {
                id: service.id,
                name: service.spec.name.clone(),
                desired,
                running,
                touched: 0,
            })
        });
        let node = state.node(drill.node);
        let node_state = node.map_or(NodeState::Unknown, |node| node.status.state);
        let task = drill.task.and_then(|id| state.task(id));
        let late = behind(state, &seen, &networks);
        wire::DrillPicture {
            at_ms: WallTime::now().unix_millis(),
            drill: Some(drill.into()),
            node_state: node_state.to_string(),
            node_present: self.live.present(drill.node),
            leader: self.me.to_bytes(),
            services: shown.collect(),
            task_ended: drill.task.is_some() && task.is_none_or(|it| it.status.state.ended()),
            behind: late.into_iter().map(|node| name(state, node)).collect(),
        }
    }
}

/// Returns the position and time of the newest event.
fn newest(state: &State) -> Option<(EventPosition, WallTime)> {
    let event = state.newest_event()?;
    Some(((event.revision, event.position), event.at))
}

fn name(state: &State, node: NodeId) -> String {
    let found = state.node(node);
    found.map_or_else(|| node.to_string(), |it| it.description.hostname.clone())
}

fn touched(it: &AffectedService) -> wire::DrilledService {
    wire::DrilledService {
        id: it.id.to_bytes(),
        name: it.name.clone(),
        desired: it.desired,
        running: it.running,
        touched: it.touched,
    }
}

fn plan(
    state: &State,
    options: &DrillOptions,
    drilled: DrillImpact,
    variant: Variant,
) -> wire::DrillPlan {
    wire::DrillPlan {
        kind: wire::DrillKind::from(options.kind).into(),
        node: drilled.node.to_bytes(),
        node_name: name(state, drilled.node),
        steps: variant.steps(state, options, &drilled),
        doors: endpoints(state, options, &drilled),
        task: drilled.task.map(WireId::to_bytes),
        target: drilled.target,
        tasks: drilled.tasks,
        services: drilled.services.iter().map(touched).collect(),
        refusals: drilled.refusals,
    }
}

/// Returns the endpoints at which to probe the services during the drill: on every node that is up, except one that is
/// cut off.
fn endpoints(state: &State, options: &DrillOptions, drilled: &DrillImpact) -> Vec<wire::DrillDoor> {
    let there = |id: NodeId| !options.kind.cuts() || id != drilled.node;
    let up = |state| state == NodeState::Up;
    let up = state
        .nodes()
        .filter(|node| up(node.status.state) && there(node.id));
    let nodes: Vec<_> = up.collect();
    let services = drilled.services.iter();
    let ports = services
        .filter_map(|it| state.service(it.id))
        .flat_map(|service| {
            let ports = service.ports.iter();
            let ports =
                ports.filter(|it| (it.protocol, it.mode) == (Protocol::Tcp, PublishMode::Ingress));
            ports.map(move |port| (service, port.published))
        });
    let all = ports.flat_map(|(service, port)| {
        nodes.iter().map(move |node| wire::DrillDoor {
            service: service.spec.name.clone(),
            node_name: node.description.hostname.clone(),
            address: Some(std::net::SocketAddr::new(node.address, port).into()),
        })
    });
    all.take(MAX_ENDPOINTS).collect()
}
