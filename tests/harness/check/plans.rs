//! Checks of `plan` and `apply` as functions.

use std::panic::{AssertUnwindSafe, catch_unwind};

use skep_manager::plan::{Ids, Liveness, MAX_ENTRY_BYTES, Plan, Scope};
use skep_manager::record::encode_entry;
use skep_manager::state::{Entry, Outcome, State};
use skep_manager::testing::plan_within;
use skep_manager::testing::{Observations, plan_observed};
use skep_proto::time::{ClusterTime, WallTime};

use super::Check;

/// 9. Same state, time and seed give the same plan, and the incremental plan equals the full one.
///
/// # Errors
/// Shows both plans.
pub fn same_input_gives_the_same_plan(
    plan: &Plan,
    state: &State,
    seen: &Liveness,
    time: (ClusterTime, WallTime),
    ids: &Ids,
) -> Check {
    same_plan(plan, state, time, |scope| {
        plan_within(scope, state, seen, time, &mut ids.clone())
    })
}

/// Like [`same_input_gives_the_same_plan`], with all that only a leader knows of.
pub(crate) fn same_plan_as_leader(
    plan: &Plan,
    state: &State,
    observed: &Observations,
    ids: &Ids,
) -> Check {
    same_plan(plan, state, (observed.now, observed.wall), |scope| {
        plan_observed(scope, state, observed, &mut ids.clone())
    })
}

fn same_plan(
    plan: &Plan,
    state: &State,
    time: (ClusterTime, WallTime),
    plan_again: impl Fn(Scope) -> Plan,
) -> Check {
    let full = plan_again(Scope::Full);
    if (&full.changes, full.wake_at) != (&plan.changes, plan.wake_at) {
        return Err(format!("incremental: {plan:?}\nfull: {full:?}"));
    }
    let again = plan_again(Scope::Marked);
    if again != *plan {
        return Err(format!("once: {plan:?}\nagain: {again:?}"));
    }
    let mut after = state.clone();
    let entry = plan.clone().into_entry(time.0, time.1);
    let bytes = encode_entry(&entry).len();
    if bytes > MAX_ENTRY_BYTES {
        return Err(format!("an entry of {bytes} bytes is never committed"));
    }
    let outcome = after.apply(state.applied() + 1, &entry);
    if !outcome.is_fully_applied() {
        return Err(format!(
            "the plan does not fit its own state: {:?}",
            outcome.dropped
        ));
    }
    Ok(())
}

/// 10. `apply` never panics, whatever the changes and their order.
///
/// # Errors
/// Says that it did.
pub fn apply_never_panics(
    state: &State,
    entry: &Entry,
    apply: impl Fn(&mut State, u64, &Entry) -> Outcome,
) -> Check {
    let mut copy = state.clone();
    let index = copy.applied() + 1;
    let run = || {
        apply(&mut copy, index, entry);
    };
    catch_unwind(AssertUnwindSafe(run)).map_err(|_| format!("apply panicked on {entry:?}"))
}
