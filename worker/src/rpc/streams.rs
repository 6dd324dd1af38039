//! The RPC service for the logs, exec sessions and statistics of this node's containers.
//!
//! Users reach it on the daemon's socket, and managers on the node's cluster port. Only the former see standalone
//! containers, which `standalone` creates and removes. Every stream is bounded: a slow client causes backpressure and
//! never fills the daemon's memory.

mod attach;
mod bridges;
mod cadvisor;
mod counters;
mod describe;
mod details;
mod diagnosis;
mod exec;
mod files;
mod list;
mod logs;
mod lookup;
mod probes;
mod processes;
mod response;
mod served;
mod standalone;
mod stats;
mod tasks;

use skep_proto::channel::{self, Connection};
use skep_proto::engine_api;
use skep_proto::node::Role;
use skep_proto::wire;
use tokio::sync::watch;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use crate::cluster::info::ClusterInfo;
use crate::containers::table::Containers;
use crate::standalone::{Standalone, TaskSources};
pub(crate) use details::Sources;
pub(crate) use diagnosis::Diagnosis;
use lookup::Lookup;
use skep_runtime::runtime::Container;
pub use standalone::StandaloneService;
pub(crate) use tasks::TaskServer;

/// The RPC service for this node's containers.
#[derive(Clone, Debug)]
pub struct StreamServer {
    containers: Lookup,
    readers: logs::Readers,
    probes: probes::Probes,
    info: watch::Receiver<ClusterInfo>,
    /// Absent on a node in no cluster.
    sources: Option<Sources>,
    /// Managers get only the names and states of these containers.
    summarized: Option<Standalone>,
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
            sources: Some(sources),
            summarized: None,
            containers: Lookup {
                table: containers,
                standalone: None,
            },
            readers: logs::Readers::default(),
            probes: probes::Probes::default(),
        }
    }

    /// Creates the service for the daemon's socket: the standalone containers, and those of `worker` in a cluster.
    pub fn local(standalone: Standalone, worker: Option<Self>) -> Self {
        let mut server = worker.unwrap_or_else(|| Self {
            containers: Lookup {
                table: standalone.containers().clone(),
                standalone: None,
            },
            readers: logs::Readers::default(),
            probes: probes::Probes::default(),
            info: watch::channel(ClusterInfo::default()).1,
            sources: None,
            summarized: None,
        });
        standalone.set_task_sources(server.sources.as_ref().map(|sources| TaskSources {
            node: sources.node,
            assignment: sources.assignment.clone(),
            outbox: sources.outbox.clone(),
        }));
        server.containers.standalone = Some(standalone);
        server
    }

    /// Also lists the names and states of the standalone containers, so that managers can tell what a reboot stops.
    #[must_use]
    pub fn with_summary_of(mut self, standalone: Standalone) -> Self {
        self.summarized = Some(standalone);
        self
    }

    /// Returns the table of the node's containers.
    pub fn containers(&self) -> &Containers {
        &self.containers.table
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
        self.containers.run(reference)
    }

    fn sources(&self) -> Result<&Sources, Status> {
        let alone = || Status::failed_precondition("this node is not part of a cluster");
        self.sources.as_ref().ok_or_else(alone)
    }

    fn standalone(&self) -> Result<&Standalone, Status> {
        let remote = || Status::not_found("standalone containers are served only on their node");
        self.containers.standalone.as_ref().ok_or_else(remote)
    }
}

#[tonic::async_trait]
impl wire::containers_server::Containers for StreamServer {
    async fn list(
        &self,
        request: Request<wire::ListContainersRequest>,
    ) -> Result<Response<wire::ListContainersAnswer>, Status> {
        self.admit(&request)?;
        let mut containers = match &self.sources {
            Some(sources) => list::entries(self.containers.table.tasks(), sources).await,
            None => Vec::new(),
        };
        if let Some(standalone) = &self.containers.standalone {
            for task in &mut containers {
                describe::add_overrides(standalone, task);
            }
            containers.extend(
                standalone
                    .all()
                    .iter()
                    .map(|it| describe::entry(standalone, it)),
            );
        }
        if let Some(standalone) = &self.summarized {
            for container in &standalone.all() {
                let entry = describe::entry(standalone, container);
                containers.push(wire::ContainerEntry {
                    name: entry.name,
                    state: entry.state,
                    standalone: Some(wire::StandaloneState::default()),
                    ..Default::default()
                });
            }
        }
        containers.sort_by_key(|entry| std::cmp::Reverse(entry.created_ms));
        Ok(Response::new(wire::ListContainersAnswer { containers }))
    }

