//! One worker's session: what is sent to it, and when it counts as up.
//!
//! The worker first gets the full assignment, then differences, with one unacknowledged at a time; changes made
//! meanwhile go into the next. It counts as up once it has acknowledged the first.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use skep_proto::assignment::{Assignment, Report};
use skep_proto::difference::difference;
use skep_proto::encryption::EncryptionPolicy;
use skep_proto::file::FileId;
use skep_proto::ids::DrillId;
use skep_proto::node::{NodeMembership, Roots};
use skep_proto::time::ClusterTime;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::commit::{Durable, commit_reports};
use super::describe::Described;
use super::message::{FromWorker, Managers, ToWorker};
use super::pacer::Pacer;
use super::views::Views;
use super::{Dispatch, assign, drills};
use crate::leader::reports::TaskConditions;
use crate::leader::{RESTART_GRACE, Session};
use crate::state::State;

/// Minimum interval between differences, so that a burst of changes is sent as one.
const MIN_INTERVAL: Duration = Duration::from_millis(2);
/// Timeout for an acknowledgement. The session then ends, and the worker reconnects and starts over.
const ACK_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before resending a full assignment that the worker rejected.
const RESEND_DELAY: Duration = Duration::from_secs(1);

/// The last assignment that a session sent.
struct SentAssignment {
    sequence: u64,
    assignment: Arc<Assignment>,
    at: Instant,
    acknowledged: bool,
}

/// Runs a session until it ends. Returns the reason, for the log.
pub async fn run(
    dispatch: Dispatch,
    session: Session,
    term: u64,
    inbox: mpsc::Receiver<FromWorker>,
    sender: mpsc::Sender<ToWorker>,
) -> &'static str {
    let (node, store, last) = (session.node, dispatch.store.clone(), sender.clone());
    let reason = session_loop(dispatch, session, term, inbox, sender).await;
    let state = store.stale();
    if state.node(node).is_none() {
        // The node cannot reconnect, so its tasks would otherwise run forever alongside their replacements.
        let nothing = ToWorker::Whole(0, Arc::new(assign::empty_assignment(&state, term)));
        if last.try_send(nothing).is_err() {
            tracing::warn!(node.id = %node, "cannot tell a removed node to stop its tasks");
        }
    }
    reason
}

