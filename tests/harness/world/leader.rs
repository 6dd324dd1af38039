//! The leader-only state of a simulated manager: the real manager's liveness tracking, sessions, and proposals not yet
//! seen committed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use skep_manager::dispatch::assign::assign;
use skep_manager::leader::hand_over::HandOver;
use skep_manager::leader::{LiveState, Session};
use skep_manager::routes::ProxyReports;
use skep_manager::state::{Change, Entry, State};
use skep_manager::testing::{Decider, Observations, Source, encryption_policy, report_encryption};
use skep_proto::assignment::Assignment;
use skep_proto::difference::difference;
use skep_proto::encryption::EncryptionReport;
use skep_proto::ids::{NodeId, RequestId, TaskId};
use skep_proto::node::Node;
use skep_proto::task::TaskStatus;
use skep_proto::time::{ClusterTime, WallTime};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::calls::RunningCalls;
use super::clock::Moments;
use super::machine::Heartbeat;

/// A node silent for so long is down.
pub const DOWN_AFTER: Duration = Duration::from_secs(3);
/// An assignment that was not acknowledged is sent again after so many milliseconds.
const RESEND_AFTER: u64 = 500;
/// What was proposed is waited for so many milliseconds. It may be committed later.
const PROPOSAL_TIMEOUT: u64 = 5000;

/// A manager that leads.
pub struct Leader {
    /// Its term.
    pub term: u64,
    /// What is live, as production remembers it.
    pub live: LiveState,
    /// Makes all its decisions.
    pub decider: Decider,
    /// The calls that it waits for.
    pub(super) calls: RunningCalls,
    /// How far its wall clock was ahead of the world's time when it last looked.
    pub wall_offset: u64,
    /// Something happened since the last plan.
    pub look: bool,
    /// It looks again then, in milliseconds.
    pub wake_at: Option<u64>,
    /// Whether the followers can connect to it.
    pub hand_over: HandOver,
    /// The nodes that were shutting down when it last looked.
    pub shutting_down: BTreeSet<NodeId>,
    /// The last report of each proxy.
    pub proxies: ProxyReports,
    news: watch::Receiver<u64>,
    moments: Moments,
    waiting: VecDeque<PendingProposal>,
    sessions: BTreeMap<NodeId, WorkerSession>,
    reports: BTreeMap<TaskId, TaskStatus>,
    /// Nodes whose disk fault has changed.
    described: BTreeMap<NodeId, Change>,
}

/// A session and what was sent in it.
struct WorkerSession {
    session: Session,
    connection: u64,
    opened_at: u64,
    sent: Option<(Assignment, u64)>,
    /// The state that was looked at last.
    looked: State,
    acknowledged: u64,
}

/// An entry on its way.
struct PendingProposal {
    at: usize,
    until: u64,
    kind: Kind,
}

/// What proposed an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The plan, and whether it was whole.
    Plan(bool),
    /// Another decision of the same pass.
    Decision(Source),
    /// Workers' reports.
    Report,
    /// The lists of volumes that nodes report.
    Volumes,
    /// The user's suspension of the scheduled jobs.
    Jobs,
    /// The user's change of the encryption setting.
    Encryption,
    /// The user's backup or restore.
    Backups,
    /// What the user does for a database with a standby copy.
    Standby,
    /// A command.
    Command(RequestId),
}

impl Leader {
    /// A new leader: it remembers nothing and gives every node a full deadline.
    pub fn new(term: u64, state: &State, now: u64, decider: Decider, moments: Moments) -> Self {
        let live = LiveState::default();
        live.begin(state, CancellationToken::new(), moments.at(now), DOWN_AFTER);
        Self {
            term,
            news: live.watch(),
            live,
            decider,
            calls: RunningCalls::new(),
            wall_offset: 0,
            look: true,
            wake_at: None,
            moments,
            waiting: VecDeque::new(),
            sessions: BTreeMap::new(),
            reports: BTreeMap::new(),
            described: BTreeMap::new(),
            hand_over: HandOver::default(),
            shutting_down: BTreeSet::new(),
            proxies: ProxyReports::default(),
        }
    }

