//! The `NodeTasks` gRPC service: what users do in and beside this node's tasks, through a manager.

mod forward;
mod old_logs;
mod session;

use std::sync::{Arc, Weak};

use futures_util::{StreamExt, TryStreamExt};
use skep_proto::image::RegistryAuth;
use skep_proto::spec::ContainerSpec;
use skep_proto::wire;
use skep_proto::wire::container_files_server::ContainerFiles;
use skep_proto::wire::node_tasks_server::NodeTasks;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::{StandaloneService, StreamServer, exec};
use crate::cluster::peers::Peers;
use crate::containers::container::ContainerManager;
use crate::standalone::DebugContainer;

type RpcResult<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub(crate) struct TaskServer {
    pub(crate) streams: StreamServer,
    pub(crate) standalone: StandaloneService,
    /// Pulls images from other nodes and from registries.
    pub(crate) puller: Weak<ContainerManager<Peers>>,
}

#[tonic::async_trait]
impl NodeTasks for TaskServer {
    async fn attach(
        &self,
        request: Request<Streaming<wire::ExecInput>>,
    ) -> RpcResult<BoxStream<wire::ExecOutput>> {
        self.streams.admit(&request)?;
        let mut input = request.into_inner();
        let start = exec::first(&mut input).await?;
        let run = self.streams.find(&start.reference)?;
        let task = self.streams.sources()?.about(&run).task;
        let is_fenced = task.is_none_or(|task| task.spec.fenced);

        let size = start
            .terminal
            .as_ref()
            .map(exec::terminal_size)
            .transpose()?;
        let table = self.streams.containers().clone();
        let output = session::run(table, run, size, is_fenced, input.boxed()).await?;
        Ok(Response::new(output.boxed()))
    }

    async fn debug(
        &self,
        request: Request<Streaming<wire::DebugInput>>,
    ) -> RpcResult<BoxStream<wire::ExecOutput>> {
        self.streams.admit(&request)?;
        let mut input = request.into_inner();
        let first = input.message().await?.unwrap_or_default();
        let start = first.start.unwrap_or_default();
        let size = start
            .terminal
            .as_ref()
            .map(exec::terminal_size)
            .transpose()?;
        let target = self.streams.find(&start.reference)?;
        let task = self
            .streams
            .sources()?
            .about(&target)
            .task
            .zip(target.pid());
        let (task, pid) = task.ok_or_else(|| Status::failed_precondition("the task has ended"))?;

        let image = wire::message(first.image, "image");
        let spec = ContainerSpec {
            image: image.map_err(|error| Status::invalid_argument(error.to_string()))?,
            args: start.args,
            env: start.env,
            user: start.user,
            workdir: start.workdir,
            tty: size.is_some(),
            ..ContainerSpec::new("")
        };
        let container = DebugContainer::new(spec, start.interactive, target.id(), &task.spec, pid);

        let mut pull = container.request();
        pull.auth = first.auth.map(|auth| Arc::new(RegistryAuth::from(auth)));
        let puller = self.puller.upgrade();
        let puller = puller.ok_or_else(|| Status::unavailable("the daemon is shutting down"))?;
        let image = puller.pull_unclaimed(&pull).await;
        let image = image.map_err(|error| Status::failed_precondition(error.to_string()))?;

        let input = input.map_ok(|message| message.input.unwrap_or_default());
        let output = session::debug(
            self.standalone.0.clone(),
            container,
            image,
            size,
            input.boxed(),
        );
        Ok(Response::new(output.boxed()))
    }

    async fn forward(
        &self,
        request: Request<Streaming<wire::ForwardChunk>>,
    ) -> RpcResult<BoxStream<wire::ForwardChunk>> {
        self.streams.admit(&request)?;
        forward::open(&self.streams, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn stat_path(&self, request: Request<wire::ContainerPath>) -> RpcResult<wire::PathInfo> {
        self.streams.admit(&request)?;
        self.standalone.stat_path(request).await
    }

    async fn read_path(
        &self,
        request: Request<wire::ReadPathRequest>,
    ) -> RpcResult<BoxStream<wire::ArchiveChunk>> {
        self.streams.admit(&request)?;
        Ok(self
            .standalone
            .read_path(request)
            .await?
            .map(StreamExt::boxed))
    }

    async fn write_path(
        &self,
        request: Request<Streaming<wire::WritePathRequest>>,
    ) -> RpcResult<wire::ExecNothing> {
        self.streams.admit(&request)?;
        self.standalone.write_path(request).await
    }

    async fn list_logs(
        &self,
        request: Request<wire::ListLogsRequest>,
    ) -> RpcResult<wire::ListLogsResponse> {
        self.streams.admit(&request)?;
        let table = self.streams.containers().clone();
        let listed = skep_runtime::blocking::spawn(move || {
            old_logs::list(&table, &request.get_ref().references)
        });
        let listed = listed
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(listed))
    }

    async fn read_logs(
        &self,
        request: Request<wire::ReadLogsRequest>,
    ) -> RpcResult<BoxStream<wire::LogRecords>> {
        self.streams.admit(&request)?;
        Ok(Response::new(
            old_logs::send(&self.streams, request.into_inner())?.boxed(),
        ))
    }
}