async fn session_loop(
    dispatch: Dispatch,
    session: Session,
    term: u64,
    mut inbox: mpsc::Receiver<FromWorker>,
    sender: mpsc::Sender<ToWorker>,
) -> &'static str {
    let full = super::session_deadline(&dispatch.store.stale());
    let (mut stopping, mut is_ready) = (false, false);
    let known = managers(&dispatch.store.stale());
    let mut teller = SessionSender::new(&session, term, &sender, known, &dispatch);
    let (report_sender, mut committer) = teller.start_committer(&dispatch);
    let mut wakeups = dispatch.notifier.of(session.node);
    let reason = loop {
        // Read before the state, so that any later change triggers another notification.
        let latest = *wakeups.borrow_and_update();
        let (is_due, delay) = (teller.is_due(latest), teller.pacer.delay(Instant::now()));
        if is_due && delay.is_none() {
            let state = dispatch.store.stale();
            if let Err(reason) = teller.sync(&state, latest, dispatch.store.now()).await {
                break reason;
            }
        }
        tokio::select! {
            () = session.ended.cancelled() => break "replaced by another session, or the leader changed",
            // The worker sends no new report until the last one is committed.
            _ = &mut committer => break "cannot commit the worker's report",
            () = tokio::time::sleep(teller.until_late()) => break "no heartbeat or acknowledgement within the timeout",
            () = tokio::time::sleep(drills::RECHECK), if teller.guard.is_armed() => {}
            () = tokio::time::sleep(delay.unwrap_or_default()), if is_due && delay.is_some() => {}
            // Send the first change at once, and those that follow it as one.
            Ok(()) = wakeups.changed() => if teller.has_just_sent() { tokio::time::sleep(MIN_INTERVAL).await },
            incoming = inbox.recv() => {
                let Some(incoming) = incoming else { break "the connection closed" };
                dispatch.live.heard(&session, Instant::now(), full);
                match incoming {
                    FromWorker::Beat(disk_fault) => teller.beat(&dispatch, disk_fault, &report_sender),
                    FromWorker::Drill(id, undone) => {
                        if undone.is_none() { teller.drill = Some(id); }
                        let undone = undone.map(|it| teller.guard.explain(id, it));
                        tokio::spawn(drills::commit_report(dispatch.clone(), session.node, id, undone));
                    }
                    FromWorker::Described(part) => {
                        if report_sender.send(Durable::Described(part)).await.is_err() {
                            break "cannot commit the node's description";
                        }
                    }
                    FromWorker::Reached(nodes, confirmed) => dispatch.live.reached(&nodes, &confirmed, Instant::now(), full),
                    FromWorker::SilentTasks(tasks) => dispatch.live.set_silent_tasks(&session, tasks),
                    FromWorker::Probes(report) => dispatch.live.set_probes(&session, report),
                    FromWorker::Encryption(report) => dispatch.live.set_encryption_report(&session, report),
                    FromWorker::Stopping => { stopping = true; break "the worker's daemon is stopping" }
                    FromWorker::Acknowledged(sequence, refused) => {
                        teller.acknowledged(sequence, refused.is_some());
                        dispatch.live.set_refusing(&session, teller.keeps_refusing());
                        if refused.is_none() && !std::mem::replace(&mut is_ready, true) {
                            // If the queue has closed, the session is about to end.
                            drop(report_sender.send(Durable::Ready).await);
                        }
                    }
                    FromWorker::Report(number, report, conditions) => {
                        let durable = note_report(&dispatch, &session, number, *report, conditions);
                        if report_sender.send(durable).await.is_err() {
                            break "cannot commit the worker's reports";
                        }
                    }
                }
            }
        }
    };
    committer.abort();
    dispatch
        .live
        .close(&session, Instant::now(), stopping.then_some(RESTART_GRACE));
    reason
}

/// Records the parts of a report that only the leader's memory holds, and returns those to commit.
fn note_report(
    dispatch: &Dispatch,
    session: &Session,
    number: u64,
    report: Report,
    conditions: Option<TaskConditions>,
) -> Durable {
    dispatch.live.acknowledged(session, &report.networks);
    if let Some(images) = report.images {
        dispatch.live.images(session, images.into_iter().collect());
    }
    if let Some(filter) = report.firewall {
        dispatch.live.set_firewall(session, filter);
    }
    if let Some(ports) = report.taken_ports {
        dispatch.live.taken_ports(session, ports);
    }
    Durable::Report {
        conditions,
        number,
        tasks: report.tasks,
        volumes: report.volumes,
        data: report.data,
        network: report.network,
    }
}

/// Returns the managers in `state`.
pub fn managers(state: &State) -> Managers {
    let managers = state.managers();
    let found = managers.filter_map(|node| Some((node.id, node.manager.as_ref()?.address)));
    let (nodes, addresses) = found.unzip();
    Managers {
        nodes,
        addresses,
        feature_level: state.cluster().map_or(0, |it| it.feature_level),
    }
}

struct SessionSender<'a> {
    session: &'a Session,
    term: u64,
    sender: &'a mpsc::Sender<ToWorker>,
    views: &'a Views,
    pacer: Pacer,
    sent: Option<SentAssignment>,
    /// The latest notification covered by the sent assignment.
    sent_index: u64,
    /// The secret and config contents that the worker has.
    contents: BTreeSet<(FileId, u64)>,
    /// The managers last sent to the worker.
    managers: Managers,
    /// The role and Raft id last sent to the worker.
    place: Option<NodeMembership>,
    /// Version of the cluster object whose roots were last sent. Avoids computing two digests on every state change.
    cluster: Option<u64>,
    /// The root CAs last sent to the worker.
    roots: Option<Roots>,
    /// The policy last sent to the worker, which assumes the default without one.
    encryption: EncryptionPolicy,
    /// The drill that the worker knows of.
    drill: Option<DrillId>,
    guard: drills::Guard,
    /// The number of consecutive rejections by the worker, and the time of the last.
    refused: (u32, Instant),
    /// The state is known to have no disk fault for the node.
    is_disk_sound: bool,
}

