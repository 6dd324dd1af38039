//! The RPC service that relays logs, exec and probe streams between clients and nodes. It stores nothing.
//!
//! Any manager serves from its applied state, so logs can be read without a leader. Streams are bounded. An unreachable
//! node is reported by name, and is waited for no longer than the connect timeout.

mod caller;
mod diagnosis;
mod exec;
mod logs;
mod merge;
mod names;
mod nodes;
mod old_logs;
mod source;
mod tail;
pub(crate) mod tasks;
mod usage;
mod volumes;

use std::time::Duration;

use skep_proto::channel::{self, Identity};
use skep_proto::ids::NodeId;
use skep_proto::node::{Node, NodeState};
use skep_proto::task::Task;
use skep_proto::wire;
use skep_proto::wire::containers_client::ContainersClient;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use crate::raft_store::RaftStore;
use crate::state::State;

pub(crate) use caller::Caller;
pub(crate) use exec::{check_command, first_message};
pub use names::Names;
pub(crate) use usage::CpuSampler;

/// Timeout for a linearizable read, after which the local state is used.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Relays streams between clients and the nodes of their containers.
#[derive(Clone)]
pub struct Relay {
    store: RaftStore,
    identity: Identity,
}

type ResponseStream<T> = ReceiverStream<Result<T, Status>>;

impl Relay {
    /// Creates a relay that reads the state from `store` and authenticates to nodes with `identity`.
    pub fn new(store: RaftStore, identity: Identity) -> Self {
        Self { store, identity }
    }

    /// Returns the newest state available without waiting for a leader.
    pub(crate) async fn state(&self) -> State {
        match tokio::time::timeout(READ_TIMEOUT, self.store.read()).await {
            Ok(Ok(state)) => state,
            Ok(Err(_)) | Err(_) => self.store.stale(),
        }
    }

    /// Connects to the node of a task.
    async fn reach(&self, state: &State, task: &Task) -> Result<NodeConnection, String> {
        let name = tasks::name(state, task);
        let node = task.node.and_then(|id| state.node(id));
        let Some(node) = node else {
            return Err(format!("{name} is not assigned to a node"));
        };
        let reached = self.reach_node(node).await;
        reached.map_err(|why| format!("{name} is on {why}"))
    }

    /// Connects to a node. The error has the node's name and the reason.
    async fn reach_node(&self, node: &Node) -> Result<NodeConnection, String> {
        let client = ContainersClient::new(self.channel(node).await?);
        Ok(NodeConnection { client })
    }

    /// Opens a channel to a node. The error has the node's name and the reason.
    async fn channel(&self, node: &Node) -> Result<Channel, String> {
        let host = &node.description.hostname;
        if node.status.state == NodeState::Down {
            return Err(format!("node {host}, which is down"));
        }
        let addr = self
            .identity
            .own_listener(node.id)
            .or_else(|| node.listen_addr())
            .ok_or_else(|| format!("node {host}, whose address is not known yet"))?;
        let channel = channel::connect(addr, None, &self.identity).await;
        channel.map_err(|error| format!("node {host}: {error}"))
    }
}

/// Opens the leader's channels to nodes.
#[derive(Clone)]
pub(crate) struct NodeChannels(Relay);

impl NodeChannels {
    pub(crate) fn new(relay: Relay) -> Self {
        Self(relay)
    }

    pub(crate) fn relay(&self) -> &Relay {
        &self.0
    }

    /// Fails with `Unavailable`, whatever the cause.
    pub(crate) async fn open(&self, id: NodeId) -> Result<Channel, Status> {
        let relay = self.relay();
        let node = relay.store.stale().node(id).cloned();
        let node = node.ok_or_else(|| Status::unavailable(format!("node {id} was removed")))?;
        let channel = relay.channel(&node).await;
        channel.map_err(|why| Status::unavailable(format!("cannot reach {why}")))
    }
}

/// A connection to a node.
struct NodeConnection {
    client: ContainersClient<Channel>,
}

#[tonic::async_trait]
impl wire::streams_server::Streams for Relay {
    async fn probe(
        &self,
        request: Request<wire::ProbeRequest>,
    ) -> Result<Response<BoxStream<wire::Probed>>, Status> {
        let (message, state) = (request.into_inner(), self.state().await);
        let id = wire::id(&message.node, "node");
        let id = id.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let node = state
            .node(id)
            .ok_or_else(|| Status::not_found(format!("there is no node {id}")))?;
        let reached = self.reach_node(node).await;
        let mut reached =
            reached.map_err(|why| Status::unavailable(format!("cannot reach {why}")))?;
        let probed = reached.client.probe(message).await?.into_inner();
        Ok(Response::new(Box::pin(probed)))
    }

    async fn anonymous_volumes(
        &self,
        request: Request<wire::AnonymousVolumesRequest>,
    ) -> Result<Response<wire::AnonymousVolumesAnswer>, Status> {
        let state = self.state().await;
        let service = Caller::of(&request)
            .access(&state)?
            .service(&request.get_ref().service)?;
        let targets = self.anonymous_targets(&service.id.to_string()).await?;
        Ok(Response::new(wire::AnonymousVolumesAnswer { targets }))
    }

    async fn usage(
        &self,
        _: Request<wire::UsageRequest>,
    ) -> Result<Response<wire::UsageAnswer>, Status> {
        let nodes = self.node_usage().await;
        Ok(Response::new(wire::UsageAnswer { nodes }))
    }

    async fn diagnose_network(
        &self,
        request: Request<wire::DiagnoseNetworkRequest>,
    ) -> Result<Response<wire::DiagnoseNetworkAnswer>, Status> {
        Ok(Response::new(self.diagnose(request.into_inner()).await?))
    }

    async fn logs(
        &self,
        request: Request<wire::LogsRequest>,
    ) -> Result<Response<BoxStream<wire::LogsAnswer>>, Status> {
        let answers = self.read_logs(request).await?;
        Ok(Response::new(Box::pin(answers)))
    }

    async fn exec(
        &self,
        request: Request<Streaming<wire::ExecInput>>,
    ) -> Result<Response<BoxStream<wire::ExecOutput>>, Status> {
        let answers = self
            .pass_exec(Caller::of(&request), request.into_inner())
            .await?;
        Ok(Response::new(Box::pin(answers)))
    }
}
