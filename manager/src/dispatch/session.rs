//! One worker's session: what it is told, and when it counts as up.
//!
//! The worker is told the whole assignment first, then differences, one unacknowledged at a time; what
//! changes meanwhile goes into the next. It counts as up once it has acknowledged its first.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use skep_proto::assignment::{Assignment, Report};
use skep_proto::difference::{Difference, difference};
use skep_proto::drill::{Fault, Undone};
use skep_proto::file::{Content, FileId};
use skep_proto::ids::{DrillId, NodeId, TaskId};
use skep_proto::node::{Place, Roots};
use skep_proto::task::TaskStatus;
use skep_proto::time::ClusterTime;
use tokio::sync::mpsc;

use super::describe::{keep_roots, keep_volumes};
use super::views::Views;
use super::{Dispatch, assign, drills};
use crate::leader::{RESTART_GRACE, Session};
use crate::state::State;

/// Differences follow each other no faster than this, so that a burst of changes goes out as one.
const PACE: Duration = Duration::from_millis(2);
/// A worker that does not acknowledge for so long is given up; it comes back and begins anew.
const PATIENCE: Duration = Duration::from_secs(30);
/// Until a worker that refused all is sent it again.
const AFTER_REFUSALS: Duration = Duration::from_secs(1);
/// A session ends so long after something of it could not be committed: its worker comes back at once and says it again, and a
/// disk that is full stays so for a while.
const AFTER_FAILURE: Duration = Duration::from_secs(1);

/// What a worker says.
pub enum Said {
    /// It is there.
    Beat,
    /// It has news, with the number of the report.
    Report(u64, Report),
    /// It has stored the message of this number, or refuses it for a reason.
    Acknowledged(u64, Option<String>),
    /// Of a drill: its fuse burns, or it is undone.
    Drill(DrillId, Option<Undone>),
    /// Its identity leads to these roots now, on its disk too.
    Roots(Roots),
    /// Its daemon stops in order to start again.
    Stopping,
}

/// What a worker is told.
pub enum Told {
    /// All that it is to do.
    Whole(u64, Arc<Assignment>),
    /// What changed in it.
    Difference(u64, Box<Difference>),
    /// What is in a secret or config that a task of what is told next needs.
    Content(FileId, u64, Content),
    /// All reports up to this number are committed.
    Committed(u64),
    /// What the node is to suffer; nothing: no more.
    Drill(Option<Fault>),
    /// Who the managers are, after that has changed.
    Managers(Managers),
    /// What the node is in the cluster.
    Place(Place),
    /// What its identity should lead to.
    Roots(Roots),
}

/// Who the managers are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Managers {
    /// Their nodes, ascending.
    pub nodes: Vec<NodeId>,
    /// Where they are, in the same order.
    pub addresses: Vec<SocketAddr>,
    /// The feature level that all of them know.
    pub feature_level: u32,
}

/// What a session has sent.
struct Sent {
    sequence: u64,
    assignment: Arc<Assignment>,
    at: Instant,
    acknowledged: bool,
}

/// Runs a session until it ends. Returns why, for the log.
pub async fn run(
    dispatch: Dispatch,
    session: Session,
    term: u64,
    said: mpsc::Receiver<Said>,
    told: mpsc::Sender<Told>,
) -> &'static str {
    let (node, ring, last) = (session.node, dispatch.ring.clone(), told.clone());
    let reason = converse(dispatch, session, term, said, told).await;
    let state = ring.stale();
    if state.node(node).is_none() {
        // It is refused from now on: what it has would go on for ever, beside what takes its place.
        let nothing = Told::Whole(0, Arc::new(assign::nothing(&state, term)));
        if last.try_send(nothing).is_err() {
            tracing::warn!(node.id = %node, "a removed node could not be told to end its tasks");
        }
    }
    reason
}

