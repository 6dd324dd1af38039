//! Names of earlier releases, forwarded to what replaces them.

mod ca_service;
mod dispatch_service;
mod tokens_service;

// Moved and renamed items, by the module that had them.

pub mod in_root {
    pub use crate::{
        Bootstrap as Founding, ManagerStats as Reading, UserService as UserDoor, actor as by,
        api as control, metrics as measures, recovery as revival, remote as outside,
    };
}

pub mod in_actor {
    pub use crate::actor::current_actor as asked;
}

pub mod in_ca {
    pub use crate::ca::{
        CaService as CaDoor, JoinLimiter as Newcomers, MAX_JOIN_REQUEST_BYTES as LONGEST_REQUEST,
        SelfRenewalError as NotItself, authorize_rejoin as returned,
        renew_own_certificate as sign_itself,
    };
}

pub mod in_api {
    pub use crate::api::validate_init_spec as fit_to_begin;
    pub use crate::rpc::forward;
}

pub mod in_dispatch {
    pub use crate::dispatch::Notifier as News;
}

pub mod in_dispatch_assign {
    pub use crate::dispatch::assign::{empty_assignment as nothing, shared_view as shown_alike};
}

pub mod in_dispatch_reports {
    pub use crate::dispatch::reports::ReportBatcher as Gatherer;
}

pub mod in_leader {
    pub use crate::leader::{LeaderState as Standing, LiveState as Live};

    use crate::leader::notify::Notifier;
    use crate::leader::reports::ReportBatcher;
    use crate::leader::{LeaderState, LiveState, Scope};

    /// Runs the leader's tasks, without a way to call nodes.
    pub async fn run(
        store: crate::raft_store::RaftStore,
        consensus: crate::raft::Consensus<crate::state::State>,
        live: LiveState,
        (reports, notifier): (ReportBatcher, Notifier),
        leader_state: tokio::sync::watch::Receiver<LeaderState>,
        stop: tokio_util::sync::CancellationToken,
    ) {
        let scope = Scope {
            monitor: crate::leader::monitor::ProblemMonitor::default(),
            nodes: crate::streams::NodeChannels::default(),
            store,
            consensus,
            live,
            notifier,
        };
        scope.run(reports, leader_state, stop).await;
    }
}

pub mod in_leader_live {
    pub use crate::leader::LiveState as Live;
    pub use crate::leader::live::ClaimVerdict as Alone;
}

pub mod in_metrics {
    pub use crate::metrics::{Metrics as Measures, metrics as measures};
}

pub mod in_plan {
    pub use crate::plan::{
        Liveness as Seen, MAX_ENTRY_BYTES as LARGEST_ENTRY, MAX_PASS_OBJECTS as LARGEST_PASS,
        NodeLiveness as SeenNode, ServiceSummary as Standing, SessionState as Session,
        no_suitable_node as nowhere, service_summary as standing, stop_failed_tasks as forgiven,
        with_canary as comes_first,
    };
    pub use crate::scaling::autoscale;

    pub use super::planner::{plan, plan_as_leader, plan_with_proxies, plan_within};

    #[doc(hidden)]
    pub mod runs {
        pub use crate::cron::{advance, start, suspend};
    }

    #[doc(hidden)]
    pub mod drill {
        pub use crate::compat::without_leader::{assess_drill, assess_drill as drilled};
        pub use crate::drills::{
            AffectedService, AffectedService as Touched, DrillImpact, DrillImpact as Drilled,
            DrillOptions, DrillOptions as Wish, Target, behind, recheck, steps,
        };
        pub use crate::plan::ports::{cluster_ports, cluster_ports as cut_ports};
        pub use crate::raft_store::Voters;
    }
}

pub mod in_plan_drain {
    pub use crate::plan::drain::unschedulable_after_drain as left_without_place;
}

pub mod in_plan_level {
    pub use crate::plan::level::FeatureUnavailable as Below;
}

pub mod in_plan_rebalance {
    pub use crate::plan::rebalance::RebalanceScope as Reach;
    pub use crate::scaling::arrivals::Arrivals;
}

pub mod in_plan_volume_move {
    pub use super::without_leader::{next, prepare};
    pub use crate::volumes::moves::{
        MoveRequest, Step, abort, enter, expire, next_to_drain, start, starting,
    };
}

pub mod in_plan_volumes {
    pub use crate::decision::VolumeRequest as Request;
    pub use crate::volumes::choice::{Choice, choose};
    pub use crate::volumes::requests::requests;
}

pub mod in_plan_why {
    pub use super::without_leader::why;
    pub use crate::plan::why::{Explanation as Why, NodeRejection as Refused};
}

pub mod in_raft {
    pub use crate::raft::{ChunkStream as Pieces, MAX_ENTRY_LEN as ENTRY_MOST, NoSpace as NoRoom};
}

pub mod in_recovery {
    pub use crate::recovery::{
        BackupSummary as Content, RecoveryError as RevivalError, remove_staging as forget,
    };
}

pub mod in_remote {
    pub use crate::remote::RemoteAuth as Outside;
}

pub mod in_state {
    pub use crate::state::{
        AffectedNodes as Concerned, AppliedRequest as Answered, ApplyError as Misfit,
        EventPosition as EventPlace, MAX_IMAGE_NAMES as NAMES_MOST, TaskTimes as Times,
        local_endpoint as endpoint_at_home,
    };
}