impl<'a> SessionSender<'a> {
    /// Creates the sender of a new session, whose welcome message listed `managers`.
    fn new(
        session: &'a Session,
        term: u64,
        sender: &'a mpsc::Sender<ToWorker>,
        managers: Managers,
        dispatch: &'a Dispatch,
    ) -> Self {
        Self {
            session,
            term,
            sender,
            views: &dispatch.views,
            guard: drills::Guard::new(dispatch.clone()),
            pacer: Pacer::default(),
            sent: None,
            sent_index: 0,
            contents: BTreeSet::new(),
            managers,
            place: None,
            cluster: None,
            roots: None,
            encryption: EncryptionPolicy::default(),
            drill: None,
            refused: (0, Instant::now()),
            is_disk_sound: false,
        }
    }

    /// Returns the queue of reports, and the task that commits them.
    fn start_committer(&self, dispatch: &Dispatch) -> (mpsc::Sender<Durable>, JoinHandle<()>) {
        let (queue, reports) = mpsc::channel(8);
        let commit = commit_reports(
            dispatch.clone(),
            self.session.clone(),
            reports,
            self.sender.clone(),
            self.pacer.clone(),
        );
        (queue, tokio::spawn(commit))
    }

    /// Handles a heartbeat. The next one makes up for a message that finds its queue full.
    fn beat(&mut self, dispatch: &Dispatch, fault: String, reports: &mpsc::Sender<Durable>) {
        let _ = self
            .sender
            .try_send(ToWorker::BeatAck(dispatch.live.silent_nodes()));
        let (is_sound, now) = (fault.is_empty(), Instant::now());
        if is_sound && self.is_disk_sound {
            return;
        }
        dispatch.live.disk(self.session, !is_sound, now);
        self.is_disk_sound = reports
            .try_send(Durable::Described(Described::DiskFault(fault)))
            .is_ok()
            && is_sound;
        // The worker is still saving the assignment. A new session would only queue another write behind that one.
        if let Some(sent) = self.sent.as_mut().filter(|_| !is_sound) {
            sent.at = now;
        }
    }

    /// Whether there may be something to send; a drill can expire without a state change. Most incoming messages are
    /// heartbeats, which need no response.
    fn is_due(&self, notified: u64) -> bool {
        self.sent_index != notified || self.sent.is_none() || self.drill.is_some()
    }