async fn converse(
    dispatch: Dispatch,
    session: Session,
    term: u64,
    mut said: mpsc::Receiver<Said>,
    told: mpsc::Sender<Told>,
) -> &'static str {
    let full = full_deadline(&dispatch.ring.stale());
    let mut stopping = false;
    let (report_sender, reports) = mpsc::channel(8);
    let mut committer = tokio::spawn(commit_reports(
        dispatch.clone(),
        session.clone(),
        reports,
        told.clone(),
    ));
    let known = managers(&dispatch.ring.stale());
    let mut teller = Teller::new(&session, term, &told, known, &dispatch);
    let mut news = dispatch.news.of(session.node);
    let reason = loop {
        // Before the state is looked at: what comes after it is told by the next news.
        let latest = *news.borrow_and_update();
        if teller.is_due(latest) {
            let state = dispatch.ring.stale();
            if let Err(reason) = teller.tell(&state, latest, dispatch.ring.now()).await {
                break reason;
            }
        }
        tokio::select! {
            () = session.ended.cancelled() => break "another session took its place, or the leader changed",
            // Its worker says nothing new before that is committed.
            _ = &mut committer => break "what it said could not be committed",
            () = tokio::time::sleep(teller.until_late()) => break "it was silent, or acknowledged nothing, for too long",
            () = tokio::time::sleep(drills::RECHECK), if teller.guard.is_armed() => {}
            // Changes that follow each other go out as one.
            Ok(()) = news.changed() => tokio::time::sleep(PACE).await,
            heard = said.recv() => {
                let Some(heard) = heard else { break "the connection closed" };
                dispatch.live.heard(&session, Instant::now(), full);
                match heard {
                    Said::Beat => {}
                    Said::Drill(id, undone) => {
                        if undone.is_none() { teller.drill = Some(id); }
                        let undone = undone.map(|it| teller.guard.explain(id, it));
                        tokio::spawn(drills::heard(dispatch.clone(), session.node, id, undone));
                    }
                    Said::Roots(roots) => {
                        if report_sender.send(Durable::Roots(roots)).await.is_err() {
                            break "what its identity leads to could not be committed";
                        }
                    }
                    Said::Stopping => { stopping = true; break "its daemon stops" }
                    Said::Acknowledged(sequence, refused) => {
                        teller.acknowledged(sequence, refused.is_some());
                        if refused.is_none() { dispatch.live.ready(&session); }
                    }
                    Said::Report(number, report) => {
                        dispatch.live.acknowledged(&session, &report.networks);
                        if let Some(images) = report.images {
                            dispatch.live.images(&session, images.into_iter().collect());
                        }
                        if let Some(ports) = report.taken_ports {
                            dispatch.live.taken_ports(&session, ports);
                        }
                        let durable = Durable::Report { number, tasks: report.tasks, volumes: report.volumes };
                        if report_sender.send(durable).await.is_err() {
                            break "its reports could not be committed";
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

/// The managers of a state.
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

/// Silence for so long means down.
pub fn full_deadline(state: &State) -> Duration {
    state
        .cluster()
        .map_or(Duration::from_secs(3), |cluster| cluster.spec.down_after)
}

/// What is kept in State of what a worker says.
enum Durable {
    /// Of a report.
    Report {
        number: u64,
        tasks: Vec<(TaskId, TaskStatus)>,
        volumes: Option<Vec<String>>,
    },
    /// Of its identity.
    Roots(Roots),
}

/// Commits what is to be kept in its order and tells the worker which are. Ends at the first that is not committed:
/// the session ends with it, and the worker reports again.
async fn commit_reports(
    dispatch: Dispatch,
    session: Session,
    mut reports: mpsc::Receiver<Durable>,
    told: mpsc::Sender<Told>,
) {
    while let Some(durable) = reports.recv().await {
        let (number, tasks, volumes) = match durable {
            Durable::Report {
                number,
                tasks,
                volumes,
            } => (number, tasks, volumes),
            Durable::Roots(roots) => {
                if !keep_roots(&dispatch, session.node, roots).await {
                    break;
                }
                continue;
            }
        };
        let kept = match &volumes {
            Some(volumes) => keep_volumes(&dispatch, session.node, volumes).await,
            None => true,
        };
        let committed =
            kept && (tasks.is_empty() || dispatch.reports.commit(session.node, tasks).await);
        if !committed || told.send(Told::Committed(number)).await.is_err() {
            break;
        }
    }
    tokio::time::sleep(AFTER_FAILURE).await;
}

struct Teller<'a> {
    session: &'a Session,
    term: u64,
    told: &'a mpsc::Sender<Told>,
    views: &'a Views,
    sent: Option<Sent>,
    /// The latest news in what was sent.
    told_news: u64,
    /// Contents that the worker holds.
    contents: BTreeSet<(FileId, u64)>,
    /// As the worker knows them.
    managers: Managers,
    /// As the worker was told.
    place: Option<Place>,
    /// Version of the cluster object whose roots the worker was told last: they are two digests, and a session looks at
    /// every change of the state.
    cluster: Option<u64>,
    /// As the worker was told.
    roots: Option<Roots>,
    /// The drill that it knows of.
    drill: Option<DrillId>,
    guard: drills::Guard,
    /// How often in a row it refused what it was sent, and when it did so last.
    refused: (u32, Instant),
}

impl<'a> Teller<'a> {
    /// Of a session that begins, whose worker was greeted with these managers.
    fn new(
        session: &'a Session,
        term: u64,
        told: &'a mpsc::Sender<Told>,
        managers: Managers,
        dispatch: &'a Dispatch,
    ) -> Self {
        Self {
            session,
            term,
            told,
            views: &dispatch.views,
            guard: drills::Guard::new(dispatch.clone()),
            sent: None,
            told_news: 0,
            contents: BTreeSet::new(),
            managers,
            place: None,
            cluster: None,
            roots: None,
            drill: None,
            refused: (0, Instant::now()),
        }
    }

    /// Whether there is something to tell, or may be: a drill ends with its time. Most of what is heard are beats, of which
    /// nothing follows.
    fn is_due(&self, news: u64) -> bool {
        self.told_news != news || self.sent.is_none() || self.drill.is_some()
    }

    /// Sends what is new in the node's assignment, unless something is unacknowledged. `news` is the latest that concerned the
    /// node before `state` was looked at.
    async fn tell(
        &mut self,
        state: &State,
        news: u64,
        now: ClusterTime,
    ) -> Result<(), &'static str> {
        let node = state.node(self.session.node);
        let place = node.ok_or("the node was removed")?.place();
        if self.place != Some(place) {
            self.place = Some(place);
            let told = self.told.send(Told::Place(place)).await;
            told.map_err(|_| "the connection closed")?;
        }
        let cluster = state.cluster();
        if let Some(cluster) = cluster.filter(|it| self.cluster != Some(it.version)) {
            self.cluster = Some(cluster.version);
            let roots = cluster.roots();
            if self.roots.replace(roots) != Some(roots) {
                let told = self.told.send(Told::Roots(roots)).await;
                told.map_err(|_| "the connection closed")?;
            }
        }
        let managers = managers(state);
        if managers != self.managers && !managers.nodes.is_empty() {
            self.managers.clone_from(&managers);
            let told = self.told.send(Told::Managers(managers)).await;
            told.map_err(|_| "the connection closed")?;
        }
        self.tell_drill(state, now).await?;
        if self.sent.as_ref().is_some_and(|sent| !sent.acknowledged) || self.waits() {
            return Ok(());
        }
        if self.sent.is_some() && self.told_news == news {
            return Ok(());
        }
        let assignment = self.views.assign(state, self.session.node, self.term);
        let assignment = Arc::new(assignment);
        let sequence = self.sent.as_ref().map_or(1, |sent| sent.sequence + 1);
        let message = match &self.sent {
            None => Told::Whole(sequence, assignment.clone()),
            Some(sent) if same(&sent.assignment, &assignment) => {
                self.told_news = news;
                return Ok(());
            }
            Some(sent) => Told::Difference(
                sequence,
                Box::new(difference(&sent.assignment, &assignment)),
            ),
        };
        self.tell_contents(state, &assignment).await?;
        self.told_news = news;
        self.sent = Some(Sent {
            sequence,
            assignment,
            at: Instant::now(),
            acknowledged: false,
        });
        self.told
            .send(message)
            .await
            .map_err(|_| "the connection closed")
    }

    /// Says what the node is to suffer, where it knows of something else.
    async fn tell_drill(&mut self, state: &State, now: ClusterTime) -> Result<(), &'static str> {
        let fault = self.guard.order(state, self.session.node, self.drill, now);
        let id = fault.as_ref().map(|fault| fault.id);
        if self.drill == id {
            return Ok(());
        }
        self.drill = id;
        let told = self.told.send(Told::Drill(fault)).await;
        told.map_err(|_| "the connection closed")
    }

    /// Sends what is in the secrets and configs that `assignment` needs and the one before did not: the worker lets
    /// go of what none of its tasks needs.
    async fn tell_contents(
        &mut self,
        state: &State,
        assignment: &Assignment,
    ) -> Result<(), &'static str> {
        let needed = assignment.contents();
        for (id, revision) in needed.difference(&self.contents) {
            let Some(content) = state.content(*id, *revision) else {
                continue;
            };
            let told = Told::Content(*id, *revision, content.clone());
            let told = self.told.send(told).await;
            told.map_err(|_| "the connection closed")?;
        }
        self.contents = needed;
        Ok(())
    }

    /// A worker that refused a difference is sent the whole at once; one that refuses that too, as its disk is full for
    /// instance, after a while. Its next beat wakes the session.
    fn waits(&self) -> bool {
        let (times, last) = self.refused;
        times > 1 && last.elapsed() < AFTER_REFUSALS
    }

    /// Takes an acknowledgement; after a refusal the next message is whole again.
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

    fn until_late(&self) -> Duration {
        match &self.sent {
            Some(sent) if !sent.acknowledged => PATIENCE.saturating_sub(sent.at.elapsed()),
            _ => PATIENCE,
        }
    }
}

/// Whether two assignments say the same, whatever state they were made from.
fn same(a: &Assignment, b: &Assignment) -> bool {
    a.tasks == b.tasks && a.view == b.view
}