    /// Whether it is time for a plan: something happened, or a time has come.
    pub fn wakes(&mut self, now: u64) -> bool {
        let changed = self.news.has_changed().unwrap_or(false);
        self.news.mark_unchanged();
        self.look | changed | self.wake_at.is_some_and(|at| at <= now)
    }

    /// What it knows besides the state.
    pub fn observe(&self, now: u64, (time, wall): (ClusterTime, WallTime)) -> Observations {
        let sessions = self.live.seen(self.moments.at(now), 0);
        let mut observed = self.decider.observe(sessions, time, wall);
        observed.shutting_down.clone_from(&self.shutting_down);
        skep_manager::testing::observe_unresponsive(
            &mut observed,
            &self.live,
            self.moments.at(now),
        );
        observed.proxies.clone_from(&self.proxies);
        observed
    }

    /// Whether an entry of its last pass is still waited for.
    pub fn is_committing(&self) -> bool {
        let mut kinds = self.waiting.iter().map(|waiting| &waiting.kind);
        kinds.any(|kind| matches!(kind, Kind::Plan(_) | Kind::Decision(_)))
    }

    /// Sleeps until a plan asked to look again, or until a node would fall silent.
    pub fn sleep(&mut self, now: u64, planned: Option<Duration>) {
        let planned = planned.map(|after| now.saturating_add(millis(after)));
        let deadline = self.live.next_deadline(self.moments.at(now));
        let deadline = deadline.map(|at| self.moments.millis(at));
        self.look = false;
        self.wake_at = planned.into_iter().chain(deadline).min();
    }

    /// Something was proposed that will stand at this place of the log.
    pub fn wait_for(&mut self, kind: Kind, at: usize, now: u64) {
        let until = now + PROPOSAL_TIMEOUT;
        self.waiting.push_back(PendingProposal { at, until, kind });
    }

    /// Whether something of this kind is waited for.
    pub fn proposed(&self, kind: Kind) -> bool {
        self.waiting.iter().any(|waiting| waiting.kind == kind)
    }

    /// What was proposed for this place, which is applied now.
    pub fn applied(&mut self, at: usize) -> Option<Kind> {
        self.look = true;
        let found = self.waiting.iter().position(|waiting| waiting.at == at)?;
        self.waiting.remove(found).map(|waiting| waiting.kind)
    }

    /// Stops waiting for proposals that have timed out; whether they commit is unknown.
    pub fn give_up(&mut self, now: u64) {
        let before = self.waiting.len();
        self.waiting.retain(|waiting| waiting.until > now);
        self.look |= self.waiting.len() < before;
    }

    /// Records leases, as the dispatcher does.
    pub fn grant_leases(&self, tasks: &[TaskId], now: u64) {
        self.live
            .grant_leases(tasks, self.moments.at(now), DOWN_AFTER);
    }

    /// A machine was heard. It gets a session only if this manager `may` begin one.
    pub fn hear(&mut self, heartbeat: Heartbeat, state: &State, now: u64, may: impl Fn() -> bool) {
        let at = self.moments.at(now);
        let known = self.sessions.get(&heartbeat.node);
        let connection = known.map_or(0, |worker| worker.connection);
        if state.node(heartbeat.node).is_none() || heartbeat.connection < connection {
            return;
        }
        if heartbeat.connection > connection {
            let opened = may().then(|| self.live.open((heartbeat.node, None), at, DOWN_AFTER));
            let Some(session) = opened.flatten() else {
                return;
            };
            let worker = WorkerSession {
                session,
                connection: heartbeat.connection,
                opened_at: state.applied(),
                sent: None,
                looked: State::default(),
                acknowledged: 0,
            };
            self.sessions.insert(heartbeat.node, worker);
        }
        let Some(worker) = self.sessions.get_mut(&heartbeat.node) else {
            return;
        };
        self.live.heard(&worker.session, at, DOWN_AFTER);
        self.live.disk(&worker.session, heartbeat.disk_fault, at);
        let fault = if heartbeat.disk_fault { "it hangs" } else { "" };
        let known = state.node(heartbeat.node);
        if let Some(known) = known.filter(|it| it.description.disk_fault != fault) {
            let mut node = Node::clone(known);
            fault.clone_into(&mut node.description.disk_fault);
            self.described.insert(node.id, Change::PutNode(node.into()));
        }
        let generation = heartbeat.generation.filter(|it| it.term == self.term);
        worker.acknowledged = generation.map_or(0, |it| it.index);
        if generation.is_some_and(|it| it.index >= worker.opened_at) {
            self.live.ready(&worker.session);
            self.live.acknowledged(&worker.session, &heartbeat.networks);
        }
        for (task, status) in heartbeat.statuses {
            let known = state.task(task).map(|task| &task.status);
            if known.is_some_and(|known| {
                !known.state.ended() && status.state >= known.state && *known != status
            }) {
                self.reports.insert(task, status);
            }
        }
    }

