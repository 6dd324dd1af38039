//! Carries out the leader's decisions: commits their entries, and starts and cancels their calls.
//!
//! One pass is in flight at a time; the next one handles whatever has changed meanwhile. Each call is a task of its own, so
//! no call delays a pass or another call.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use skep_proto::time::{ClusterTime, WallTime};
use tokio::sync::watch;
use tokio::task::{AbortHandle, Id, JoinError, JoinSet};
use tonic::{Code, Status};

use super::LiveState;
use super::decide::{Actions, Decider};
use super::monitor::ProblemMonitor;
use crate::backups::calls::BackupCalls;
use crate::decision::{Call, CallError, CallId, ErrorKind, Observations, Output, Proposal};
use crate::images::calls::ImageCalls;
use crate::metrics::{metrics, seconds_since};
use crate::notify::calls::WebhookCalls;
use crate::plan::{Ids, Plan};
use crate::raft::ProposeError;
use crate::raft_store::RaftStore;
use crate::routes::calls::RouteCalls;
use crate::scaling::calls::ScalingCalls;
use crate::state::{Change, Entry, Outcome, State};
use crate::streams::NodeChannels;
use crate::volumes::calls::VolumeCalls;
use crate::volumes::calls::standby::StandbyCalls;
use crate::volumes::moves::calls::MoveCalls;

/// Maximum sleep. Only a safety net: every reason to decide again wakes the loop.
const MAX_SLEEP: Duration = Duration::from_secs(60);
/// Minimum sleep, so that a deadline in the past does not cause a busy loop.
const MIN_SLEEP: Duration = Duration::from_millis(5);
/// Delay after a plan that was not committed.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Decides and acts until it is dropped, which cancels its calls. `truncated` is true from a truncated plan until the
/// remainder is committed.
pub(super) async fn run(
    store: RaftStore,
    live: LiveState,
    nodes: NodeChannels,
    monitor: ProblemMonitor,
    truncated: watch::Sender<bool>,
) {
    let mut runner = Runner {
        decider: Decider::new(Ids::new(rand::random()), store.now()),
        calls: RunningCalls::new(Callers::new(&store, &live, nodes, &monitor)),
        monitor,
        store,
        live,
        truncated,
    };
    let (mut changes, mut wakeups) = (runner.store.watch(), runner.live.watch());
    loop {
        changes.mark_unchanged();
        wakeups.mark_unchanged();
        let Some(pause) = runner.pass().await else {
            continue;
        };
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            changed = wakeups.changed() => if changed.is_err() { return },
            Some(ended) = runner.calls.tasks.join_next_with_id() => runner.note_call(ended),
            () = tokio::time::sleep(pause.clamp(MIN_SLEEP, MAX_SLEEP)) => {}
        }
    }
}

struct Runner {
    store: RaftStore,
    live: LiveState,
    truncated: watch::Sender<bool>,
    monitor: ProblemMonitor,
    decider: Decider,
    calls: RunningCalls,
}

impl Runner {
    /// Returns how long the next pass can wait if nothing changes, or `None` if this one has proposed something.
    async fn pass(&mut self) -> Option<Duration> {
        while let Some(ended) = self.calls.tasks.try_join_next_with_id() {
            self.note_call(ended);
        }
        let instant = Instant::now();
        self.live.ran(instant);
        let (state, now) = (self.store.stale(), self.store.now());
        forget_removed(&state, &self.live);

        let observed = self.observe(&state, instant, now);
        self.live.set_pulls(observed.pulls());
        let mut actions = self.decider.pass(&state, &observed);
        metrics().plans.observe(seconds_since(instant));
        self.live
            .ask_about(&super::serving::silent_nodes(&state, &observed));

        for id in &actions.cancel {
            self.calls.cancel(id);
        }
        for call in actions.start.drain(..) {
            self.calls.start(call);
        }
        log_late_nodes(&state, &actions.plan);
        // Holding the state would keep alive everything that the entries replace.
        drop((state, observed));

        let plan = &actions.plan;
        let is_truncated = actions.commits_plan
            && plan.looked.is_none()
            && plan.wake_at.is_some_and(|at| at <= now);
        if actions.commits_plan || !actions.proposals.is_empty() {
            self.truncated.send_modify(|was| *was |= is_truncated);
            self.commit(actions).await;
            self.truncated.send_replace(is_truncated);
            return None;
        }
        self.truncated.send_replace(false);

        let planned = actions.wake_at.map(|at| at.since(now));
        let deadlines = [
            self.live.next_deadline(instant),
            self.live.next_expiry(instant),
        ];
        let deadline = deadlines
            .into_iter()
            .flatten()
            .map(|at| at.saturating_duration_since(instant));
        Some(
            planned
                .into_iter()
                .chain(deadline)
                .min()
                .unwrap_or(MAX_SLEEP),
        )
    }

