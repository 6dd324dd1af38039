//! The RPC service for the logs, exec sessions and statistics of this node's containers.
//!
//! Users reach it on the daemon's socket, and managers on the node's cluster port. It never creates or removes a
//! container; it only runs processes in one or reads from one. Every stream is bounded: a slow client causes
//! backpressure and never fills the daemon's memory.

mod details;
mod diagnosis;
mod exec;
mod labels;
mod list;
mod logs;
mod probes;
mod processes;
mod response;
mod stats;

use skep_proto::channel::{self, Connection};
use skep_proto::node::Role;
use skep_proto::wire::v1;
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};

use crate::exec::containers::Containers;
use crate::session::ClusterInfo;
pub(crate) use details::Sources;
pub(crate) use diagnosis::Diagnosis;
use response::ResponseStream;
use skep_runtime::runtime::Container;

/// The RPC service for this node's containers.
#[derive(Clone, Debug)]
pub struct StreamServer {
    containers: Containers,
    readers: logs::Readers,
    probes: probes::Probes,
    info: watch::Receiver<ClusterInfo>,
    sources: Sources,
}

impl StreamServer {
    /// Creates the service for these containers; `info` identifies the managers.
    pub(crate) fn new(
        containers: Containers,
        info: watch::Receiver<ClusterInfo>,
        sources: Sources,
    ) -> Self {
        Self {
            info,
            sources,
            containers,
            readers: logs::Readers::default(),
            probes: probes::Probes::default(),
        }
    }

    /// Returns the containers that it serves.
    pub fn containers(&self) -> &Containers {
        &self.containers
    }

    /// Admits local socket users and, from other nodes, only current managers: a certificate alone may be outdated.
    fn admit<T>(&self, request: &Request<T>) -> Result<(), Status> {
        if request.extensions().get::<Connection>().is_none() {
            return Ok(());
        }
        let node = channel::required(request, Role::Manager)?.node;
        if self.info.borrow().manages(node) {
            return Ok(());
        }
        Err(Status::permission_denied(format!(
            "node {node} is not a manager, or is no longer one"
        )))
    }

    fn find(&self, reference: &str) -> Result<Container, Status> {
        let found = self.containers.find(reference);
        found.map_err(|error| Status::not_found(error.to_string()))
    }
}

#[tonic::async_trait]
impl v1::containers_server::Containers for StreamServer {
    type LogsStream = ResponseStream<v1::ContainerLogs>;
    type ExecStream = ResponseStream<v1::ExecOutput>;
    type StatsStream = ResponseStream<v1::ContainerStatsAnswer>;
    type ProbeStream = ResponseStream<v1::Probed>;

    async fn list(
        &self,
        request: Request<v1::ListContainersRequest>,
    ) -> Result<Response<v1::ListContainersAnswer>, Status> {
        self.admit(&request)?;
        let containers = list::entries(self.containers.all(), &self.sources).await;
        Ok(Response::new(v1::ListContainersAnswer { containers }))
    }

    async fn inspect(
        &self,
        request: Request<v1::InspectContainerRequest>,
    ) -> Result<Response<v1::InspectContainerAnswer>, Status> {
        self.admit(&request)?;
        let container = self.find(&request.into_inner().reference)?;
        Ok(Response::new(
            list::inspect(&container, &self.sources).await,
        ))
    }

    async fn logs(
        &self,
        request: Request<v1::ContainerLogsRequest>,
    ) -> Result<Response<Self::LogsStream>, Status> {
        self.admit(&request)?;
        let message = request.into_inner();
        let container = self.find(&message.reference)?;
        let range = message.range.unwrap_or_default();
        Ok(Response::new(logs::send(
            &self.readers,
            &container,
            &range,
        )?))
    }

    async fn exec(
        &self,
        request: Request<Streaming<v1::ExecInput>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        self.admit(&request)?;
        let mut input = request.into_inner();
        let start = exec::first(&mut input).await?;
        let container = self.find(&start.reference)?;
        Ok(Response::new(exec::begin(container, start, input)?))
    }

    async fn stats(
        &self,
        request: Request<v1::ContainerStatsRequest>,
    ) -> Result<Response<Self::StatsStream>, Status> {
        self.admit(&request)?;
        let message = request.into_inner();
        for reference in &message.references {
            self.find(reference)?;
        }
        Ok(Response::new(stats::send(self.containers.clone(), message)))
    }

    async fn probe(
        &self,
        request: Request<v1::ProbeRequest>,
    ) -> Result<Response<Self::ProbeStream>, Status> {
        self.admit(&request)?;
        let message = request.into_inner();
        let inside = message
            .task
            .as_deref()
            .map(|task| self.find(task))
            .transpose()?;
        Ok(Response::new(self.probes.begin(message, inside)?))
    }

    async fn diagnose_network(
        &self,
        request: Request<v1::DiagnoseNetworkRequest>,
    ) -> Result<Response<v1::DiagnoseNetworkAnswer>, Status> {
        self.admit(&request)?;
        let response = self
            .sources
            .diagnosis
            .run(self.sources.node, request.into_inner());
        Ok(Response::new(response.await?))
    }

    async fn top(
        &self,
        request: Request<v1::ContainerTopRequest>,
    ) -> Result<Response<v1::ContainerTopAnswer>, Status> {
        self.admit(&request)?;
        let container = self.find(&request.into_inner().reference)?;
        if container.ended().is_some() {
            return Err(Status::failed_precondition("the container is not running"));
        }
        let processes = processes::of(container).await?;
        Ok(Response::new(v1::ContainerTopAnswer { processes }))
    }

    async fn act(
        &self,
        request: Request<v1::ContainerActRequest>,
    ) -> Result<Response<v1::ContainerActAnswer>, Status> {
        self.admit(&request)?;
        let message = request.into_inner();
        let what = message.what;
        let what = what.ok_or_else(|| Status::invalid_argument("what: the field is missing"))?;
        let mut response = v1::ContainerActAnswer::default();
        for reference in message.references {
            let done = match self.find(&reference) {
                Ok(container) => list::act(&container, &what).await,
                Err(status) => Err(status.message().to_owned()),
            };
            match done {
                Ok(()) => response.done.push(reference),
                Err(reason) => response.failed.push(format!("{reference}: {reason}")),
            }
        }
        Ok(Response::new(response))
    }
}
