//! Decides everything that a leader does. Pure.
//!
//! The runner and the simulation both drive a [`Decider`]. They differ only in how they commit entries and make calls.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::time::{ClusterTime, WallTime};

use super::conditions;
use crate::decision::{
    Call, CallError, CallId, Calls, Decisions, ErrorKind, Observations, Output, Proposal, Source,
};
use crate::plan::{self, Ids, Liveness, Plan, Scope};
use crate::state::{ApplyError, Entry, Outcome, State};
use crate::{backups, cron, images, maintenance, notify, routes, scaling, stacks, volumes};

/// Steps that have to visit all services do so at most this often.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before a step or call proposes again after a failure, so that a lasting refusal does not fill the log.
const PROPOSAL_PAUSE: Duration = Duration::from_millis(100);
/// Above this many dirty marks, an entry is proposed just to clear them, because every step of every pass iterates over
/// them.
const MAX_MARKS: usize = 1024;

/// What the steps keep from one pass to the next. A new leader starts without it, and loses no more than time.
struct Memory {
    ids: Ids,
    scope: Scope,
    scanned: Option<ClusterTime>,
    misplaced: plan::affinity::Misplaced,
    conditions: conditions::Memory,
    volumes: volumes::Memory,
    routes: routes::Memory,
    images: images::Memory,
    maintenance: maintenance::Memory,
    scaling: scaling::Memory,
    notify: notify::Memory,
}

/// Returns what a leader should do now. The same arguments give the same decisions.
///
/// All steps read the committed state, so none sees what another has decided before the next pass. Their order therefore
/// does not matter; that of the planner's own steps is in `plan::pass`.
fn decide(state: &State, observed: &Observations, memory: &mut Memory) -> Decisions {
    let mut decisions = Decisions::default();
    let may_scan = may_scan(observed.now, &mut memory.scanned, &mut decisions);

    plan_tasks(state, observed, memory, &mut decisions);
    super::serving::decide(state, observed, &mut decisions);
    conditions::decide(
        state,
        observed,
        may_scan,
        &mut memory.conditions,
        &mut decisions,
    );
    if let Some(change) = plan::encryption::advance(state, &observed.encryption) {
        decisions.propose("encryption", Entry::new(vec![change]));
    }
    maintenance::decide(state, observed, &mut memory.maintenance, &mut decisions);
    stacks::decide(state, observed, &mut decisions);
    cron::decide(state, observed, &mut decisions);
    if may_scan {
        crate::jobs::runs::decide(state, observed, &mut decisions);
    }
    backups::decide(state, observed, may_scan, &mut decisions);
    volumes::decide(
        state,
        observed,
        may_scan,
        &mut memory.volumes,
        &mut decisions,
    );
    routes::decide(
        state,
        observed,
        may_scan,
        &mut memory.routes,
        &mut decisions,
    );
    notify::decide(state, observed, &mut memory.notify, &mut decisions);
    images::decide(
        state,
        observed,
        may_scan,
        &mut memory.images,
        &mut decisions,
    );
    scaling::decide(
        state,
        observed,
        may_scan,
        &mut memory.scaling,
        &mut decisions,
    );
    decisions
}

/// Whether this pass may visit all services. If not, another pass follows that may.
fn may_scan(
    now: ClusterTime,
    scanned: &mut Option<ClusterTime>,
    decisions: &mut Decisions,
) -> bool {
    let next = scanned.map(|last| last.after(SCAN_INTERVAL));
    if let Some(next) = next.filter(|next| *next > now) {
        decisions.wake(next);
        return false;
    }
    *scanned = Some(now);
    true
}

fn plan_tasks(
    state: &State,
    observed: &Observations,
    memory: &mut Memory,
    decisions: &mut Decisions,
) {
    let view = observed.leader_view();
    let inputs = plan::Inputs {
        misplaced: Some(&memory.misplaced),
        ..observed.plan_inputs(&view)
    };
    let plan = plan::pass(memory.scope, state, inputs, &mut memory.ids);

    // A scale-down may take many passes, and not each of them examines its service.
    let earlier = observed.calls.image_volumes().map(|(service, _)| service);
    let earlier = earlier.filter(|service| plan::scale_down::is_under_way(state, *service));
    for service in earlier.chain(view.pulls.needed_inspections()) {
        decisions.run(Call::FindImageVolumes(service));
    }

    let mut needed = view.pulls.into_needed();
    if plan.looked.is_none() && !plan.changes.is_empty() {
        // A truncated pass may not have reached the services that need the others.
        needed.extend(observed.calls.pulls().map(|(pull, _)| pull));
    }
    for pull in needed {
        decisions.run(Call::Pull(pull));
    }

    if let Some(at) = plan.wake_at {
        decisions.wake(at);
    }
    decisions.plan = plan;
}

