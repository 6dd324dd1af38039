//! The `Monitoring` gRPC service.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::encryption::EncryptionStage;
use skep_proto::ids::NodeId;
use skep_proto::node::NodeState;
use skep_proto::time::WallTime;
use skep_proto::wire;
use skep_proto::wire::monitoring_server::Monitoring;
use tokio::task::JoinError;
use tonic::{Request, Response, Status};

use super::Control;
use crate::access::Access;
use crate::leader::lost_quorum;
use crate::leader::monitor::Listing;
use crate::problems::{causes, service_status};
use crate::state::Problem;

/// A new leader hears from the last of its followers within this time.
const FOLLOWER_WAIT: Duration = Duration::from_millis(500);

type RpcResult<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Monitoring for Control {
    async fn get_status(
        &self,
        request: Request<wire::GetStatusRequest>,
    ) -> RpcResult<wire::GetStatusResponse> {
        // The list is made from the local state, which this read proves to be current.
        let state = self.read().await?;
        let voters = self.store.voters(&state);
        let is_up = |id: NodeId| !state.is_down(id);
        if voters.reachable.len() < state.managers().filter(|node| is_up(node.id)).count() {
            tokio::time::sleep(FOLLOWER_WAIT).await;
        }
        drop(state);

        let listing = self.monitor.list(&self.store, &self.live).await;
        let listing = listing.map_err(|error| not_listed(&error))?;
        self.show_status(&listing, &request).map(Response::new)
    }

    async fn get_local_status(
        &self,
        request: Request<wire::GetStatusRequest>,
    ) -> RpcResult<wire::GetStatusResponse> {
        // The client's wait also ends if the leader is only slow, which must not be reported as a lost quorum.
        let reachable = lost_quorum::reachable_managers(&self.store, self.me, &self.peers);
        let (quorum, reachable) = tokio::join!(self.store.read(), reachable);
        if quorum.is_ok() {
            return Err(Status::deadline_exceeded(
                "the cluster has a leader, but it did not send the status in time; try again",
            ));
        }

        let lost = self
            .monitor
            .leaderless_since()
            .unwrap_or_else(WallTime::now);
        let listing = lost_quorum::list(&self.store, reachable, lost);
        let listing = listing.await.map_err(|error| not_listed(&error))?;
        self.show_status(&listing, &request).map(Response::new)
    }

    async fn get_usage(
        &self,
        _: Request<wire::GetUsageRequest>,
    ) -> RpcResult<wire::GetUsageResponse> {
        let measured = self.nodes.relay().container_usage().await;
        let (state, mut response) = (self.store.stale(), wire::GetUsageResponse::default());
        for (node, containers) in measured {
            let of_node = response.nodes.entry(node.to_string()).or_default();
            for container in containers {
                let task = container.id.parse().ok().and_then(|id| state.task(id));
                let services = &mut response.services;
                let of_service =
                    task.map(|task| services.entry(task.service.to_string()).or_default());
                for sum in [Some(&mut *of_node), of_service].into_iter().flatten() {
                    sum.cpu_percent += container.cpu_percent;
                    sum.memory = sum.memory.saturating_add(container.memory);
                }
            }
        }
        Ok(Response::new(response))
    }
}

fn not_listed(error: &JoinError) -> Status {
    Status::internal(format!("cannot list the problems of the cluster: {error}"))
}

impl Control {
    fn show_status(
        &self,
        listing: &Listing,
        request: &Request<wire::GetStatusRequest>,
    ) -> Result<wire::GetStatusResponse, Status> {
        let (state, facts) = (&listing.state, &listing.facts);
        let access = Access::of_call(state, request.metadata())?;
        let visible = listing
            .problems
            .iter()
            .filter(|problem| access.sees_problem(problem));
        let visible = Vec::from_iter(visible.cloned());
        let mut releases = super::stacks::open_releases(state);
        releases.retain(|release| access.covers(&release.stack));

        let mut worst = BTreeMap::new();
        for key in visible.iter().map(|problem| &problem.key) {
            if key.object_type == "service" {
                worst
                    .entry(key.object_id.as_str())
                    .or_insert(key.name.as_str());
            }
        }

        let services = || {
            state
                .services()
                .filter(|service| service.removed.is_none() && access.sees(service))
        };
        let statuses = services()
            .take_while(|_| request.get_ref().service_statuses)
            .map(|service| {
                let id = service.id.to_string();
                let status = worst.get(id.as_str()).copied();
                let status = status.unwrap_or_else(|| service_status(state, service));
                (id, status.to_owned())
            });

        let up = state
            .nodes()
            .filter(|node| node.status.state == NodeState::Up);
        let problems = visible.iter().zip(causes(state, &visible));
        let total = services().count();
        Ok(wire::GetStatusResponse {
            problems: problems
                .map(|(problem, cause)| show_problem(problem, cause))
                .collect(),
            manager: state.host(self.me),
            has_quorum: !facts.lacks_quorum,
            encrypted: state.encryption().stage == EncryptionStage::On,
            managers: count(facts.reachable.len(), facts.voters),
            nodes: count(up.count(), state.nodes().count()),
            services: count(total.saturating_sub(worst.len()), total),
            service_statuses: statuses.collect(),
            releases,
            backups_version: state
                .backup_records()
                .values()
                .map(|record| record.version)
                .max()
                .unwrap_or(0),
        })
    }
}

fn count(healthy: usize, total: usize) -> Option<wire::HealthyCount> {
    Some(wire::HealthyCount {
        healthy: healthy as u64,
        total: total as u64,
    })
}

fn show_problem(problem: &Problem, cause: Option<usize>) -> wire::Problem {
    wire::Problem {
        name: problem.key.name.clone(),
        severity: problem.severity.word().to_owned(),
        object_type: problem.key.object_type.clone(),
        object_id: problem.key.object_id.clone(),
        object: problem.key.object.clone(),
        since_ms: problem.since.unix_millis(),
        cause: problem.cause.clone(),
        advice: problem.advice.clone(),
        command: problem.command.clone(),
        caused_by: cause.and_then(|position| position.try_into().ok()),
    }
}