    /// Sends the changes to the node's assignment, unless a message is unacknowledged. `notified` is the node's latest
    /// notification from before `state` was read.
    async fn sync(
        &mut self,
        state: &State,
        notified: u64,
        now: ClusterTime,
    ) -> Result<(), &'static str> {
        let node = state.node(self.session.node);
        let place = node.ok_or("the node was removed")?.place();
        if self.place != Some(place) {
            self.place = Some(place);
            let result = self.sender.send(ToWorker::Place(place)).await;
            result.map_err(|_| "the connection closed")?;
        }
        let cluster = state.cluster();
        if let Some(cluster) = cluster.filter(|it| self.cluster != Some(it.version)) {
            self.cluster = Some(cluster.version);
            let roots = cluster.roots();
            if self.roots.replace(roots) != Some(roots) {
                let result = self.sender.send(ToWorker::Roots(roots)).await;
                result.map_err(|_| "the connection closed")?;
            }
        }
        let managers = managers(state);
        if managers != self.managers && !managers.nodes.is_empty() {
            self.managers.clone_from(&managers);
            let result = self.sender.send(ToWorker::Managers(managers)).await;
            result.map_err(|_| "the connection closed")?;
        }
        self.send_drill(state, now).await?;
        self.send_encryption(state).await?;
        if self.sent.as_ref().is_some_and(|sent| !sent.acknowledged) || self.waits() {
            return Ok(());
        }
        if self.sent.is_some() && self.sent_index == notified {
            return Ok(());
        }
        let previous = self.sent.as_ref().map(|it| &*it.assignment);
        let assignment = self
            .views
            .assign(state, self.session.node, self.term, previous);
        self.pacer.set_tasks(assignment.tasks.len());
        self.pacer.record(Instant::now());
        let assignment = Arc::new(assignment);
        let sequence = self.sent.as_ref().map_or(1, |sent| sent.sequence + 1);
        let message = match &self.sent {
            None => ToWorker::Whole(sequence, assignment.clone()),
            Some(sent) if same(&sent.assignment, &assignment) => {
                self.sent_index = notified;
                return Ok(());
            }
            Some(sent) => ToWorker::Difference(
                sequence,
                Box::new(difference(&sent.assignment, &assignment)),
            ),
        };
        self.send_contents(state, &assignment).await?;
        self.sent_index = notified;
        self.sent = Some(SentAssignment {
            sequence,
            assignment,
            at: Instant::now(),
            acknowledged: false,
        });
        self.sender
            .send(message)
            .await
            .map_err(|_| "the connection closed")
    }

    /// Sends the policy if it has changed. It goes ahead of the assignment, so that no view is newer than it.
    async fn send_encryption(&mut self, state: &State) -> Result<(), &'static str> {
        let policy = state.encryption_policy();
        if policy == self.encryption {
            return Ok(());
        }
        self.encryption.clone_from(&policy);
        let sent = self.sender.send(ToWorker::Encryption(policy)).await;
        sent.map_err(|_| "the connection closed")
    }

    /// Sends the node's current fault, if it differs from the one last sent.
    async fn send_drill(&mut self, state: &State, now: ClusterTime) -> Result<(), &'static str> {
        let fault = self.guard.order(state, self.session.node, self.drill, now);
        let id = fault.as_ref().map(|fault| fault.id);
        if self.drill == id {
            return Ok(());
        }
        self.drill = id;
        let drill = id.and_then(|id| state.drill(id));
        let freeze = drill.is_some_and(|drill| drill.kind.is_pause(drill.lasts));
        let sent = self.sender.send(ToWorker::Drill { fault, freeze }).await;
        sent.map_err(|_| "the connection closed")
    }

    /// Sends the secret and config contents that `assignment` needs and the previous one did not: the worker drops
    /// contents that none of its tasks needs.
    async fn send_contents(
        &mut self,
        state: &State,
        assignment: &Assignment,
    ) -> Result<(), &'static str> {
        let needed = assignment.contents();
        for (id, revision) in needed.difference(&self.contents) {
            let Some(content) = state.content(*id, *revision) else {
                continue;
            };
            let message = ToWorker::Content(*id, *revision, content.clone());
            let result = self.sender.send(message).await;
            result.map_err(|_| "the connection closed")?;
        }
        self.contents = needed;
        Ok(())
    }

    /// Whether to delay the next message. After a rejected difference the full assignment is sent immediately; if that
    /// is rejected too, for example on a full disk, it is resent after a delay. The next heartbeat wakes the session.
    fn waits(&self) -> bool {
        self.keeps_refusing() && self.refused.1.elapsed() < RESEND_DELAY
    }

    /// Whether the worker has rejected the full assignment that followed a rejection.
    fn keeps_refusing(&self) -> bool {
        self.refused.0 > 1
    }

    /// Handles an acknowledgement. After a rejection, the next message is a full assignment.
    fn acknowledged(&mut self, sequence: u64, refused: bool) {
        match &mut self.sent {
            Some(sent) if sent.sequence == sequence && !refused => {
                sent.acknowledged = true;
                self.refused.0 = 0;
            }
            Some(sent) if sent.sequence == sequence => {
                self.refused = (self.refused.0.saturating_add(1), Instant::now());
                self.sent = None;
                self.contents.clear();
            }
            _ => {}
        }
    }

    fn has_just_sent(&self) -> bool {
        self.sent
            .as_ref()
            .is_some_and(|it| it.at.elapsed() < MIN_INTERVAL)
    }

    fn until_late(&self) -> Duration {
        match &self.sent {
            Some(sent) if !sent.acknowledged => ACK_TIMEOUT.saturating_sub(sent.at.elapsed()),
            _ => ACK_TIMEOUT,
        }
    }
}

/// Whether two assignments have the same content, ignoring their generation.
fn same(a: &Assignment, b: &Assignment) -> bool {
    a.tasks == b.tasks && a.view == b.view
}