    fn observe(&self, state: &State, instant: Instant, now: ClusterTime) -> Observations {
        let mut observed = self
            .decider
            .observe(self.live.seen(instant, 0), now, WallTime::now());
        observed.shutting_down = self.live.shutting_down();
        observed.unresponsive = self.live.unresponsive(instant);
        observed.reached = self.live.reached_nodes(instant);
        observed.heard = self.live.last_heard(instant, now);
        observed.stalled = self.live.stalled_nodes();
        observed.probes = self.live.probes();
        if state.encryption().next_stage().is_some() {
            observed.encryption = self.live.encryption_reports();
        }
        if state.turns().any(|turn| turn.is_open()) {
            observed.voters = self.store.voters(state);
            observed.boot_id = state
                .active_turn()
                .and_then(|turn| self.live.start_of(turn.node).boot_id);
        }
        observed.proxies = self.live.proxies().reports();
        observed.dns = self.live.proxies().dns_report();
        observed.image_copies = self.live.image_copies().recent(now);
        observed.problems = self.monitor.latest();
        observed
    }

    /// Proposes all entries of a pass at once, so that they share the writes to the log.
    async fn commit(&mut self, actions: Actions) {
        let store = &self.store;
        let is_whole = actions.plan.looked.is_some();
        let plan = async { actions.commits_plan && commit_plan(store, actions.plan).await };
        let proposals = actions.proposals.into_iter().map(|proposal| async move {
            let source = proposal.source.clone();
            (source, commit_proposal(store, proposal).await)
        });
        let (is_committed, outcomes) = tokio::join!(plan, join_all(proposals));

        if is_committed && is_whole {
            self.decider.whole_plan_committed();
        }
        for (source, outcome) in outcomes {
            self.decider
                .proposal_ended(source, outcome.as_ref(), store.now());
        }
    }

    fn note_call(&mut self, ended: Result<(Id, CallResult), JoinError>) {
        let (task, result) = match ended {
            Ok(ended) => ended,
            Err(error) => (error.id(), Err(Status::internal(error.to_string()))),
        };
        // A cancelled call has no entry, even if it had just ended.
        let Some(call) = self.calls.by_task.remove(&task) else {
            return;
        };
        self.calls.by_id.remove(&call.id());

        let result = result.map_err(|status| call_error(&status));
        match &result {
            // `route ls` shows a proxy that cannot be reached, and it is called twice a second.
            Err(error) if error.kind == ErrorKind::NotYet || matches!(call, Call::SyncProxy(_)) => {
                tracing::debug!(error = error.message, "cannot {call} yet");
            }
            Err(error) => tracing::warn!(error = error.message, "cannot {call}"),
            Ok(_) => {}
        }
        self.decider
            .call_ended(&call.id(), result, self.store.now());
    }
}

type CallResult = Result<Output, Status>;

fn call_error(status: &Status) -> CallError {
    let kind = match status.code() {
        Code::FailedPrecondition => ErrorKind::Refused,
        Code::NotFound => ErrorKind::NotFound,
        Code::DeadlineExceeded => ErrorKind::TimedOut,
        Code::Aborted => ErrorKind::NotYet,
        _ => ErrorKind::Other,
    };
    CallError::new(kind, status.message())
}

/// The code of each feature that makes its calls, with what those calls share during one term.
struct Callers {
    backups: BackupCalls,
    images: ImageCalls,
    volumes: VolumeCalls,
    moves: MoveCalls,
    standbys: StandbyCalls,
    routes: RouteCalls,
    scaling: ScalingCalls,
    webhooks: WebhookCalls,
}

impl Callers {
    fn new(
        store: &RaftStore,
        live: &LiveState,
        nodes: NodeChannels,
        monitor: &ProblemMonitor,
    ) -> Self {
        let (store, nodes) = (|| store.clone(), || nodes.clone());
        Self {
            backups: BackupCalls::new(store(), nodes()),
            images: ImageCalls::new(store(), nodes(), live.image_copies().clone()),
            volumes: VolumeCalls::new(store(), nodes()),
            moves: MoveCalls::new(store(), nodes(), live.transfers().clone()),
            standbys: StandbyCalls::new(store(), nodes()),
            routes: RouteCalls::new(store(), nodes(), live.proxies().clone()),
            scaling: ScalingCalls::new(store(), nodes()),
            webhooks: WebhookCalls::new(store(), monitor.deliveries.clone()),
        }
    }

