//! The RPC service that creates, controls and removes standalone containers. It only converts requests and responses.

use std::time::{Duration, SystemTime};

use skep_proto::engine_api;
use skep_proto::ids::TaskId;
use skep_proto::spec::ResourceChange;
use skep_proto::standalone::{Restart, StandaloneSpec};
use skep_proto::time::unix_nanos;
use skep_proto::wire;
use tokio::sync::mpsc;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::response::ResponseStream;
use super::{attach, exec};
use crate::containers::error::Error;
use crate::standalone::{Access, AttachTarget, Handle, Standalone, StopOptions};

/// The RPC service for standalone containers, to be served on the daemon's socket only.
#[derive(Clone, Debug)]
pub struct StandaloneService(pub Standalone);

impl StandaloneService {
    /// Finds the container that `request` names with `reference`.
    pub(super) fn container<T>(
        &self,
        request: &Request<T>,
        reference: &str,
    ) -> Result<Handle, Error> {
        self.0.handle(reference, access(request))
    }
}

/// Docker's clients may change the container of a task. skep's own commands change a task through its service.
fn access<T>(request: &Request<T>) -> Access {
    if engine_api::is_caller(request) {
        Access::UsersAndTasks
    } else {
        Access::Users
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let text = error.to_string();
        match error {
            Error::NotFound(_) | Error::NoImage(_) => Self::not_found(text),
            Error::Invalid(_) => Self::invalid_argument(text),
            Error::Conflict(_) => Self::failed_precondition(text),
            Error::Failed(error) if error.is_invalid() => Self::invalid_argument(text),
            Error::Failed(_) => Self::internal(text),
        }
    }
}

fn stop_options(request: &wire::StopContainerRequest) -> StopOptions {
    StopOptions {
        signal: request.signal,
        timeout: request.timeout_ms.map(Duration::from_millis),
    }
}

fn started(result: Result<bool, Error>) -> Result<Response<wire::StartContainerAnswer>, Status> {
    let mut answer = wire::StartContainerAnswer::default();
    match result {
        Ok(is_new) => answer.was_running = !is_new,
        Err(error @ Error::Failed(_)) => answer.failure = Some(attach::failure(&error)),
        Err(error) => return Err(error.into()),
    }
    Ok(Response::new(answer))
}

fn done(result: Result<(), Error>) -> Result<Response<wire::ExecNothing>, Status> {
    result?;
    Ok(Response::new(wire::ExecNothing {}))
}

#[tonic::async_trait]
impl wire::standalone_server::Standalone for StandaloneService {
    async fn create(
        &self,
        request: Request<wire::CreateContainerRequest>,
    ) -> Result<Response<wire::CreateContainerAnswer>, Status> {
        let wire::CreateContainerRequest {
            name,
            spec,
            platform,
        } = request.into_inner();
        let platform =
            skep_image::ImagePlatform::chosen(&platform).map_err(Status::invalid_argument)?;
        let spec: Result<StandaloneSpec, _> = wire::message(spec, "spec");
        let spec = spec.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let of_tasks = self.0.task_mounts(&spec).await?;
        let id = self.0.perform(move |engine| async move {
            engine.create(name, spec, &of_tasks, platform).await
        });
        let id = id.await?.to_string();
        Ok(Response::new(wire::CreateContainerAnswer { id }))
    }

    async fn start(
        &self,
        request: Request<wire::StartContainerRequest>,
    ) -> Result<Response<wire::StartContainerAnswer>, Status> {
        let container = self.container(&request, &request.get_ref().reference)?;
        started(container.start().await)
    }

    async fn stop(
        &self,
        request: Request<wire::StopContainerRequest>,
    ) -> Result<Response<wire::StopContainerAnswer>, Status> {
        let container = self.container(&request, &request.get_ref().reference)?;
        let was_running = container.stop(stop_options(request.get_ref())).await?;
        Ok(Response::new(wire::StopContainerAnswer { was_running }))
    }

    async fn restart(
        &self,
        request: Request<wire::StopContainerRequest>,
    ) -> Result<Response<wire::StartContainerAnswer>, Status> {
        let container = self.container(&request, &request.get_ref().reference)?;
        let restarted = container.restart(stop_options(request.get_ref())).await;
        started(restarted.map(|()| true))
    }

    async fn remove(
        &self,
        request: Request<wire::RemoveContainerRequest>,
    ) -> Result<Response<wire::ExecNothing>, Status> {
        let container = self.container(&request, &request.get_ref().reference)?;
        let request = request.into_inner();
        done(container.remove(request.force, request.volumes).await)
    }

    async fn rename(
        &self,
        request: Request<wire::RenameContainerRequest>,
    ) -> Result<Response<wire::ExecNothing>, Status> {
        let container = self.container(&request, &request.get_ref().reference)?;
        done(container.rename(request.into_inner().name).await)
    }

