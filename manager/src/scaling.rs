//! Decides when services are scaled by their CPU use, and when they are rebalanced for new nodes. Pure.

pub(crate) mod arrivals;
pub mod autoscale;
pub(crate) mod calls;

use skep_proto::ids::ServiceId;
use skep_proto::service::TaskMove;
use skep_proto::time::ClusterTime;

use crate::decision::{Call, CallId, Decisions, Observations, Output};
use crate::plan::rebalance;
use crate::state::{Change, Entry, State};
use arrivals::Arrivals;
use autoscale::{AUTHOR, Autoscaler};

#[derive(Default)]
pub(crate) struct Memory {
    /// `None` while no service is autoscaled.
    autoscaler: Option<Autoscaler>,
    arrivals: Arrivals,
    is_rebalance_due: bool,
}

pub(crate) fn decide(
    state: &State,
    observed: &Observations,
    may_scan: bool,
    memory: &mut Memory,
    decisions: &mut Decisions,
) {
    if may_scan {
        let is_needed = state
            .services()
            .any(|service| service.spec.autoscale.is_some());
        memory.autoscaler = is_needed.then(|| memory.autoscaler.take().unwrap_or_default());
    }
    if let Some(autoscaler) = &mut memory.autoscaler {
        autoscale(state, observed, autoscaler, decisions);
    }
    rebalance_for_arrivals(state, observed, may_scan, memory, decisions);
}

fn autoscale(
    state: &State,
    observed: &Observations,
    autoscaler: &mut Autoscaler,
    decisions: &mut Decisions,
) {
    decisions.run(Call::SampleCpu);
    let Some((_, Output::CpuUsage(usage))) = observed.calls.returned(&CallId::SampleCpu) else {
        return;
    };
    for change in autoscaler.decide(state, usage, observed.now) {
        let mut entry = Entry::new(vec![change]);
        AUTHOR.clone_into(&mut entry.by);
        decisions.propose("autoscaler", entry);
    }
    // A sample must count only once. The next one repeats a decision that was lost.
    decisions.record(CallId::SampleCpu, Vec::new());
}

fn rebalance_for_arrivals(
    state: &State,
    observed: &Observations,
    may_scan: bool,
    memory: &mut Memory,
    decisions: &mut Decisions,
) {
    let Some(stable) = state
        .cluster()
        .and_then(|cluster| cluster.spec.rebalance_after)
    else {
        memory.arrivals = Arrivals::default();
        memory.is_rebalance_due = false;
        return;
    };
    let id = CallId::PlanRebalance;
    if observed.calls.is_done(&id) {
        // This pass drops the call, so that the next arrival gets a new one.
        memory.is_rebalance_due = false;
        decisions.wake(observed.now);
        return;
    }

    // Moves that are being planned or carried out may not include a node that becomes due meanwhile.
    let is_planning = observed
        .calls
        .get(&id)
        .is_some_and(|record| record.failures == 0);
    if may_scan && !is_planning {
        memory.is_rebalance_due |= memory.arrivals.is_due(state, stable, observed.now);
    }
    if let Some(at) = memory
        .arrivals
        .next_due(stable)
        .filter(|at| *at > observed.now)
    {
        decisions.wake(at);
    }
    if !memory.is_rebalance_due || state.rebalancing().next().is_some() {
        return;
    }

    decisions.run(Call::PlanRebalance);
    if let Some((_, Output::TaskMoves(moves))) = observed.calls.returned(&id) {
        let changes = moves
            .iter()
            .filter_map(|(service, moves)| start_rebalance(state, *service, moves, observed.now));
        decisions.record(id, changes.map(Entry::from).collect());
    }
}

/// Returns the change that starts to carry out `moves`, unless the service can no longer be rebalanced. The planner drops
/// the moves that no longer apply.
pub(crate) fn start_rebalance(
    state: &State,
    id: ServiceId,
    moves: &[TaskMove],
    now: ClusterTime,
) -> Option<Change> {
    let service = state.service(id)?;
    let is_free = service.rebalance.is_none() && rebalance::obstacle(service).is_none();
    is_free.then(|| rebalance::start(service, moves.to_vec(), now))
}
