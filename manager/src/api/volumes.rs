//! The `ClusterVolumes` gRPC service: lists the copies of volumes, and carries out users' decisions about them.

pub(crate) mod list;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use skep_proto::ids::{NodeId, RequestId};
use skep_proto::level::Feature;
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::wire::cluster_volumes_server::ClusterVolumes;
use skep_proto::wire::node_volumes_client::NodeVolumesClient;
use skep_proto::wire::volume_users_server::VolumeUsers;
use skep_proto::wire::{self, WireId};
use skep_proto::{channel, validate};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{Control, require, retry_on_conflict};
use crate::access::Access;
use crate::plan::{fence, level, standby, standby_copy, volume_home, volume_plugins};
use crate::rpc::{errors, resolve};
use crate::state::{Answer, Standby, StandbyPhase, State, VolumeOperation};
use crate::volumes::calls::{VolumeCalls, in_time};
use crate::volumes::choice::{self, Choice};
use crate::volumes::moves;

type RpcResult<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl ClusterVolumes for Control {
    async fn list_copies(
        &self,
        request: Request<wire::ListCopiesRequest>,
    ) -> RpcResult<wire::ListCopiesResponse> {
        let state = self.read_volumes().await?;
        let node = optional_node(&state, &request.get_ref().node)?;
        let mut response = list::copies(&state, &request.get_ref().name, node);

        let access = Access::current(&state)?;
        response
            .copies
            .retain(|copy| access.owns_copies(&copy.name));
        response
            .waiting
            .retain(|task| access.owns_copies(&task.volume));
        Ok(Response::new(response))
    }

    async fn use_copy(
        &self,
        request: Request<wire::UseCopyRequest>,
    ) -> RpcResult<wire::UseCopyResponse> {
        retry_on_conflict(|| self.choose_copy(request.get_ref()))
            .await
            .map(Response::new)
    }

    async fn promote_standby(
        &self,
        request: Request<wire::PromoteStandbyRequest>,
    ) -> RpcResult<wire::PromoteStandbyResponse> {
        retry_on_conflict(|| self.promote(request.get_ref()))
            .await
            .map(Response::new)
    }

    async fn remove_copy(
        &self,
        request: Request<wire::RemoveCopyRequest>,
    ) -> RpcResult<wire::RemoveCopyResponse> {
        let (state, message) = (self.read_volumes().await?, request.into_inner());
        let name = message.name;
        check_name(&name)?;
        Access::current(&state)?.check_volume(&name)?;
        let node = resolve::node(&state, &message.node)?;
        volume_plugins::check_removal(&state, &name, &node).map_err(Status::failed_precondition)?;
        let host = &node.description.hostname;
        let users = state
            .volume(&name)
            .filter(|it| it.usable(node.id).is_some_and(|it| !it.shared));
        let mut users = users.into_iter().flat_map(|it| it.users_on(node.id));
        if let Some((user, _)) =
            users.find(|(user, _)| volume_home::on_loss(&state, user, &name).is_some())
        {
            return Err(Status::failed_precondition(format!(
                "cannot remove volume {name} on node {host}: it is the current copy of {user}; remove that service, \
                 or give it another copy with: skep volume use"
            )));
        }
        drop(users);
        let message = wire::NodeCopyRequest { name };
        in_time(async { self.node_volumes(node.id).await?.delete_copy(message).await }).await?;
        Ok(Response::new(wire::RemoveCopyResponse::default()))
    }

    async fn set_volume_loss(
        &self,
        request: Request<wire::SetVolumeLossRequest>,
    ) -> RpcResult<wire::SetVolumeLossResponse> {
        let (state, message) = (self.read_volumes().await?, request.into_inner());
        let on_loss = wire::VolumeLoss::try_from(message.on_loss);
        let on_loss = on_loss.map_err(|_| {
            Status::invalid_argument("on_loss: this release does not know the value")
        })?;
        let (id, response) = (
            request_id(&message.request)?,
            Answer::Cluster(self.cluster(&state)?.id),
        );
        let operation = VolumeOperation::SetOnLoss(on_loss.into());
        self.commit(id, response, vec![operation.into()]).await?;
        Ok(Response::new(wire::SetVolumeLossResponse::default()))
    }
}

#[tonic::async_trait]
impl VolumeUsers for Control {
    async fn list_own_copies(
        &self,
        request: Request<wire::ListOwnCopiesRequest>,
    ) -> RpcResult<wire::ListOwnCopiesResponse> {
        let node = channel::caller(&request)?.node;
        let copies = list::own_copies(&self.read().await?, node);
        Ok(Response::new(wire::ListOwnCopiesResponse { copies }))
    }
}

