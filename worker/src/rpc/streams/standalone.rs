//! The RPC service that creates, controls and removes standalone containers. It only converts requests and responses.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::engine_api;
use skep_proto::ids::TaskId;
use skep_proto::spec::ResourceChange;
use skep_proto::standalone::{Restart, StandaloneSpec};
use skep_proto::wire::{self, v1};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

use super::response::ResponseStream;
use super::{attach, exec};
use crate::standalone::{Entry, Error, Phase, Standalone, StopOptions, TaskContainer, now_ns};

/// The RPC service for standalone containers, to be served on the daemon's socket only.
#[derive(Clone, Debug)]
pub struct StandaloneService(pub Standalone);

impl StandaloneService {
    /// Finds the container of a task for one of Docker's clients. skep's own commands change a task through its service.
    pub(super) fn task<T>(
        &self,
        request: &Request<T>,
        reference: fn(&T) -> &str,
    ) -> Option<TaskContainer> {
        engine_api::is_caller(request).then(|| self.0.task(reference(request.get_ref())))?
    }

    /// Returns the entry that a request changes: that of `task`, or else of a standalone container.
    async fn entry(
        &self,
        task: Option<TaskContainer>,
        reference: &str,
    ) -> Result<Arc<Entry>, Error> {
        match task {
            Some(task) => task.entry_to_change().await,
            None => self.0.entry(reference),
        }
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

fn stop_options(request: &v1::StopContainerRequest) -> StopOptions {
    StopOptions {
        signal: request.signal,
        timeout: request.timeout_ms.map(Duration::from_millis),
    }
}

fn started(result: Result<bool, Error>) -> Result<Response<v1::StartContainerAnswer>, Status> {
    let mut answer = v1::StartContainerAnswer::default();
    match result {
        Ok(is_new) => answer.was_running = !is_new,
        Err(error @ Error::Failed(_)) => answer.failure = Some(attach::failure(&error)),
        Err(error) => return Err(error.into()),
    }
    Ok(Response::new(answer))
}

fn done(result: Result<(), Error>) -> Result<Response<v1::ExecNothing>, Status> {
    result?;
    Ok(Response::new(v1::ExecNothing {}))
}

#[tonic::async_trait]
impl v1::standalone_server::Standalone for StandaloneService {
    type WaitStream = ResponseStream<v1::ExecExit>;
    type AttachStream = ResponseStream<v1::ExecOutput>;
    type EventsStream = ResponseStream<v1::ContainerEvent>;

    async fn create(
        &self,
        request: Request<v1::CreateContainerRequest>,
    ) -> Result<Response<v1::CreateContainerAnswer>, Status> {
        let v1::CreateContainerRequest {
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
        Ok(Response::new(v1::CreateContainerAnswer { id }))
    }

    async fn start(
        &self,
        request: Request<v1::StartContainerRequest>,
    ) -> Result<Response<v1::StartContainerAnswer>, Status> {
        if let Some(task) = self.task(&request, |it| &it.reference) {
            return started(task.start().await);
        }
        let entry = self.0.entry(&request.into_inner().reference)?;
        started(
            self.0
                .perform(move |engine| async move { engine.start(&entry).await })
                .await,
        )
    }

    async fn stop(
        &self,
        request: Request<v1::StopContainerRequest>,
    ) -> Result<Response<v1::StopContainerAnswer>, Status> {
        if let Some(task) = self.task(&request, |it| &it.reference) {
            let was_running = task.stop(stop_options(request.get_ref())).await?;
            return Ok(Response::new(v1::StopContainerAnswer { was_running }));
        }
        let request = request.into_inner();
        let (entry, options) = (self.0.entry(&request.reference)?, stop_options(&request));
        let stopped = self
            .0
            .perform(move |engine| async move { engine.stop(&entry, options).await });
        let was_running = stopped.await?;
        Ok(Response::new(v1::StopContainerAnswer { was_running }))
    }

    async fn restart(
        &self,
        request: Request<v1::StopContainerRequest>,
    ) -> Result<Response<v1::StartContainerAnswer>, Status> {
        if let Some(task) = self.task(&request, |it| &it.reference) {
            return started(
                task.restart(stop_options(request.get_ref()))
                    .await
                    .map(|()| true),
            );
        }
        let request = request.into_inner();
        let (entry, options) = (self.0.entry(&request.reference)?, stop_options(&request));
        let restarted = self
            .0
            .perform(move |engine| async move { engine.restart(&entry, options).await });
        started(restarted.await.map(|()| true))
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveContainerRequest>,
    ) -> Result<Response<v1::ExecNothing>, Status> {
        if let Some(task) = self.task(&request, |it| &it.reference) {
            return done(task.remove(request.get_ref().force).await);
        }
        let v1::RemoveContainerRequest {
            reference,
            force,
            volumes,
        } = request.into_inner();
        let entry = self.0.entry(&reference)?;
        done(
            self.0
                .perform(move |engine| async move { engine.remove(&entry, force, volumes).await })
                .await,
        )
    }

    async fn rename(
        &self,
        request: Request<v1::RenameContainerRequest>,
    ) -> Result<Response<v1::ExecNothing>, Status> {
        let task = self.task(&request, |it| &it.reference);
        let v1::RenameContainerRequest { reference, name } = request.into_inner();
        let entry = self.entry(task, &reference).await?;
        done(
            self.0
                .perform(move |engine| async move { engine.rename(&entry, name).await })
                .await,
        )
    }

    async fn update(
        &self,
        request: Request<v1::UpdateContainerRequest>,
    ) -> Result<Response<v1::ExecNothing>, Status> {
        let task = self.task(&request, |it| &it.reference);
        let request = request.into_inner();
        let restart = (!request.restart.is_empty()).then(|| request.restart.parse::<Restart>());
        let restart = restart.transpose().map_err(Status::invalid_argument)?;
        let resources: Result<Option<ResourceChange>, _> =
            wire::optional(request.resources, "resources");
        let resources = resources.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let entry = self.entry(task, &request.reference).await?;
        done(
            self.0
                .perform(move |engine| async move {
                    engine
                        .update(&entry, restart, resources.unwrap_or_default())
                        .await
                })
                .await,
        )
    }

    async fn wait(
        &self,
        request: Request<v1::WaitContainerRequest>,
    ) -> Result<Response<ResponseStream<v1::ExecExit>>, Status> {
        if let Some(task) = self.task(&request, |it| &it.reference) {
            let (condition, (sender, receiver)) = (request.get_ref().condition(), mpsc::channel(1));
            let reached = task.wait(condition);
            tokio::spawn(async move {
                tokio::select! {
                    code = reached => drop(sender.send(Ok(v1::ExecExit { code })).await),
                    () = sender.closed() => {}
                }
            });
            return Ok(Response::new(ResponseStream::new(receiver)));
        }
        let request = request.into_inner();
        let (entry, condition) = (self.0.entry(&request.reference)?, request.condition());
        let (exits, (sender, receiver)) = (entry.status().exits, mpsc::channel(1));
        tokio::spawn(async move {
            let reached = entry.until(|it| match condition {
                v1::WaitCondition::Unspecified => {
                    it.exits != exits || matches!(it.phase, Phase::Stopped | Phase::Removing)
                }
                v1::WaitCondition::NextExit => it.exits != exits,
                v1::WaitCondition::Removed => false,
            });
            tokio::select! {
                status = reached => {
                    let code = status.record.history.exit_code;
                    drop(sender.send(Ok(v1::ExecExit { code })).await);
                }
                () = sender.closed() => {}
            }
        });
        Ok(Response::new(ResponseStream::new(receiver)))
    }

    async fn attach(
        &self,
        request: Request<Streaming<v1::ExecInput>>,
    ) -> Result<Response<ResponseStream<v1::ExecOutput>>, Status> {
        let with_tasks = engine_api::is_caller(&request);
        let mut input = request.into_inner();
        let start = exec::first(&mut input).await?;
        let entry = match self.0.task(&start.reference).filter(|_| with_tasks) {
            Some(task) if task.run.ended().is_some() => task.entry().await?,
            Some(task) => return Ok(Response::new(attach::to_task(task.run, input).await?)),
            None => self.0.entry(&start.reference)?,
        };
        Ok(Response::new(attach::begin(entry, start, input).await?))
    }

    async fn commit(
        &self,
        request: Request<v1::CommitContainerRequest>,
    ) -> Result<Response<v1::Image>, Status> {
        let task = self.task(&request, |it| &it.reference);
        let request = request.into_inner();
        let image = if let Some(task) = task {
            task.commit(request).await?
        } else {
            let entry = self.0.entry(&request.reference)?;
            self.0
                .perform(move |engine| async move { engine.commit(&entry, request).await })
                .await?
        };
        Ok(Response::new(v1::Image {
            digest: image.digest.0.to_vec(),
            size: image.size,
            ..v1::Image::default()
        }))
    }

    async fn events(
        &self,
        request: Request<v1::ContainerEventsRequest>,
    ) -> Result<Response<ResponseStream<v1::ContainerEvent>>, Status> {
        let with_tasks = engine_api::is_caller(&request);
        let request = request.into_inner();
        let (mut events, until) = (self.0.subscribe(request.since_ns), request.until_ns);
        let (sender, receiver) = mpsc::channel(exec::QUEUE_LEN);
        tokio::spawn(async move {
            loop {
                let left = until.map(|it| Duration::from_nanos(it.saturating_sub(now_ns())));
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
        Ok(Response::new(ResponseStream::new(receiver)))
    }

    async fn record_event(
        &self,
        request: Request<v1::ContainerEvent>,
    ) -> Result<Response<v1::ExecNothing>, Status> {
        done(self.0.record(request.get_ref()))
    }

    async fn get_task(
        &self,
        request: Request<v1::InspectContainerRequest>,
    ) -> Result<Response<v1::TaskEntry>, Status> {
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
        request: Request<v1::ResizeContainerRequest>,
    ) -> Result<Response<v1::ExecNothing>, Status> {
        let task = self.task(&request, |it| &it.reference);
        let request = request.into_inner();
        let size = exec::terminal_size(&request.size.unwrap_or_default())?;
        let run = match task {
            Some(task) => Some(task.run),
            None => self.0.entry(&request.reference)?.run(),
        };
        let stopped = || Status::failed_precondition("the container is not running");
        let run = run.ok_or_else(stopped)?;
        run.resize(size).await.map_err(|_| stopped())?;
        done(Ok(()))
    }
}
