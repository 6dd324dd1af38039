//! Names of earlier releases, forwarded to what replaces them.

use std::time::Duration;

use skep_proto::file::FileId;
use skep_proto::ids::NetworkId;
use skep_proto::rollout::{OutcomeState, Request, SlotState, Tasks, Until, outcome};
use skep_proto::service::Service;
use skep_proto::task::Task;

use crate::rollout::{Fallback, RolloutResult, RolloutSnapshot};

/// Replaced by [`Request::revision`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Goal {
    /// The newest revision.
    Settled,
    /// This revision.
    Revision(u64),
}

impl Goal {
    fn request(self) -> Request {
        let revision = match self {
            Self::Settled => None,
            Self::Revision(number) => Some(number),
        };
        Request {
            revision,
            ..Request::NEWEST
        }
    }
}

/// Replaced by [`Fallback`].
#[derive(Clone, Debug)]
pub struct Standing {
    fallback: Fallback,
    /// The newest snapshot: service, tasks, running, desired and converged.
    last: Option<(Service, Vec<Task>, u32, u32, bool)>,
    seen_at: Duration,
    state: OutcomeState,
    line: String,
    waits_for_nodes: bool,
}

impl Standing {
    /// Replaced by [`Fallback::new`].
    pub fn new(goal: Goal, until: Until) -> Self {
        Self {
            fallback: Fallback::new(Request {
                until,
                ..goal.request()
            }),
            last: None,
            seen_at: Duration::ZERO,
            state: OutcomeState::InProgress,
            line: "no status received yet".to_owned(),
            waits_for_nodes: false,
        }
    }

    /// Tasks without a node do not end the wait.
    #[must_use]
    pub fn patient(mut self) -> Self {
        self.waits_for_nodes = true;
        self
    }

    /// Whether all tasks run and are being monitored.
    pub fn verifies(&self) -> bool {
        self.state == OutcomeState::Verifying
    }

    /// The newest progress line.
    pub fn line(&self) -> &str {
        &self.line
    }

    /// Replaced by [`Fallback::outcome`].
    pub fn see(&mut self, snapshot: RolloutSnapshot<'_>, now: Duration) -> Option<RolloutResult> {
        let (running, desired) = (snapshot.running, snapshot.desired);
        let outcome = self.fallback.outcome(snapshot, now);
        self.line = format!("{running} out of {desired} tasks");
        if !outcome.reason.is_empty() {
            self.line = format!("{}: {}", self.line, outcome.reason);
        }
        (self.state, self.seen_at) = (outcome.state, now);
        let (service, tasks) = (snapshot.service.clone(), snapshot.tasks.to_vec());
        self.last = Some((service, tasks, running, desired, snapshot.converged));
        let waits = self.waits_for_nodes && outcome.state == OutcomeState::Unschedulable;
        RolloutResult::of_outcome(&outcome).filter(|_| !waits)
    }

    /// The result at `now` if no newer snapshot comes.
    pub fn at(&self, now: Duration) -> Option<RolloutResult> {
        let (service, tasks, running, desired, converged) = self.last.as_ref()?;
        let snapshot = RolloutSnapshot {
            service,
            tasks,
            running: *running,
            desired: *desired,
            converged: *converged,
        };
        self.clone().see(snapshot, now)
    }

    /// The result when the caller's timeout expires.
    pub fn out_of_time(&self) -> RolloutResult {
        match self.state {
            OutcomeState::Stalled | OutcomeState::Unschedulable => {
                RolloutResult::Unschedulable(self.line.clone())
            }
            _ => RolloutResult::TimedOut(self.line.clone()),
        }
    }

    /// The first whole second within a day at which time alone decides the result.
    pub fn wake(&self) -> Option<Duration> {
        let after = |seconds: u64| self.seen_at.saturating_add(Duration::from_secs(seconds));
        let seconds: Vec<u64> = (0..=24 * 60 * 60).collect();
        let open = seconds.partition_point(|it| self.at(after(*it)).is_none());
        seconds.get(open).copied().map(after)
    }
}

