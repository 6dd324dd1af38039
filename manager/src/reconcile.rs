//! The reconciliation loop: on any change, runs the planner and proposes its changes.
//!
//! One plan is in flight at a time; the next pass handles whatever changes meanwhile. A delay is a time to plan again,
//! never a sleeping task.

use std::time::{Duration, Instant};

use skep_proto::time::ClusterTime;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::leader::LiveState;
use crate::metrics::{metrics, seconds_since};
use crate::plan::{Ids, Liveness, Plan, Scope, plan_with_proxies};
use crate::raft::ProposeError;
use crate::raft_store::{RaftStore, wall_time};
use crate::state::{Change, Entry, State};

/// Maximum sleep. Only a safety net: every reason to plan again wakes the loop.
const MAX_SLEEP: Duration = Duration::from_secs(60);
/// Minimum sleep, so that a deadline in the past does not cause a busy loop.
const MIN_SLEEP: Duration = Duration::from_millis(5);
/// Above this many dirty marks, an entry is proposed just to clear them, because every step of every pass iterates over
/// them.
const MAX_MARKS: usize = 1024;
/// Delay after a failed proposal.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Plans until `end` is cancelled. The first pass is a full one, as a new leader requires. `cuts` is true from a
/// truncated pass until the remainder is committed.
pub async fn run(
    store: RaftStore,
    live: LiveState,
    cuts: watch::Sender<bool>,
    end: CancellationToken,
) {
    let mut ids = Ids::new(rand::random());
    let (mut changes, mut wakeups) = (store.watch(), live.watch());
    let (mut scope, mut looked) = (Scope::Full, 0);
    let leading_since = store.now();
    while !end.is_cancelled() {
        changes.mark_unchanged();
        wakeups.mark_unchanged();
        let instant = Instant::now();
        live.ran(instant);
        let (state, now) = (store.stale(), store.now());
        forget_removed(&state, &live);
        let seen = Liveness {
            leading_since,
            ..live.seen(instant, looked)
        };
        let pass = plan(scope, &state, (&live, &seen), now, &mut ids);
        metrics().plans.observe(seconds_since(instant));
        let littered = pass.looked.is_some() && state.marks().nth(MAX_MARKS).is_some();
        if !pass.changes.is_empty() || littered {
            metrics().changes.observe(pass.changes.len() as f64);
            // A pass counts only once it is committed; until then the next pass covers the same objects.
            let whole = pass.looked.is_some();
            let cut = !whole && pass.wake_at.is_some_and(|at| at <= now);
            cuts.send_modify(|was| *was |= cut);
            log_late_nodes(&state, &pass);
            // Holding the state would keep alive everything that the entry replaces.
            drop(state);
            if commit(&store, pass.into_entry(now, wall_time())).await && whole {
                scope = Scope::Marked;
            }
            cuts.send_replace(cut);
            continue;
        }
        cuts.send_replace(false);
        if let Some(index) = pass.looked {
            (scope, looked) = (Scope::Marked, index);
        }
        let planned = pass.wake_at.map(|at| at.since(now));
        let deadline = live
            .next_deadline(instant)
            .map(|at| at.saturating_duration_since(instant));
        let pause = [planned, deadline]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(MAX_SLEEP);
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            changed = wakeups.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause.clamp(MIN_SLEEP, MAX_SLEEP)) => {}
            () = end.cancelled() => return,
        }
    }
}

/// Runs one pass, and starts the pulls that it waits for.
fn plan(
    scope: Scope,
    state: &State,
    (live, seen): (&LiveState, &Liveness),
    now: ClusterTime,
    ids: &mut Ids,
) -> Plan {
    let pulls = live.pulls();
    let nodes = (seen, &live.shutting_down(), Some(&pulls));
    let pass = plan_with_proxies(
        scope,
        state,
        nodes,
        Some(&live.proxies()),
        (now, wall_time()),
        ids,
    );
    // A truncated pass may not have reached the services that need them.
    if pass.looked.is_some() || pass.changes.is_empty() {
        live.need_pulls(&pulls.into_needed(), now);
    }
    pass
}

/// Logs the nodes that did not confirm the removal of a backend before its task is stopped.
fn log_late_nodes(state: &State, pass: &Plan) {
    for (task, nodes) in &pass.late {
        let names = nodes.iter().filter_map(|id| state.node(*id));
        let names: Vec<&str> = names
            .map(|node| node.description.hostname.as_str())
            .collect();
        tracing::warn!(task.id = %task, nodes = names.join(", "), "stopping the task although these nodes may still route clients to it");
    }
}

/// Proposes a plan. Returns `false` if it was not committed; the next pass then plans from the current state.
async fn commit(store: &RaftStore, entry: Entry) -> bool {
    let changes = entry.changes.clone();
    match store.propose(entry).await {
        Ok(outcome) => {
            for dropped in outcome.dropped {
                tracing::debug!(reason = %dropped.reason, "dropped a planned change that no longer applies");
            }
            true
        }
        Err(error) => {
            match error {
                ProposeError::TooLarge(_) => {
                    let propose = |entry| async { store.propose(entry).await.map(drop) };
                    commit_in_parts(&changes, propose).await;
                }
                ProposeError::Encode(_) => tracing::warn!(%error, "cannot commit a plan"),
                // The Raft store reports these itself, and they concern no single service.
                _ => tracing::debug!(%error, "a plan was not committed"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
            false
        }
    }
}

/// Commits a plan that is too large for an entry, in order, without the changes that are too large alone. The planner
/// avoids such plans; if it misses one, the other services are still scheduled.
async fn commit_in_parts<F>(changes: &[Change], mut propose: impl FnMut(Entry) -> F)
where
    F: Future<Output = Result<(), ProposeError>>,
{
    let mut parts = vec![changes];
    while let Some(part) = parts.pop() {
        let entry = Entry {
            changes: part.to_vec(),
            ..Entry::default()
        };
        match propose(entry).await {
            Ok(()) => {}
            Err(ProposeError::TooLarge(_)) if part.len() > 1 => {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([second, first]);
            }
            Err(error @ ProposeError::TooLarge(_)) => {
                tracing::warn!(%error, "cannot commit a planned change; continuing without it");
            }
            Err(_) => return,
        }
    }
}

/// Ends the sessions of nodes that were removed.
fn forget_removed(state: &State, live: &LiveState) {
    for node in live.known() {
        if state.node(node).is_none() {
            live.forget(node);
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::ids::TaskId;
    use skep_proto::task::TaskState;

    use super::*;

    #[tokio::test]
    async fn an_oversized_plan_is_committed_in_order_without_its_oversized_change() {
        let change = |number| Change::SetDesired {
            task: TaskId::new(number),
            desired: TaskState::Shutdown,
        };
        let mut changes: Vec<Change> = (1..=11).map(change).collect();
        let mut committed = Vec::new();
        commit_in_parts(&changes, |entry| {
            let fits = entry.changes.len() <= 3 && !entry.changes.contains(&change(5));
            committed.extend(entry.changes.into_iter().filter(|_| fits));
            std::future::ready(fits.then_some(()).ok_or(ProposeError::TooLarge(usize::MAX)))
        })
        .await;
        changes.remove(4);
        assert_eq!(committed, changes);
    }
}