    async fn update(
        &self,
        request: Request<wire::UpdateContainerRequest>,
    ) -> Result<Response<wire::ExecNothing>, Status> {
        let container = self.container(&request, &request.get_ref().reference);
        let request = request.into_inner();
        let restart = (!request.restart.is_empty()).then(|| request.restart.parse::<Restart>());
        let restart = restart.transpose().map_err(Status::invalid_argument)?;
        let resources: Result<Option<ResourceChange>, _> =
            wire::optional(request.resources, "resources");
        let resources = resources.map_err(|error| Status::invalid_argument(error.to_string()))?;
        done(
            container?
                .update(restart, resources.unwrap_or_default())
                .await,
        )
    }

    async fn wait(
        &self,
        request: Request<wire::WaitContainerRequest>,
    ) -> Result<Response<BoxStream<wire::ExecExit>>, Status> {
        let container = self.container(&request, &request.get_ref().reference)?;
        let reached = container.wait(request.get_ref().condition());
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            tokio::select! {
                code = reached => drop(sender.send(Ok(wire::ExecExit { code })).await),
                () = sender.closed() => {}
            }
        });
        Ok(Response::new(Box::pin(ResponseStream::new(receiver))))
    }

    async fn attach(
        &self,
        request: Request<Streaming<wire::ExecInput>>,
    ) -> Result<Response<BoxStream<wire::ExecOutput>>, Status> {
        let access = access(&request);
        let mut input = request.into_inner();
        let start = exec::first(&mut input).await?;
        let container = self.0.handle(&start.reference, access)?;
        Ok(Response::new(Box::pin(
            match container.attach_target().await? {
                AttachTarget::Run(run) => attach::to_task(run, input).await?,
                AttachTarget::Entry(entry) => attach::begin(entry, start, input).await?,
            },
        )))
    }

    async fn commit(
        &self,
        request: Request<wire::CommitContainerRequest>,
    ) -> Result<Response<wire::Image>, Status> {
        let container = self.container(&request, &request.get_ref().reference);
        let request = request.into_inner();
        let image = container?.commit(request).await?;
        Ok(Response::new(wire::Image {
            digest: image.digest.0.to_vec(),
            size: image.size,
            ..Default::default()
        }))
    }

    async fn events(
        &self,
        request: Request<wire::ContainerEventsRequest>,
    ) -> Result<Response<BoxStream<wire::ContainerEvent>>, Status> {
        let with_tasks = engine_api::is_caller(&request);
        let request = request.into_inner();
        let (mut events, until) = (self.0.subscribe(request.since_ns), request.until_ns);
        let (sender, receiver) = mpsc::channel(exec::QUEUE_LEN);
        tokio::spawn(async move {
            loop {
                let left = until.map(|end_ns| {
                    Duration::from_nanos(end_ns.saturating_sub(unix_nanos(SystemTime::now())))
                });
                let next = tokio::select! {
                    biased;
                    // The budget of a busy task would make kept events look pending.
                    next = tokio::task::unconstrained(events.next()) => next,
                    () = tokio::time::sleep(left.unwrap_or_default()), if left.is_some() => return,
                    () = sender.closed() => return,
                };
                let Some(event) = next else {
                    let lost =
                        Status::data_loss("events were lost, because they were read too slowly");
                    return drop(sender.send(Err(lost)).await);
                };
                if !with_tasks && !event.id.parse().is_ok_and(TaskId::is_standalone) {
                    continue;
                }
                if until.is_some_and(|it| event.at_ns > it) || sender.send(Ok(event)).await.is_err()
                {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(ResponseStream::new(receiver))))
    }

    async fn record_event(
        &self,
        request: Request<wire::ContainerEvent>,
    ) -> Result<Response<wire::ExecNothing>, Status> {
        done(self.0.record(request.get_ref()))
    }

    async fn get_task(
        &self,
        request: Request<wire::InspectContainerRequest>,
    ) -> Result<Response<wire::TaskEntry>, Status> {
        let reference = request.into_inner().reference;
        let missing = || {
            Status::not_found(format!(
                "no task of this node has the container {reference}"
            ))
        };
        Ok(Response::new(
            self.0.task(&reference).ok_or_else(missing)?.describe()?,
        ))
    }

    async fn resize(
        &self,
        request: Request<wire::ResizeContainerRequest>,
    ) -> Result<Response<wire::ExecNothing>, Status> {
        let container = self.container(&request, &request.get_ref().reference);
        let request = request.into_inner();
        let size = exec::terminal_size(&request.size.unwrap_or_default())?;
        let stopped = || Status::failed_precondition("the container is not running");
        let run = container?.run().ok_or_else(stopped)?;
        run.resize(size).await.map_err(|_| stopped())?;
        done(Ok(()))
    }
}