    async fn inspect(
        &self,
        request: Request<wire::InspectContainerRequest>,
    ) -> Result<Response<wire::InspectContainerAnswer>, Status> {
        self.admit(&request)?;
        let container = self.served(&request.get_ref().reference)?;
        let details = container.inspect(engine_api::is_caller(&request)).await?;
        Ok(Response::new(details))
    }

    async fn logs(
        &self,
        request: Request<wire::ContainerLogsRequest>,
    ) -> Result<Response<BoxStream<wire::ContainerLogs>>, Status> {
        self.admit(&request)?;
        let message = request.into_inner();
        let log = self.served(&message.reference)?.log()?;
        let range = message.range.unwrap_or_default();
        Ok(Response::new(Box::pin(logs::send(
            &self.readers,
            log,
            &range,
        )?)))
    }

    async fn exec(
        &self,
        request: Request<Streaming<wire::ExecInput>>,
    ) -> Result<Response<BoxStream<wire::ExecOutput>>, Status> {
        self.admit(&request)?;
        let follows = engine_api::is_caller(&request);
        let mut input = request.into_inner();
        let start = exec::first(&mut input).await?;
        let container = self.find(&start.reference)?;
        Ok(Response::new(Box::pin(exec::begin(
            container, start, input, follows,
        )?)))
    }

    async fn stats(
        &self,
        request: Request<wire::ContainerStatsRequest>,
    ) -> Result<Response<BoxStream<wire::ContainerStatsAnswer>>, Status> {
        self.admit(&request)?;
        let is_immediate = engine_api::is_caller(&request);
        let message = request.into_inner();
        for reference in &message.references {
            self.containers.find(reference)?;
        }
        Ok(Response::new(Box::pin(stats::send(
            self.containers.clone(),
            message,
            is_immediate,
        ))))
    }

    async fn probe(
        &self,
        request: Request<wire::ProbeRequest>,
    ) -> Result<Response<BoxStream<wire::Probed>>, Status> {
        self.admit(&request)?;
        let message = request.into_inner();
        let inside = message
            .task
            .as_deref()
            .map(|task| self.find(task))
            .transpose()?;
        Ok(Response::new(Box::pin(self.probes.begin(message, inside)?)))
    }

    async fn diagnose_network(
        &self,
        request: Request<wire::DiagnoseNetworkRequest>,
    ) -> Result<Response<wire::DiagnoseNetworkAnswer>, Status> {
        self.admit(&request)?;
        let sources = self.sources()?;
        let response = sources.diagnosis.run(sources.node, request.into_inner());
        Ok(Response::new(response.await?))
    }

    async fn top(
        &self,
        request: Request<wire::ContainerTopRequest>,
    ) -> Result<Response<wire::ContainerTopAnswer>, Status> {
        self.admit(&request)?;
        let container = self.find(&request.into_inner().reference)?;
        if container.ended().is_some() {
            return Err(Status::failed_precondition("the container is not running"));
        }
        let processes = processes::of(container).await?;
        Ok(Response::new(wire::ContainerTopAnswer { processes }))
    }

    async fn act(
        &self,
        request: Request<wire::ContainerActRequest>,
    ) -> Result<Response<wire::ContainerActAnswer>, Status> {
        self.admit(&request)?;
        let message = request.into_inner();
        let what = message.what;
        let what = what.ok_or_else(|| Status::invalid_argument("what: the field is missing"))?;
        let mut response = wire::ContainerActAnswer::default();
        for reference in message.references {
            let done = async { self.served(&reference)?.act(&what).await }.await;
            match done.map_err(|status| status.message().to_owned()) {
                Ok(()) => response.done.push(reference),
                Err(reason) => response.failed.push(format!("{reference}: {reason}")),
            }
        }
        Ok(Response::new(response))
    }
}