/// Returns what a user can do if the old task is never seen to stop.
fn deferral(state: &State, copy: &Standby, name: &str, is_on: bool) -> String {
    let source =
        (state.node(copy.source)).map_or("the removed node", |node| &node.description.hostname);
    if is_on {
        return format!(
            "the task on {source} is still running, and renews its lease; start the daemon there, or switch that machine off"
        );
    }
    let lost = fence::lost_witnesses(state, copy).into_iter();
    let start = match Vec::from_iter(lost.map(|node| state.host(node))).join(", ") {
        hosts if hosts.is_empty() => hosts,
        hosts => format!("bring back {hosts}, or "),
    };
    format!(
        "too few nodes are up to rule out that the task on {source} still runs; {start}make sure that its machine is off, and run: \
         skep volume promote --force {name}"
    )
}

fn promotion_response(
    state: &State,
    name: &String,
    (node, copy): (NodeId, Option<&Standby>),
    now: ClusterTime,
) -> wire::PromoteStandbyResponse {
    let gap = copy.and_then(|copy| standby::gap(state, copy, now, WallTime::now()));
    // A removed node has no name, and no time of its loss.
    let source = copy.and_then(|copy| state.node(copy.source));
    let later = copy.zip(source).map(|(copy, source)| {
        let down_for = now.since(source.status.since);
        fence::later_writes(state, copy).map_or(down_for, |time| time.min(down_for))
    });
    let millis = |time: Option<Duration>| {
        u64::try_from(time.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
    };
    let volumes = copy.map_or(std::slice::from_ref(name), |copy| &copy.volumes);
    // The users are bound to the source until the promotion is committed.
    let nodes = copy.map(|copy| copy.source).into_iter().chain([node]);
    let users = nodes.flat_map(|node| standby_copy::users(state, node, volumes));
    let services = users.filter(|(_, service)| !service.spec.mode.is_job());
    let services = BTreeSet::from_iter(services.map(|(user, _)| user.service.to_string()));
    wire::PromoteStandbyResponse {
        services: Vec::from_iter(services),
        node: state.host(node),
        node_id: node.to_bytes(),
        source: source.map(|node| state.host(node.id)).unwrap_or_default(),
        volumes: copy.map(|copy| copy.volumes.clone()).unwrap_or_default(),
        captured_ms: copy.and_then(|copy| Some(copy.capture?.wall.unix_millis())),
        gap_ms: millis(gap),
        deferral: None,
        later_ms: millis(later),
        has_writer: copy.is_some_and(|copy| fence::writers(state, copy).next().is_some()),
    }
}

fn request_id(bytes: &[u8]) -> Result<RequestId, Status> {
    wire::request_id(bytes).map_err(|error| errors::malformed(&error))
}

fn check_name(name: &str) -> Result<(), Status> {
    validate::volume_name("VOLUME", name).map_err(|error| errors::invalid(&error))
}

fn optional_node(state: &State, reference: &str) -> Result<Option<NodeId>, Status> {
    let node = (!reference.is_empty()).then(|| resolve::node(state, reference));
    Ok(node.transpose()?.map(|it| it.id))
}

impl Control {
    async fn node_volumes(&self, node: NodeId) -> Result<NodeVolumesClient<Channel>, Status> {
        let calls = VolumeCalls::new(self.store.clone(), self.nodes.clone());
        calls.client(node).await
    }

    /// Reads a state that has the records of volumes.
    async fn read_volumes(&self) -> Result<State, Status> {
        let state = self.read().await?;
        level::check(&state).map_err(|pending| Status::unavailable(pending.to_string()))?;
        Ok(state)
    }

    async fn promote(
        &self,
        message: &wire::PromoteStandbyRequest,
    ) -> Result<wire::PromoteStandbyResponse, Status> {
        let state = self.read_volumes().await?;
        let id = request_id(&message.request)?;
        let name = &message.name;
        check_name(name)?;
        require(&state, Feature::Standby)?;

        let now = self.store.now();
        let declare_off = |copy| match message.force {
            true => fence::declare_off(&state, copy, WallTime::now()),
            false => Vec::new(),
        };
        let is_on = |copy| {
            let is_asking = |task| self.live.is_asking_for_lease(task, Instant::now());
            fence::writers(&state, copy).any(|task| is_asking(task.id))
        };
        // A user may be wrong about the machine.
        let is_contradicted = |copy| message.force && is_on(copy);
        let response = |node, copy| promotion_response(&state, name, (node, copy), now);
        let deferred = |copy: &Standby, is_on| wire::PromoteStandbyResponse {
            deferral: Some(deferral(&state, copy, name, is_on)),
            ..promotion_response(&state, name, (copy.node, Some(copy)), now)
        };
        // A repeated command waits for the same promotion.
        let promoting = state
            .standbys()
            .find(|copy| copy.phase == StandbyPhase::Promoting && copy.has(name));
        if let Some(copy) = promoting {
            if is_contradicted(copy) {
                return Ok(deferred(copy, true));
            }
            let changes = declare_off(copy);
            if !changes.is_empty() {
                self.commit(id, Answer::Node(copy.node), changes).await?;
            }
            return Ok(response(copy.node, Some(copy)));
        }
        if let Some(Answer::Node(node)) = state.answered(id).map(|request| &request.answer) {
            return Ok(response(*node, None));
        }

        let refusal =
            |reason| Status::failed_precondition(format!("cannot promote volume {name}: {reason}"));
        if state.volume(name).is_none() {
            let reason = "the cluster has no such volume; see: skep volume ls --cluster";
            return Err(refusal(reason.to_owned()));
        }
        let copy =
            standby_copy::promotable(&state, name).map_err(|reason| refusal(reason.to_string()))?;
        if !message.force && fence::unstoppable_writer(&state, copy).is_some() {
            return Err(refusal(format!(
                "skep cannot tell whether a task still writes to it; {}",
                standby_copy::command(&state, copy, name)
            )));
        }
        if is_contradicted(copy) || !message.force && fence::awaits_lease(&state, copy) {
            return Ok(deferred(copy, is_on(copy)));
        }
        let mut changes = standby::promotion(&state, copy, now).changes;
        changes.extend(declare_off(copy));
        self.commit(id, Answer::Node(copy.node), changes).await?;
        Ok(response(copy.node, Some(copy)))
    }

    async fn choose_copy(
        &self,
        message: &wire::UseCopyRequest,
    ) -> Result<wire::UseCopyResponse, Status> {
        let (state, id, name) = (
            self.read_volumes().await?,
            request_id(&message.request)?,
            &message.name,
        );
        if let Some(Answer::Node(node)) = state.answered(id).map(|it| &it.answer) {
            return Ok(chosen(&state, name, *node));
        }
        if !skep_proto::backup::is_bind(name) {
            check_name(name)?;
        }
        let choice = Choice {
            name: name.clone(),
            node: optional_node(&state, &message.node)?,
            service: message.service.clone(),
            empty: message.empty,
        };
        let refusal =
            |reason| Status::failed_precondition(format!("cannot use volume {name}: {reason}"));
        let operation = choice::choose(&state, &choice).map_err(refusal)?;
        let VolumeOperation::Use { node, .. } = operation else {
            return Err(Status::internal("a choice has become another operation"));
        };
        let others = choice::choose_others(&state, &operation).map_err(refusal)?;
        let other_volumes: BTreeSet<String> = (others.iter())
            .filter_map(|other| match other {
                VolumeOperation::Use { name, .. } => Some(name.clone()),
                _ => None,
            })
            .collect();

        let mut reopened = Vec::new();
        for name in other_volumes.iter().chain([name]) {
            let copy = state
                .volume(name)
                .and_then(|volume| volume.copies.get(&node));
            if copy.is_some_and(|copy| copy.closed) {
                let message = wire::NodeCopyRequest { name: name.clone() };
                in_time(async { self.node_volumes(node).await?.reopen_copy(message).await })
                    .await?;
                reopened.push(name.clone());
            }
        }

        let mut changes = Vec::from_iter(moves::forget_old_copies(&state, node, &reopened));
        changes.extend(others.into_iter().chain([operation]).map(Into::into));
        self.commit(id, Answer::Node(node), changes).await?;

        // The node would go on refusing backups of a copy that was outdated, until a task starts on it.
        for name in other_volumes.iter().chain([name]) {
            let copy = state
                .volume(name)
                .and_then(|volume| volume.copies.get(&node));
            let is_noted = !skep_proto::backup::is_bind(name) && !state.is_down(node);
            if is_noted && copy.is_some_and(|copy| copy.outdated && !copy.closed) {
                let message = wire::NodeCopyRequest { name: name.clone() };
                let call = async { self.node_volumes(node).await?.reopen_copy(message).await };
                if let Err(status) = in_time(call).await {
                    tracing::warn!(
                        volume = name,
                        error = status.message(),
                        "cannot tell a node that its copy is current"
                    );
                }
            }
        }

        let mut response = chosen(&self.store.stale(), name, node);
        response.other_volumes = other_volumes.into_iter().collect();
        Ok(response)
    }
}

fn chosen(state: &State, name: &str, node: NodeId) -> wire::UseCopyResponse {
    let users = state
        .volume(name)
        .into_iter()
        .flat_map(|it| it.users_on(node));
    wire::UseCopyResponse {
        node: state.host(node),
        users: users.map(|(user, _)| user.to_string()).collect(),
        ..Default::default()
    }
}