/// Replaced by [`outcome`].
pub fn verdict(goal: Goal, service: &Service, converged: bool) -> Option<RolloutResult> {
    let request = goal.request();
    let slots = vec![if converged {
        SlotState::Done
    } else {
        SlotState::Preparing
    }];
    RolloutResult::of_outcome(&outcome(
        request,
        service,
        &Tasks {
            slots,
            ..Tasks::default()
        },
    ))
}

// Moved and renamed items, by the module that had them.

#[cfg(feature = "lab")]
pub mod in_root {
    pub use skep_lab as lab;
}

pub mod in_drill {
    pub use crate::drill::{
        DrillInfo as Headline, DrillSnapshot as Picture, EndpointReport as DoorReport,
        PastDrill as Past, RequestSample as Asked, ServiceSnapshot as ServicePicture,
        TimelineEvent as Moment, Timings as Measured,
    };
}

pub mod in_rollout {
    pub use crate::rollout::{
        RolloutResult as End, RolloutSnapshot as Picture, placement_timeout as finds_place_within,
    };
}

pub mod in_stack {
    pub use crate::stack::{
        ComposeError as Trouble, DesiredFile as FileWanted, DesiredNetwork as NetworkWanted,
        DesiredService as ServiceWanted, DesiredStack as Wanted, ExistingObjects as Present,
        ExistingService as ServicePresent, ProjectEnv as Surroundings, SourceLocation as Place,
    };
}

impl crate::drill::StepReport {
    #[doc(hidden)]
    pub fn told(&self) -> String {
        self.summary()
    }
}

impl crate::stack::Plan {
    #[doc(hidden)]
    pub fn made(&mut self, name: &str, id: NetworkId) {
        self.record_network(name, id);
    }

    #[doc(hidden)]
    pub fn kept(&mut self, name: &str, id: FileId) {
        self.record_file(name, id);
    }

    #[doc(hidden)]
    pub fn makes(&self) -> Option<String> {
        self.first_creation()
    }
}

pub mod in_client {
    pub use skep_client::transport::{AuthTransport, CallAuth, Transport};
    pub use skep_client::{RpcError, request_id as request};
    use skep_proto::channel::retry;
    use tonic::{Response, Status};

    /// Converts the status of a failed call into an [`RpcError`].
    pub fn rpc_error(status: &Status) -> anyhow::Error {
        RpcError::from(status.clone()).into()
    }

    /// Returns the message of a failed call, as [`RpcError`] displays it.
    pub fn text_of(status: &Status) -> String {
        RpcError::from(status.clone()).to_string()
    }

    /// Retries `call` for up to 15 s while the cluster has no leader. The call must be idempotent: a read, or a command
    /// with a request ID.
    ///
    /// # Errors
    /// Returns the error of the last attempt.
    pub async fn with_retries<T, F, Fut>(call: F) -> anyhow::Result<T>
    where
        F: FnMut() -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        retry(call).await.map_err(|status| rpc_error(&status))
    }
}

pub mod in_query {
    use skep_proto::wire;
    use tonic::{Response, Status};

    use crate::client::{Client, Connection};

    /// Replaced by [`skep_client::Client::cluster_status`].
    pub async fn status(
        connection: &Connection,
        service_statuses: bool,
    ) -> Result<wire::GetStatusResponse, Status> {
        Ok(connection
            .client
            .api()
            .cluster_status(service_statuses)
            .await?)
    }

    /// Replaced by [`skep_client::Client::list_services`].
    pub async fn service_pages(
        client: &Client,
        request: wire::ListServicesRequest,
    ) -> Result<Response<wire::ListServicesAnswer>, Status> {
        Ok(Response::new(
            client.api().once().list_services(request).await?,
        ))
    }

    /// Replaced by [`skep_client::Client::list_tasks`].
    pub async fn task_pages(
        client: &Client,
        request: wire::ListTasksRequest,
    ) -> Result<Response<wire::ListTasksAnswer>, Status> {
        Ok(Response::new(
            client.api().once().list_tasks(request).await?,
        ))
    }
}