    async fn call(self: Arc<Self>, call: Call) -> CallResult {
        // Boxed, so that a small call does not take the memory of the largest.
        match &call {
            Call::Pull(pull) => Box::pin(self.images.pull(*pull)).await,
            Call::CopyImage(image, node) => Box::pin(self.images.copy(*image, *node)).await,
            Call::Volumes(node, request) => Box::pin(self.volumes.serve(*node, request)).await,
            Call::DeleteCopies(node, names) => Box::pin(self.volumes.delete(*node, names)).await,
            Call::Move(record, step) => Box::pin(self.moves.perform(record, *step)).await,
            Call::Standby(id, step) => Box::pin(self.standbys.perform(*id, *step)).await,
            Call::BuildProxyTable => Box::pin(self.routes.build_table()).await,
            Call::SyncProxy(node) => Box::pin(self.routes.sync_proxy(*node)).await,
            Call::Certificate(host, issuer) => Box::pin(self.routes.issue(host, issuer)).await,
            Call::CheckRenewals => Box::pin(self.routes.check_renewals()).await,
            Call::CleanChallenges => Box::pin(self.routes.clean_challenges()).await,
            Call::SyncRecords(_, target) => Box::pin(self.routes.sync_records(target)).await,
            Call::MoveAddress {
                holder, generation, ..
            } => Box::pin(self.routes.move_address(*holder, *generation)).await,
            Call::ResolveHosts(_) => Box::pin(self.routes.resolve_hosts()).await,
            Call::Notify(webhook, number) => Box::pin(self.webhooks.notify(webhook, *number)).await,
            Call::Ping(webhook, _) => Box::pin(self.webhooks.ping(webhook)).await,
            Call::Backup { call, is_retry } => {
                Box::pin(self.backups.perform(call, *is_retry)).await
            }
            Call::SampleCpu => Box::pin(self.scaling.sample_cpu()).await,
            Call::PlanRebalance => Box::pin(self.scaling.plan_rebalance()).await,
            Call::FindImageVolumes(service) => {
                Box::pin(self.scaling.find_image_volumes(*service)).await
            }
        }
    }
}

struct RunningCalls {
    callers: Arc<Callers>,
    tasks: JoinSet<CallResult>,
    by_id: BTreeMap<CallId, AbortHandle>,
    by_task: HashMap<Id, Call>,
}

impl RunningCalls {
    fn new(callers: Callers) -> Self {
        Self {
            callers: Arc::new(callers),
            tasks: JoinSet::new(),
            by_id: BTreeMap::new(),
            by_task: HashMap::new(),
        }
    }

    fn start(&mut self, call: Call) {
        let task = self.tasks.spawn(self.callers.clone().call(call.clone()));
        self.by_task.insert(task.id(), call.clone());
        self.by_id.insert(call.id(), task);
    }

    fn cancel(&mut self, id: &CallId) {
        if let Some(task) = self.by_id.remove(id) {
            task.abort();
            self.by_task.remove(&task.id());
        }
    }
}

/// Returns the outcome of the last entry that was proposed, or `None` if it may not have been committed.
async fn commit_proposal(store: &RaftStore, proposal: Proposal) -> Option<Outcome> {
    let (source, mut last) = (proposal.source, None);
    for entry in proposal.entries {
        let outcome = match store.propose(entry).await {
            Ok(outcome) => outcome,
            Err(error @ (ProposeError::TooLarge(_) | ProposeError::Encode(_))) => {
                tracing::warn!(?source, %error, "cannot commit a decision");
                return None;
            }
            // The Raft store reports the others itself.
            Err(_) => return None,
        };
        if let Some(dropped) = outcome.dropped.first() {
            tracing::debug!(?source, reason = %dropped.reason, "a decision no longer applies");
            return Some(outcome);
        }
        last = Some(outcome);
    }
    last
}

/// Logs the nodes that did not confirm the removal of a backend before its task is stopped.
fn log_late_nodes(state: &State, plan: &Plan) {
    for (task, nodes) in &plan.late {
        let names = nodes.iter().filter_map(|id| state.node(*id));
        let names: Vec<&str> = names
            .map(|node| node.description.hostname.as_str())
            .collect();
        tracing::warn!(task.id = %task, nodes = names.join(", "), "stopping the task although these nodes may still route clients to it");
    }
}

/// Proposes a plan. Returns `false` if it was not committed; the next pass then plans from the current state.
async fn commit_plan(store: &RaftStore, plan: Plan) -> bool {
    metrics().changes.observe(plan.changes.len() as f64);
    let changes = plan.changes.clone();
    let entry = plan.into_entry(store.now(), WallTime::now());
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
            std::future::ready(fits.ok_or(ProposeError::TooLarge(usize::MAX)))
        })
        .await;
        changes.remove(4);
        assert_eq!(committed, changes);
    }
}
