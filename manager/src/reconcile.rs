//! Wakes on anything, looks at everything: plans, and proposes what the plan says.
//!
//! One plan is in flight. What changes meanwhile is looked at in the next pass, and a delay is a time at which
//! to look again, never a sleeping task.

use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::leader::Live;
use crate::measures::{measures, seconds_since};
use crate::plan::{Ids, Plan, Scope, plan_within};
use crate::raft::ProposeError;
use crate::ring::{Ring, wall_time};
use crate::state::{Change, Entry, State};

/// Longest sleep: a safety net, every reason to look again wakes by itself.
const LONGEST: Duration = Duration::from_secs(60);
/// Shortest sleep: a time that is past already does not make it spin.
const SHORTEST: Duration = Duration::from_millis(5);
/// More marks than this are cleared away by an entry of their own: every step of every pass goes over them.
const MARKED: usize = 1024;
/// After a proposal that failed.
const AGAIN: Duration = Duration::from_millis(100);

/// Plans until `end`. The first pass looks everywhere, as a new leader must. `cuts` is told whether a pass was cut, until
/// the rest is committed.
pub async fn run(ring: Ring, live: Live, cuts: watch::Sender<bool>, end: CancellationToken) {
    let mut ids = Ids::new(rand::random());
    let (mut changes, mut news) = (ring.watch(), live.watch());
    let (mut scope, mut looked) = (Scope::Full, 0);
    while !end.is_cancelled() {
        changes.mark_unchanged();
        news.mark_unchanged();
        let instant = Instant::now();
        live.ran(instant);
        let (state, now) = (ring.stale(), ring.now());
        forget_removed(&state, &live);
        let seen = live.seen(instant, looked);
        let pass = plan_within(scope, &state, &seen, (now, wall_time()), &mut ids);
        measures().plans.observe(seconds_since(instant));
        let littered = pass.looked.is_some() && state.marks().nth(MARKED).is_some();
        if !pass.changes.is_empty() || littered {
            measures().changes.observe(pass.changes.len() as f64);
            // What was looked at counts once it is committed: until then the next pass looks there again.
            let whole = pass.looked.is_some();
            let cut = !whole && pass.wake_at.is_some_and(|at| at <= now);
            cuts.send_modify(|was| *was |= cut);
            name_late(&state, &pass);
            // Or it would keep all that the entry replaces.
            drop(state);
            if commit(&ring, pass.into_entry(now, wall_time())).await && whole {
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
            .unwrap_or(LONGEST);
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            changed = news.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause.clamp(SHORTEST, LONGEST)) => {}
            () = end.cancelled() => return,
        }
    }
}

/// Says which nodes were waited for in vain before a task is stopped.
fn name_late(state: &State, pass: &Plan) {
    for (task, nodes) in &pass.late {
        let names = nodes.iter().filter_map(|id| state.node(*id));
        let names: Vec<&str> = names
            .map(|node| node.description.hostname.as_str())
            .collect();
        tracing::warn!(task.id = %task, nodes = names.join(", "), "stopped though these nodes may lead clients to it");
    }
}

/// Proposes a plan. One that is not committed (`false`) is made anew from what is there then.
async fn commit(ring: &Ring, entry: Entry) -> bool {
    let changes = entry.changes.clone();
    match ring.propose(entry).await {
        Ok(outcome) => {
            for dropped in outcome.dropped {
                tracing::debug!(reason = %dropped.reason, "a planned change no longer fitted");
            }
            true
        }
        Err(error) => {
            match error {
                ProposeError::TooLarge(_) => {
                    let propose = |entry| async { ring.propose(entry).await.map(drop) };
                    commit_in_parts(&changes, propose).await;
                }
                ProposeError::Encode(_) => tracing::warn!(%error, "cannot commit a plan"),
                // The Raft store reports these itself, and they concern no single service.
                _ => tracing::debug!(%error, "a plan was not committed"),
            }
            tokio::time::sleep(AGAIN).await;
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
fn forget_removed(state: &State, live: &Live) {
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
