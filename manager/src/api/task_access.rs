//! The `TaskAccess` gRPC service: selects a task within the caller's scope, and passes the call on to its node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use skep_proto::ids::ServiceId;
use skep_proto::network::Predefined;
use skep_proto::spec::{ContainerSpec, PidMode, ServiceSpec, TaskSpec};
use skep_proto::task::{Task, TaskState};
use skep_proto::wire;
use skep_proto::wire::node_tasks_client::NodeTasksClient;
use skep_proto::wire::task_access_server::TaskAccess;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};

use super::Control;
use super::images::image_options;
use crate::rpc::{limits, resolve};
use crate::state::State;
use crate::streams::{Caller, check_command, first_message, tasks};

/// For how long a run waits for a node that suits it.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(15);
/// Between checks whether a run has its container.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

type RpcResult<T> = Result<Response<T>, Status>;

/// Passes a client's messages on, until it ends them or is lost.
fn requests<T: Send + 'static>(first: T, rest: Streaming<T>) -> ReceiverStream<T> {
    let (sender, receiver) = mpsc::channel(2);
    let mut all = stream::iter([Ok(first)]).chain(rest);
    tokio::spawn(async move {
        loop {
            let next = tokio::select! {
                next = all.next() => next,
                () = sender.closed() => None,
            };
            let Some(Ok(message)) = next else { return };
            if sender.send(message).await.is_err() {
                return;
            }
        }
    });
    ReceiverStream::new(receiver)
}

fn responses<T: 'static>(from_node: Response<Streaming<T>>) -> Response<BoxStream<T>> {
    let explained = from_node.into_inner().map_err(|status| {
        if std::error::Error::source(&status).is_none() {
            return status;
        }
        Status::unavailable("lost the connection to the task's node")
    });
    Response::new(explained.boxed())
}

impl Control {
    async fn relay_state(&self) -> Result<State, Status> {
        Ok(self.nodes.relay().state().await)
    }

    async fn node_of(&self, task: &Task) -> Result<NodeTasksClient<Channel>, Status> {
        let node = task
            .node
            .ok_or_else(|| Status::failed_precondition("the task has no node"))?;
        Ok(NodeTasksClient::new(self.nodes.open(node).await?))
    }

    /// Replaces the reference of `path` by the ID of its task, and connects to its node.
    async fn locate(
        &self,
        caller: &Caller,
        path: &mut wire::ContainerPath,
    ) -> Result<NodeTasksClient<Channel>, Status> {
        let task = caller.task(
            &self.relay_state().await?,
            &path.reference,
            tasks::with_files,
        )?;
        path.reference = task.id.to_string();
        self.node_of(&task).await
    }