/// What the runner has to do after a pass. It commits the plan and the proposals, and reports their outcomes before the
/// next pass.
#[derive(Debug)]
pub struct Actions {
    /// The changes of tasks.
    pub plan: Plan,
    /// Whether the plan needs an entry.
    pub commits_plan: bool,
    /// The other entries. They are independent of the plan and of each other.
    pub proposals: Vec<Proposal>,
    /// The running calls to cancel.
    pub cancel: Vec<CallId>,
    /// The calls to start.
    pub start: Vec<Call>,
    /// When the next pass is due even if nothing changes.
    pub wake_at: Option<ClusterTime>,
}

/// All that one leader remembers about its decisions.
pub struct Decider {
    memory: Memory,
    calls: Calls,
    /// Until when the proposals of a source are held back after a failure.
    paused: BTreeMap<Source, ClusterTime>,
    /// All changes up to this index have been planned for, in passes that needed no entry.
    planned_through: u64,
    leading_since: ClusterTime,
}

impl Decider {
    /// Starts a leader's term. Its first pass examines everything.
    pub fn new(ids: Ids, now: ClusterTime) -> Self {
        let memory = Memory {
            ids,
            scope: Scope::Full,
            scanned: None,
            misplaced: plan::affinity::Misplaced::default(),
            conditions: conditions::Memory::default(),
            volumes: volumes::Memory::default(),
            routes: routes::Memory::default(),
            images: images::Memory::default(),
            maintenance: maintenance::Memory::default(),
            scaling: scaling::Memory::default(),
            notify: notify::Memory::default(),
        };
        Self {
            memory,
            calls: Calls::default(),
            paused: BTreeMap::new(),
            planned_through: 0,
            leading_since: now,
        }
    }

    /// Returns the observations for the next pass, for the caller to add what else the nodes have reported.
    pub fn observe(&self, sessions: Liveness, now: ClusterTime, wall: WallTime) -> Observations {
        let liveness = Liveness {
            looked: self.planned_through,
            leading_since: self.leading_since,
            ..sessions
        };
        Observations {
            now,
            wall,
            liveness,
            calls: self.calls.clone(),
            ..Observations::default()
        }
    }

    /// Decides, and compares the calls that should be running with those that are.
    pub fn pass(&mut self, state: &State, observed: &Observations) -> Actions {
        let now = observed.now;
        let mut decisions = decide(state, observed, &mut self.memory);

        let plan = std::mem::take(&mut decisions.plan);
        let is_littered = plan.looked.is_some() && state.marks().nth(MAX_MARKS).is_some();
        let commits_plan = !plan.changes.is_empty() || is_littered;
        if !commits_plan && let Some(index) = plan.looked {
            self.planned_through = index;
            self.memory.scope = Scope::Marked;
        }

        self.paused.retain(|_, until| *until > now);
        let mut proposals = Vec::new();
        for proposal in std::mem::take(&mut decisions.proposals) {
            match self.paused.get(&proposal.source) {
                Some(until) => decisions.wake(*until),
                None => proposals.push(proposal),
            }
        }

        for (id, result) in std::mem::take(&mut decisions.handled) {
            self.calls.handle(&id, result, now);
            // Its step has yet to see that the call is over.
            decisions.wake(now);
        }
        let cancel = self.calls.set_wanted(decisions.calls, now);
        let start = self.calls.start_due(now);
        let wake_at = decisions
            .wake_at
            .into_iter()
            .chain(self.calls.next_start(now));

        Actions {
            plan,
            commits_plan,
            proposals,
            cancel,
            start,
            wake_at: wake_at.min(),
        }
    }

    /// Records that a plan which was not truncated has been committed. Until then, each pass covers the same objects.
    pub fn whole_plan_committed(&mut self) {
        self.memory.scope = Scope::Marked;
    }

    /// Records the outcome of a proposal's last entry, or of the first that was refused. `None` means that an entry may not
    /// have been committed.
    pub fn proposal_ended(&mut self, source: Source, outcome: Option<&Outcome>, now: ClusterTime) {
        let refusal = outcome.map(|outcome| outcome.dropped.first().map(|dropped| &dropped.reason));
        match (refusal, &source) {
            (Some(None), Source::Step(_)) => {}
            (Some(None), Source::Call(id)) => self.calls.handle(id, Ok(()), now),
            // The step decides again, and a call's output is kept for that.
            (None | Some(Some(ApplyError::Stale { .. })), _) | (_, Source::Step(_)) => {
                self.paused.insert(source, now.after(PROPOSAL_PAUSE));
            }
            (Some(Some(reason)), Source::Call(id)) => {
                let error = CallError::new(ErrorKind::Other, reason.to_string());
                self.calls.handle(id, Err(error), now);
            }
        }
    }

    /// Records how a call ended that was started and not cancelled.
    pub fn call_ended(&mut self, id: &CallId, result: Result<Output, CallError>, now: ClusterTime) {
        self.calls.finish(id, result, now);
    }

    /// Returns the generator of IDs as the next pass will use it.
    #[cfg(feature = "testing")]
    pub fn ids(&self) -> Ids {
        self.memory.ids.clone()
    }
}

#[cfg(test)]
mod tests;
