//! The `Scheduling` gRPC service.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use skep_proto::constraint::Key;
use skep_proto::ids::{NodeId, RequestId, ServiceId};
use skep_proto::image::Digest;
use skep_proto::service::Service;
use skep_proto::spec::PullPolicy;
use skep_proto::task::TaskState;
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::wire::scheduling_server::Scheduling;
use skep_proto::wire::{self, WireId};
use tonic::{Request, Response, Status};

use super::stacks::POLL_TIMEOUT;
use super::watch::MIN_INTERVAL;
use super::{Control, Unresolved, retry_on_conflict, services};
use crate::access::Access;
use crate::cron;
use crate::drills::displacement_refusals;
use crate::images::placement::for_failover;
use crate::plan::{self, Liveness, predict_loss};
use crate::rpc::errors;
use crate::state::{Answer, Change, RunStatus, State};

type RpcResult<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Scheduling for Control {
    async fn list_jobs(
        &self,
        request: Request<wire::ListJobsRequest>,
    ) -> RpcResult<wire::ListJobsResponse> {
        let (state, reference) = (self.read().await?, &request.get_ref().job);
        let access = Access::current(&state)?;
        let mut jobs: Vec<wire::Job> = if reference.is_empty() {
            let services = state
                .services()
                .filter(|service| service.removed.is_none() && access.sees(service));
            services
                .filter_map(|it| show(&state, it, false).ok())
                .collect()
        } else {
            let service = access.service(reference)?;
            if let Some(seen) = &request.get_ref().seen {
                self.until_run_differs(service.id, seen).await;
            }
            let state = self.store.stale();
            let service = Access::current(&state)?.service(reference)?;
            vec![show(&state, &service, true).map_err(Status::failed_precondition)?]
        };
        jobs.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(Response::new(wire::ListJobsResponse { jobs }))
    }

    async fn run_job(
        &self,
        request: Request<wire::RunJobRequest>,
    ) -> RpcResult<wire::RunJobResponse> {
        let message = request.get_ref();
        let id = wire::request_id(&message.request).map_err(|it| errors::malformed(&it))?;
        let job = retry_on_conflict(|| {
            self.change_job(id, &message.job, |state, job, now| {
                cron::start(state, job, id, now)
            })
        })
        .await?;
        let state = self.read().await?;
        let run = state
            .job(job)
            .and_then(|it| it.runs.iter().find(|it| it.request == Some(id)));
        let run = run.ok_or_else(|| {
            Status::not_found("the run was started, but is no longer in the job's history")
        })?;
        Ok(Response::new(wire::RunJobResponse {
            job_id: job.to_string(),
            number: run.number,
        }))
    }

    async fn suspend_job(
        &self,
        request: Request<wire::SuspendJobRequest>,
    ) -> RpcResult<wire::SuspendJobResponse> {
        let message = request.get_ref();
        let id = wire::request_id(&message.request).map_err(|it| errors::malformed(&it))?;
        retry_on_conflict(|| {
            self.change_job(id, &message.job, |state, job, now| {
                cron::suspend(state, job, message.suspended, now)
            })
        })
        .await?;
        Ok(Response::new(wire::SuspendJobResponse::default()))
    }

    async fn list_unreachable_tasks(
        &self,
        _: Request<wire::ListUnreachableTasksRequest>,
    ) -> Result<Response<wire::ListUnreachableTasksResponse>, Status> {
        let state = self.read().await?;
        let unreachable = state.tasks().filter(|task| {
            task.desired == TaskState::Running
                && task.status.state == TaskState::Running
                && !state.serving(task).is_reachable()
        });
        let tasks = unreachable.map(|task| task.id.to_bytes()).collect();
        Ok(Response::new(wire::ListUnreachableTasksResponse { tasks }))
    }

    async fn predict_losses(
        &self,
        request: Request<wire::PredictLossesRequest>,
    ) -> RpcResult<wire::PredictLossesResponse> {
        let state = self.read().await?;
        let (voters, now) = (self.store.voters(&state), self.store.now());
        let seen = self.live.seen(Instant::now(), state.meta().looked);
        let unavailable = self.unavailable_at_registry(&state).await;
        let mut losses = Vec::new();
        for (name, lost) in groups(&state, &request.get_ref().by)? {
            let loses_quorum = voters.reachable.difference(&lost).count() <= voters.count / 2;
            let images = lost_images(&state, &seen, &lost, &unavailable);
            let (copy, seen, nodes) = (state.clone(), seen.clone(), lost.clone());
            // One at a time, so that the work ends with the call.
            let found =
                tokio::task::spawn_blocking(move || predict_loss(&copy, &seen, now, &nodes)).await;
            let found = found.map_err(|error| {
                Status::internal(format!("cannot predict the loss of {name}: {error}"))
            })?;
            let mut refusals = displacement_refusals(&state, &lost, &found.displaced);
            refusals.extend(BTreeSet::from_iter(unavailable.iter().filter_map(
                |(id, error)| {
                    let image = &state.service(*id)?.spec.task.container.image.name;
                    images
                        .contains(image)
                        .then(|| format!("cannot pull {image}: {error}"))
                },
            )));
            let is_whole =
                found.unplaced.is_empty() && found.volumes.is_empty() && images.is_empty();
            losses.push(wire::PredictedLoss {
                name,
                survives: is_whole && !loses_quorum && refusals.is_empty(),
                loses_quorum,
                unplaced: found.unplaced,
                displaced: Vec::from_iter(found.displaced),
                volumes: Vec::from_iter(found.volumes),
                promoted: Vec::from_iter(found.promoted),
                images: Vec::from_iter(images),
                refusals,
            });
        }
        // A token that may only read changes nothing.
        if super::routes::is_administrator(&state, request.metadata()) {
            self.record_capacity_drill(&request.get_ref().by, &losses)
                .await;
        }
        Ok(Response::new(wire::PredictLossesResponse { losses }))
    }
}