impl crate::Manager {
    #[doc(hidden)]
    pub fn node_door(&self, routes: tonic::service::Routes) -> tonic::service::Routes {
        self.node_routes(routes)
    }

    #[doc(hidden)]
    pub fn standing(&self) -> tokio::sync::watch::Receiver<crate::leader::LeaderState> {
        self.leader_state()
    }

    #[doc(hidden)]
    pub async fn found(&self, bootstrap: crate::Bootstrap) -> Result<(), crate::StartError> {
        self.bootstrap(bootstrap).await
    }

    #[doc(hidden)]
    pub fn reading(&self) -> crate::ManagerStats {
        self.stats()
    }

    #[doc(hidden)]
    pub fn user_door(&self) -> crate::UserService {
        self.user_service()
    }
}

impl crate::state::Outcome {
    #[doc(hidden)]
    pub fn fits(&self) -> bool {
        self.is_fully_applied()
    }
}

impl<S: crate::raft::Replicated> crate::raft::Consensus<S> {
    #[doc(hidden)]
    pub fn has_room(&self, bytes: usize) -> Result<(), crate::raft::NoSpace> {
        self.has_space(bytes)
    }
}

mod planner {
    use std::collections::BTreeSet;

    use skep_proto::ids::NodeId;
    use skep_proto::time::{ClusterTime, WallTime};

    use crate::plan::stop::Conditions;
    use crate::plan::{Ids, Inputs, Liveness, Plan, Pulls, Scope, pass};
    use crate::routes::ProxyReports;
    use crate::state::State;

    /// Plans for what has changed since the last plan. The result equals that of [`plan_within`] with [`Scope::Full`].
    pub fn plan(
        state: &State,
        seen: &Liveness,
        now: ClusterTime,
        wall: WallTime,
        ids: &mut Ids,
    ) -> Plan {
        plan_within(Scope::Marked, state, seen, (now, wall), ids)
    }

    /// Plans within a scope, at the given cluster time and wall time.
    pub fn plan_within(
        scope: Scope,
        state: &State,
        seen: &Liveness,
        (now, wall): (ClusterTime, WallTime),
        ids: &mut Ids,
    ) -> Plan {
        plan_as_leader(
            scope,
            state,
            (seen, &BTreeSet::new(), None),
            (now, wall),
            ids,
        )
    }

    /// Like [`plan_within`], while the machines of the nodes in `shutting_down` shut down. Without `pulls`, no stop waits for one.
    pub fn plan_as_leader(
        scope: Scope,
        state: &State,
        nodes: (&Liveness, &BTreeSet<NodeId>, Option<&Pulls>),
        time: (ClusterTime, WallTime),
        ids: &mut Ids,
    ) -> Plan {
        plan_with_proxies(scope, state, nodes, None, time, ids)
    }

    /// Like [`plan_as_leader`]. With `proxies`, stops wait for routed requests, and updates can fail on their errors.
    pub fn plan_with_proxies(
        scope: Scope,
        state: &State,
        (seen, shutting_down, pulls): (&Liveness, &BTreeSet<NodeId>, Option<&Pulls>),
        proxies: Option<&ProxyReports>,
        (now, wall): (ClusterTime, WallTime),
        ids: &mut Ids,
    ) -> Plan {
        let conditions = Conditions {
            shutting_down,
            pulls,
            ..Conditions::without_leader(now)
        };
        let inputs = Inputs {
            conditions,
            wall,
            liveness: seen,
            proxies,
            heard: crate::plan::LastHeard::UNKNOWN,
            stalled: None,
            misplaced: None,
        };
        pass(scope, state, inputs, ids)
    }
}

/// Decisions about stops that know of no shutdown and no pull.
mod without_leader {
    use skep_proto::task::Task;
    use skep_proto::time::ClusterTime;
    use skep_proto::volume_move::VolumeMove;

    use crate::drills::{self, DrillImpact, DrillOptions};
    use crate::plan::Liveness;
    use crate::plan::stop::Conditions;
    use crate::plan::why::{Explanation, explain};
    use crate::state::State;
    use crate::volumes::moves::{self, MoveRequest, Step};

    /// Explains why `task` is not running at `now`.
    pub fn why(state: &State, task: &Task, now: ClusterTime) -> Explanation {
        explain(state, task, Conditions::without_leader(now))
    }

    /// Selects the target for `options` and computes its impact. Returns `None` if there is no candidate.
    pub fn assess_drill(
        state: &State,
        seen: &Liveness,
        now: ClusterTime,
        options: &DrillOptions,
    ) -> Option<DrillImpact> {
        drills::assess(
            state,
            seen,
            Conditions::without_leader(now),
            options,
            drills::Variant::Plain,
        )
    }

    /// Returns the record of a new move.
    ///
    /// # Errors
    /// Fails with the reason why the volume cannot move.
    pub fn prepare(
        state: &State,
        request: MoveRequest<'_>,
        now: ClusterTime,
    ) -> Result<VolumeMove, String> {
        moves::prepare(state, request, Conditions::without_leader(now))
    }

    /// Returns the next step of a move.
    pub fn next(state: &State, record: &VolumeMove) -> Step {
        moves::next(state, record, Conditions::without_leader(state.time()))
    }
}

// The released types had these traits through the standard library's locks.
impl std::panic::UnwindSafe for crate::dispatch::Notifier {}
impl std::panic::RefUnwindSafe for crate::dispatch::Notifier {}