    /// Waits until the task of a run has its container, or has ended without starting.
    async fn created_task(&self, job: ServiceId) -> Result<Arc<Task>, Status> {
        let since = Instant::now();
        let mut node = None;
        loop {
            let state = self.store.stale();
            node = node.or_else(|| state.tasks_of(job).find_map(|task| task.node));
            if let Some(down) = node
                .filter(|id| state.is_down(*id))
                .and_then(|id| state.node(id))
            {
                return Err(Status::aborted(format!(
                    "cannot start the run: node {} is down",
                    down.description.hostname
                )));
            }
            if state.service(job).is_none_or(|job| job.removed.is_some()) {
                return Err(Status::aborted("the run was removed before it started"));
            }
            match state.tasks_of(job).min_by_key(|task| task.created) {
                Some(task) if task.status.state >= TaskState::Starting => return Ok(task.clone()),
                // Such as a missing image, for which the task of a service would go on waiting.
                Some(task)
                    if !task.status.error.is_empty() && since.elapsed() > PLACEMENT_TIMEOUT =>
                {
                    return Err(Status::failed_precondition(format!(
                        "cannot start the run: {}",
                        task.status.error
                    )));
                }
                _ => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[tonic::async_trait]
impl TaskAccess for Control {
    async fn find_task(
        &self,
        request: Request<wire::FindTaskRequest>,
    ) -> RpcResult<wire::FindTaskResponse> {
        let state = self.relay_state().await?;
        let task =
            Caller::of(&request).task(&state, &request.get_ref().reference, tasks::with_files)?;
        Ok(Response::new(wire::FindTaskResponse {
            id: task.id.to_string(),
        }))
    }

    async fn attach_run(
        &self,
        request: Request<Streaming<wire::ExecInput>>,
    ) -> RpcResult<BoxStream<wire::ExecOutput>> {
        let caller = Caller::of(&request);
        let mut input = request.into_inner();
        let mut first = first_message(&mut input).await?;
        let Some(wire::exec_input::What::Start(start)) = &mut first.what else {
            return Err(Status::invalid_argument(
                "the first message must be a start message",
            ));
        };
        let job = caller
            .access(&self.read().await?)?
            .service(&start.reference)?;

        let task = self.created_task(job.id).await?;
        if task.status.state.ended() {
            let what = Some(wire::exec_output::What::Failure(wire::ExecFailure {
                code: task
                    .status
                    .exit_code
                    .filter(|code| *code != 0)
                    .unwrap_or(125),
                reason: format!("cannot start the run: {}", task.status.error),
            }));
            return Ok(Response::new(
                stream::iter([Ok(wire::ExecOutput { what })]).boxed(),
            ));
        }
        start.reference = task.id.to_string();
        self.node_of(&task)
            .await?
            .attach(requests(first, input))
            .await
            .map(responses)
    }

    async fn debug_task(
        &self,
        request: Request<Streaming<wire::DebugInput>>,
    ) -> RpcResult<BoxStream<wire::ExecOutput>> {
        let caller = Caller::of(&request);
        let mut input = request.into_inner();
        let mut first = first_message(&mut input).await?;
        let start = first.start.get_or_insert_default();
        check_command(start)?;
        let state = self.relay_state().await?;
        let task = caller.running_task(&state, &start.reference)?;
        start.reference = task.id.to_string();

        // The debug container may trace every process that it sees, and use raw sockets.
        let access = caller.access(&state)?;
        let shares_node = state
            .template(task.service, task.template)
            .is_none_or(|spec| {
                spec.container.namespaces.pid == PidMode::Host
                    || spec.predefined_network() == Some(Predefined::Host)
            });
        if access.is_limited() && shares_node {
            return Err(Status::permission_denied(
                "only an administrator may debug a task that shares the processes or the network of its node",
            ));
        }

        let name = first.image.take().unwrap_or_default().name;
        let mut spec = ServiceSpec::new("debug", TaskSpec::new(ContainerSpec::new(name)));
        limits::images(&spec, None)?;
        access.check_image(&spec.task.container.image)?;
        let options = image_options(first.auth.clone(), wire::RegistryAuthFrom::Spec, false)?;
        self.resolve_image(&state, &mut spec, &options).await?;
        first.image = Some((&spec.task.container.image).into());

        self.node_of(&task)
            .await?
            .debug(requests(first, input))
            .await
            .map(responses)
    }

    async fn forward_port(
        &self,
        request: Request<Streaming<wire::ForwardChunk>>,
    ) -> RpcResult<BoxStream<wire::ForwardChunk>> {
        let caller = Caller::of(&request);
        let mut input = request.into_inner();
        let mut first = first_message(&mut input).await?;
        let state = self.relay_state().await?;
        let task = caller
            .running_task(&state, &first.reference)
            .map_err(|status| {
                // During an update, the next task of a service or slot is about to run.
                if status.code() == Code::FailedPrecondition
                    && resolve::names_slots(&state, &first.reference)
                {
                    return Status::unavailable(status.message());
                }
                status
            })?;
        first.reference = task.id.to_string();
        self.node_of(&task)
            .await?
            .forward(requests(first, input))
            .await
            .map_err(|status| {
                // Until its health check has passed, the task may still open the port.
                if status.code() == Code::FailedPrecondition
                    && task.status.state == TaskState::Starting
                {
                    return Status::unavailable(status.message());
                }
                status
            })
            .map(responses)
    }

    async fn stat_task_path(
        &self,
        mut request: Request<wire::ContainerPath>,
    ) -> RpcResult<wire::PathInfo> {
        let mut node = self
            .locate(&Caller::of(&request), request.get_mut())
            .await?;
        Ok(Response::new(
            node.stat_path(request.into_inner()).await?.into_inner(),
        ))
    }

    async fn copy_from_task(
        &self,
        request: Request<wire::ReadPathRequest>,
    ) -> RpcResult<BoxStream<wire::ArchiveChunk>> {
        let caller = Caller::of(&request);
        let mut message = request.into_inner();
        let mut node = self
            .locate(&caller, message.source.get_or_insert_default())
            .await?;
        node.read_path(message).await.map(responses)
    }

    async fn copy_to_task(
        &self,
        request: Request<Streaming<wire::WritePathRequest>>,
    ) -> RpcResult<wire::ExecNothing> {
        let caller = Caller::of(&request);
        let mut input = request.into_inner();
        let mut first = first_message(&mut input).await?;
        let directory = first.directory.get_or_insert_default();
        let task = caller.running_task(&self.relay_state().await?, &directory.reference)?;
        directory.reference = task.id.to_string();
        self.node_of(&task)
            .await?
            .write_path(requests(first, input))
            .await?;
        Ok(Response::new(wire::ExecNothing {}))
    }

    async fn get_task_stats(
        &self,
        request: Request<wire::GetTaskStatsRequest>,
    ) -> RpcResult<wire::GetTaskStatsResponse> {
        let caller = Caller::of(&request);
        self.nodes
            .relay()
            .task_stats(&caller, &request.get_ref().references)
            .await
            .map(Response::new)
    }

    async fn list_log_gaps(
        &self,
        request: Request<wire::LogsRequest>,
    ) -> RpcResult<wire::ListLogGapsResponse> {
        let caller = Caller::of(&request);
        let warnings = self
            .nodes
            .relay()
            .log_gaps(&caller, request.into_inner())
            .await?;
        Ok(Response::new(wire::ListLogGapsResponse { warnings }))
    }
}