/// The images of services that no other node has. A registry may not have them either by then.
///
/// The services in `unavailable` rely on their registry, which does not give them their image now.
fn lost_images(
    state: &State,
    seen: &Liveness,
    lost: &BTreeSet<NodeId>,
    unavailable: &[(ServiceId, Unresolved)],
) -> BTreeSet<String> {
    let is_lost = |digest: Digest| {
        let mut holders = seen
            .nodes
            .iter()
            .filter(|(_, node)| node.images.contains(&digest));
        holders.all(|(id, _)| lost.contains(id) || state.is_down(*id))
    };
    let images = for_failover(state)
        .into_iter()
        .filter(|(digest, _)| is_lost(*digest));
    let users = images
        .flat_map(|(_, users)| users)
        .filter_map(|id| state.service(id));

    let pulling = unavailable
        .iter()
        .filter_map(|(id, _)| state.service(*id))
        .filter(|service| {
            let container = &service.spec.task.container;
            let moves = state.tasks_of(service.id).any(|task| {
                !task.status.state.ended() && task.node.is_some_and(|node| lost.contains(&node))
            });
            moves
                && (container.pull == PullPolicy::Always
                    || container.image.digest.is_some_and(is_lost))
        });
    users
        .chain(pulling)
        .map(|service| service.spec.task.container.image.name.clone())
        .collect()
}

/// The nodes that are lost together, with a name for each group. A node without a value for the key is lost alone.
fn groups(state: &State, by: &str) -> Result<Vec<(String, BTreeSet<NodeId>)>, Status> {
    let key = (!by.is_empty()).then(|| by.parse::<Key>()).transpose();
    let key = key.map_err(|reason| Status::invalid_argument(format!("--by: {reason}")))?;
    let mut groups: BTreeMap<_, BTreeSet<NodeId>> = BTreeMap::new();
    for node in state.nodes().filter(|it| !state.is_down(it.id)) {
        let group = match key.as_ref().and_then(|key| key.of(node)) {
            Some(value) => (value.into_owned(), None),
            None => (node.description.hostname.clone(), Some(node.id)),
        };
        groups.entry(group).or_default().insert(node.id);
    }
    if key.is_some() && groups.keys().all(|(_, alone)| alone.is_some()) {
        return Err(Status::invalid_argument(format!(
            "--by: no node that is up has {by}"
        )));
    }
    Ok(groups
        .into_iter()
        .map(|((name, _), nodes)| (name, nodes))
        .collect())
}

fn show(state: &State, service: &Service, in_full: bool) -> Result<wire::Job, String> {
    let schedule = cron::options(service)?.schedule_text();
    let job = state.job(service.id).cloned().unwrap_or_default();
    let shown = job
        .runs
        .iter()
        .rev()
        .filter(|it| in_full || it.status != RunStatus::Skipped);
    let shown = shown.take(if in_full { usize::MAX } else { 1 }).map(|run| {
        let has_tasks = in_full && !matches!(run.status, RunStatus::Queued | RunStatus::Skipped);
        let tasks = state.tasks_of(service.id).take_while(|_| has_tasks);
        let tasks =
            tasks.filter(|it| it.node.is_some() && plan::attempt::belongs_to(state, it, run));
        let pending = run
            .is_active()
            .then(|| plan::cron::pending_reason(state, service, run));
        wire::JobRun {
            number: run.number,
            status: wire::RunStatus::from(run.status).into(),
            scheduled_ms: run.scheduled.map(WallTime::unix_millis),
            started_ms: run.started.1.unix_millis(),
            ended_ms: run.ended.map(|(_, it)| it.unix_millis()),
            message: pending.flatten().unwrap_or_else(|| run.message.clone()),
            tasks: tasks.map(|it| it.id.to_string()).collect(),
        }
    });
    Ok(wire::Job {
        id: service.id.to_string(),
        name: service.spec.name.clone(),
        suspended: job.suspended,
        next_run_ms: job
            .next
            .filter(|_| job.schedule == schedule)
            .map(WallTime::unix_millis),
        schedule,
        last_success_ms: job.last_success.map(WallTime::unix_millis),
        runs: shown.collect(),
    })
}

impl Control {
    async fn until_run_differs(&self, job: ServiceId, seen: &wire::JobRun) {
        let mut changes = self.store.watch();
        let differs = async {
            loop {
                let state = changes.borrow_and_update().state.clone();
                let shown = state
                    .service(job)
                    .and_then(|job| show(&state, job, true).ok());
                if !shown.is_some_and(|job| job.runs.contains(seen)) {
                    return;
                }
                tokio::time::sleep(MIN_INTERVAL).await;
                if changes.changed().await.is_err() {
                    return;
                }
            }
        };
        drop(tokio::time::timeout(POLL_TIMEOUT, differs).await);
    }

    async fn change_job(
        &self,
        request: RequestId,
        reference: &str,
        change: impl FnOnce(&State, &Service, (ClusterTime, WallTime)) -> Result<Option<Change>, String>,
    ) -> Result<ServiceId, Status> {
        let state = self.read().await?;
        let service = Access::current(&state)?.service(reference)?;
        if services::answered(&state, request)? == Some(service.id) {
            return Ok(service.id);
        }
        let changed = change(&state, &service, (self.store.now(), WallTime::now()));
        if let Some(change) = changed.map_err(Status::failed_precondition)? {
            self.commit(request, Answer::Service(service.id), vec![change])
                .await?;
        }
        Ok(service.id)
    }
}
