//! Runs the planner with only a part of what a leader observes.

use std::collections::BTreeSet;

use skep_proto::ids::NodeId;
use skep_proto::task::Task;
use skep_proto::time::{ClusterTime, WallTime};

use crate::plan::stop::Conditions;
use crate::plan::why::{Explanation, explain};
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

/// Explains why `task` is not running at `now`, knowing of no shutdown and no pull.
pub fn why(state: &State, task: &Task, now: ClusterTime) -> Explanation {
    explain(state, task, Conditions::without_leader(now))
}