    /// Confirms a version of the encryption policy for the nodes that have it, or for all.
    pub(super) fn confirm_encryption(&self, version: u64, for_all: bool) {
        for worker in self.sessions.values() {
            if for_all || worker.acknowledged >= version {
                let report = EncryptionReport {
                    version,
                    ..Default::default()
                };
                report_encryption(&self.live, &worker.session, report);
            }
        }
    }

    /// Ends the sessions whose connection does not `stand`, and those of nodes that were removed.
    pub fn close(&mut self, state: &State, now: u64, stands: impl Fn(NodeId, u64) -> bool) {
        let at = self.moments.at(now);
        let live = &self.live;
        self.sessions.retain(|node, session| {
            let stands = stands(*node, session.connection);
            if !stands {
                live.close(&session.session, at, None);
            }
            stands && state.node(*node).is_some()
        });
        for node in live.known() {
            if state.node(node).is_none() {
                live.forget(node);
            }
        }
    }

    /// Drops the status of a task. Its machine repeats it.
    pub(super) fn withhold(&mut self, task: TaskId) {
        self.reports.remove(&task);
    }

    /// One entry with the last state of each task that was reported.
    pub fn gather(&mut self, (time, wall): (ClusterTime, WallTime)) -> Option<Entry> {
        if (self.reports.is_empty() && self.described.is_empty()) || self.proposed(Kind::Report) {
            return None;
        }
        let reports = std::mem::take(&mut self.reports).into_iter();
        let changes = reports
            .map(|(task, status)| Change::Observed { task, status })
            .chain(std::mem::take(&mut self.described).into_values())
            .collect();
        Some(Entry {
            time,
            wall,
            changes,
            ..Entry::default()
        })
    }

    /// What is to be sent to workers now.
    pub fn dispatch(&mut self, state: &State, now: u64) -> Vec<(NodeId, Assignment)> {
        let mut out = Vec::new();
        for (id, session) in &mut self.sessions {
            let again = session.sent.as_ref().is_some_and(|(sent, at)| {
                session.acknowledged < sent.generation.index && now - at >= RESEND_AFTER
            });
            if session.looked.applied() == state.applied() && !again {
                continue;
            }
            let new = assign(state, *id, self.term);
            let same = session
                .sent
                .as_ref()
                .is_some_and(|(sent, _)| sent.tasks == new.tasks && sent.view == new.view);
            // An assignment also stands for the policy that goes ahead of it.
            let version = |state: &State| encryption_policy(state).version;
            let same = same && version(&session.looked) == version(state);
            let alike = session.sent.is_some() && !state.concerned_since(&session.looked).has(*id);
            assert!(
                same || !alike,
                "what changed for node {id} would not be told: {:?}",
                session
                    .sent
                    .as_ref()
                    .map(|(sent, _)| difference(sent, &new))
            );
            session.looked = state.clone();
            if !same || again {
                session.sent = Some((new.clone(), now));
                out.push((*id, new));
            }
        }
        out
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
