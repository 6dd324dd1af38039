//! The session with a manager: what it says is obeyed, what happens here is told.
//!
//! It tries one manager after the other, for ever. A session that breaks loses nothing: the assignment is on
//! disk, and reports are kept until they are committed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_netd::Kernel;
use skep_proto::assignment::Assignment;
use skep_proto::channel;
use skep_proto::difference::Difference;
use skep_proto::node::{NodeDescription, Place, Roots};
use skep_proto::wire::{self, WireError, v1};
use tokio::sync::{mpsc, watch};
use tokio::time::Interval;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use crate::agent::Agent;
use crate::blobs::Peers;
use crate::db::Db;
use crate::dial::{Dial, Worn};
use crate::drill::{DrillNews, Drills};
use crate::exec::Exec;
use crate::report::Outbox;
use crate::{reach, resources};

mod managers;
mod removed;
mod told;

pub use removed::REMOVED;
pub use told::Told;

/// Of the protocol.
const VERSION: u32 = 1;
/// For a manager to accept the connection and to greet.
const PATIENCE: Duration = Duration::from_secs(3);
/// The first wait after a session that did not come about; it doubles.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// The longest: a new leader should not wait for its workers.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// Messages that a slow manager may leave standing.
const QUEUE: usize = 64;
/// The most bytes of one message: an assignment of thousands of tasks with its view.
const MAX_MESSAGE: usize = 64 << 20;
/// Heartbeats outside of these are taken for a mistake.
const HEARTBEATS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(60));

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
enum Broken {
    #[error("it does not answer within {PATIENCE:?}")]
    Silent,
    #[error("{}", .0.message())]
    Status(#[from] Status),
    #[error("it closed the session")]
    Closed,
    #[error("it does not read what is sent")]
    Full,
    #[error("it did not begin with a welcome")]
    NoWelcome,
    #[error("a drill had cut this node off")]
    Drilled,
    #[error("this node's host name changed")]
    Renamed,
    #[error("it says what cannot be understood: {0}")]
    Wire(#[from] WireError),
}

impl Broken {
    /// Where the leader is, from a manager that does not lead. It need not be one that was heard of: managers
    /// come and go while a worker is away.
    fn leader(&self) -> Option<SocketAddr> {
        let Self::Status(status) = self else {
            return None;
        };
        let leader = status.metadata().get(channel::LEADER)?;
        leader.to_str().ok()?.parse().ok()
    }

    /// Whether another machine has this node's place.
    fn is_rival(&self) -> bool {
        matches!(self, Self::Status(status) if status.code() == Code::AlreadyExists)
    }
}

/// What became of a try.
enum End {
    /// There was none.
    None,
    /// There was none, but the manager named the leader.
    Elsewhere(SocketAddr),
    /// It stood with this manager, and ended.
    Stood(SocketAddr),
    /// Another machine is this node, and has one.
    Rival,
}

/// All that a session needs.
pub(crate) struct Session<E, K> {
    pub(crate) agent: Arc<Agent<E, K>>,
    pub(crate) drills: Arc<Drills<E, K>>,
    pub(crate) exec: Arc<E>,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) db: Db,
    pub(crate) dial: Dial,
    pub(crate) worn: Worn,
    pub(crate) peers: Peers,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) generic: BTreeMap<String, u64>,
    /// Where other nodes found this one's door when it joined.
    pub(crate) door: SocketAddr,
    pub(crate) managers: Vec<SocketAddr>,
    /// A manager that a user knows of.
    pub(crate) pointed: watch::Receiver<Option<SocketAddr>>,
    /// Turns true when the daemon stops in order to start again.
    pub(crate) stopping: watch::Receiver<bool>,
    /// The manager of the present session, for whoever asks.
    pub(crate) connected: watch::Sender<Option<SocketAddr>>,
    /// What a manager said last of the whole cluster and of this node in it.
    pub(crate) told: watch::Sender<Told>,
}

type Sender = mpsc::Sender<v1::WorkerMessage>;

fn send(sender: &Sender, message: v1::worker_message::Message) -> Result<(), Broken> {
    let message = v1::WorkerMessage {
        message: Some(message),
    };
    sender.try_send(message).map_err(|_| Broken::Full)
}

/// Says what became of the last drill: anew in each session, since it may not have been heard.
fn say_drill(sender: &Sender, news: Option<DrillNews>) -> Result<(), Broken> {
    let Some(news) = news else {
        return Ok(());
    };
    let said = v1::DrillSaid {
        id: news.id.bits().to_be_bytes().to_vec(),
        undone: news.undone.as_ref().map(Into::into),
    };
    send(sender, v1::worker_message::Message::Drill(said))
}

/// Says what this node's identity leads to, where that was not `said` yet. Returns what was said last.
fn say_roots(
    sender: &Sender,
    roots: Option<Roots>,
    said: Option<Roots>,
) -> Result<Option<Roots>, Broken> {
    if let Some(roots) = roots.filter(|roots| said != Some(*roots)) {
        send(sender, v1::worker_message::Message::Roots(roots.into()))?;
    }
    Ok(roots)
}

/// Does `work` and says meanwhile that this node is there: what is told is written to a disk, which may take its time.
async fn while_beating<T>(
    beat: &mut Interval,
    sender: &Sender,
    work: impl Future<Output = T>,
) -> Result<T, Broken> {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            done = &mut work => return Ok(done),
            _ = beat.tick() => send(sender, v1::worker_message::Message::Beat(v1::Beat {}))?,
        }
    }
}

/// Waits until the daemon is told to stop.
async fn told(stopping: &mut watch::Receiver<bool>) {
    // Nobody who could tell is left only when the daemon ends anyway.
    let _ = stopping.wait_for(|stopping| *stopping).await;
}

impl<E: Exec, K: Kernel> Session<E, K> {
    /// Holds sessions until the daemon stops.
    pub(crate) async fn run(mut self) {
        let mut pause = FIRST_PAUSE;
        let mut turn = 0_usize;
        let mut named = None;
        self.peers.set(self.managers.clone());
        while !*self.stopping.borrow() {
            if self.told.borrow().rival {
                // Who follows what is told here goes on.
                return told(&mut self.stopping).await;
            }
            if self.pointed.has_changed().is_ok_and(|changed| changed) {
                named = *self.pointed.borrow_and_update();
            }
            let named_now = named.take();
            let order = reach::order(&self.managers, named_now, turn);
            if named_now.is_none() {
                turn = turn.wrapping_add(1);
            }
            let end = self.one(order).await;
            self.connected.send_replace(None);
            match end {
                End::Stood(manager) => {
                    pause = FIRST_PAUSE;
                    // The same one first: it may only have blinked.
                    named = Some(manager);
                }
                End::Elsewhere(leader) => named = Some(leader),
                End::Rival => continue,
                End::None => {}
            }
            let jitter = rand::random_range(0.5..1.0);
            let mut stopping = self.stopping.clone();
            tokio::select! {
                () = tokio::time::sleep(pause.mul_f64(jitter)) => {}
                () = told(&mut stopping) => {}
            }
            pause = pause.saturating_mul(2).min(LONGEST_PAUSE);
        }
    }

    /// One session, with the first of `managers` that answers.
    async fn one(&mut self, managers: Vec<SocketAddr>) -> End {
        let managers = managers.into_iter().chain(reach::at_home(self.door));
        let reached = reach::first(&self.dial, managers, PATIENCE).await;
        let (manager, channel) = match reached {
            Ok(reached) => reached,
            Err(error) => {
                tracing::debug!(%error, "no manager is reached");
                return End::None;
            }
        };
        // Read first: a name that changes while the session opens must count as changed.
        let hostname = resources::hostname();
        let opened = self.open(channel).await;
        let (welcome, sender, mut stream) = match opened {
            Ok(opened) => opened,
            Err(error) => {
                if error.is_rival() {
                    tracing::error!(manager = %manager, "{error}");
                    self.told
                        .send_if_modified(|told| !std::mem::replace(&mut told.rival, true));
                    return End::Rival;
                }
                tracing::debug!(manager = %manager, error = %error, "no session");
                self.retire(&error).await;
                let leader = error.leader().filter(|leader| *leader != manager);
                return leader.map_or(End::None, End::Elsewhere);
            }
        };
        tracing::info!(manager = %manager, session = welcome.session, "session opened");
        self.connected.send_replace(Some(manager));
        self.told
            .send_if_modified(|told| std::mem::take(&mut told.removed));
        let heartbeat = Duration::from_millis(welcome.heartbeat_ms);
        let heartbeat = heartbeat.clamp(HEARTBEATS.0, HEARTBEATS.1);
        let ended = match self.learn(welcome.managers).await {
            Ok(()) => {
                self.converse(heartbeat, &hostname, &sender, &mut stream)
                    .await
            }
            Err(error) => Err(error),
        };
        if let Err(error) = ended {
            tracing::info!(manager = %manager, error = %error, "session ended");
        }
        End::Stood(manager)
    }

    async fn open(
        &self,
        channel: Channel,
    ) -> Result<(v1::Welcome, Sender, Streaming<v1::ManagerMessage>), Broken> {
        let mut client = v1::dispatch_client::DispatchClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE);
        let (sender, receiver) = mpsc::channel(QUEUE);
        let images = self.exec.images();
        let description = NodeDescription {
            door: Some(self.door.port()),
            generic: self.generic.clone(),
            roots: (self.worn)(),
            ..resources::describe(&self.labels)
        };
        let hello = v1::Hello {
            version: VERSION,
            description: Some((&description).into()),
            held: self.agent.held().await.map(Into::into),
            images: Some(images.as_slice().into()),
            moved: resources::has_moved(self.door.ip(), &self.db).await,
        };
        send(&sender, v1::worker_message::Message::Hello(hello))?;
        let greeted = async {
            let answer = client.session(ReceiverStream::new(receiver)).await?;
            let mut stream = answer.into_inner();
            match stream.message().await?.and_then(|first| first.message) {
                Some(v1::manager_message::Message::Welcome(welcome)) => Ok((welcome, stream)),
                _ => Err(Broken::NoWelcome),
            }
        };
        let (welcome, stream) = tokio::time::timeout(PATIENCE, greeted)
            .await
            .map_err(|_| Broken::Silent)??;
        self.outbox.begin(images);
        Ok((welcome, sender, stream))
    }

    async fn converse(
        &mut self,
        heartbeat: Duration,
        hostname: &str,
        sender: &Sender,
        stream: &mut Streaming<v1::ManagerMessage>,
    ) -> Result<(), Broken> {
        let mut beat = tokio::time::interval(heartbeat);
        beat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut stopping = self.stopping.clone();
        let outbox = Arc::clone(&self.outbox);
        let mut number = 0;
        let mut drills = self.drills.news();
        let first = drills.borrow_and_update().clone();
        say_drill(sender, first)?;
        let mut said = None;
        loop {
            tokio::select! {
                _ = drills.changed() => {
                    let news = drills.borrow_and_update().clone();
                    // What was sent meanwhile waits for the kernel's next try, which may be seconds away.
                    if news.as_ref().is_some_and(|news| news.was_cut) {
                        return Err(Broken::Drilled);
                    }
                    say_drill(sender, news)?;
                }
                message = stream.message() => {
                    let message = message?.ok_or(Broken::Closed)?;
                    let obeyed = self.obey(message, number, sender);
                    while_beating(&mut beat, sender, obeyed).await??;
                }
                () = outbox.wait() => {}
                _ = beat.tick() => {
                    send(sender, v1::worker_message::Message::Beat(v1::Beat {}))?;
                    said = say_roots(sender, (self.worn)(), said)?;
                    // Managers learn the name when a session opens.
                    if resources::hostname() != hostname {
                        return Err(Broken::Renamed);
                    }
                }
                () = told(&mut stopping) => {
                    let stopping = v1::worker_message::Message::Stopping(v1::Stopping {});
                    send(sender, stopping)?;
                    // What was sent goes out before the stream is dropped.
                    let _ = tokio::time::timeout(heartbeat, sender.closed()).await;
                    return Ok(());
                }
            }
            if let Some(report) = outbox.next() {
                number += 1;
                let report = v1::NumberedReport {
                    number,
                    report: Some((&report).into()),
                };
                send(sender, v1::worker_message::Message::Report(report))?;
            }
        }
    }

    /// A drill that this release cannot make is refused, and the session goes on.
    async fn suffer(&self, order: v1::DrillOrder) -> Result<(), Broken> {
        let id = order.fault.as_ref().map(|fault| fault.id.clone());
        match (wire::optional(order.fault, "drill.fault"), id) {
            (Ok(fault), _) => self.drills.take(fault).await,
            (Err(error), Some(id)) => {
                let id = wire::id(&id, "drill.fault.id")?;
                self.drills.refuse(id, error.to_string()).await;
            }
            (Err(error), None) => return Err(error.into()),
        }
        Ok(())
    }

    async fn obey(
        &mut self,
        message: v1::ManagerMessage,
        number: u64,
        sender: &Sender,
    ) -> Result<(), Broken> {
        use v1::manager_message::Message;
        let (sequence, taken) = match message.message {
            Some(Message::Whole(whole)) => {
                let assignment = whole.assignment.unwrap_or_default();
                let taken = match Assignment::try_from(assignment) {
                    Ok(assignment) => self
                        .agent
                        .take_whole(assignment)
                        .await
                        .map_err(|refused| refused.to_string()),
                    Err(error) => Err(error.to_string()),
                };
                (whole.sequence, taken)
            }
            Some(Message::Difference(numbered)) => {
                let difference = numbered.difference.unwrap_or_default();
                let taken = match Difference::try_from(difference) {
                    Ok(difference) => self
                        .agent
                        .take_difference(difference)
                        .await
                        .map_err(|refused| refused.to_string()),
                    Err(error) => Err(error.to_string()),
                };
                (numbered.sequence, taken)
            }
            Some(Message::ReportCommitted(committed)) => {
                if committed.number >= number {
                    self.outbox.committed();
                }
                return Ok(());
            }
            other => return self.hear(other).await,
        };
        if let Err(reason) = &taken {
            tracing::warn!(reason, "an assignment is refused");
        }
        let acknowledgement = v1::Acknowledgement {
            sequence,
            refused: taken.err().unwrap_or_default(),
        };
        send(
            sender,
            v1::worker_message::Message::Acknowledgement(acknowledgement),
        )
    }

    /// What is told besides the node's work.
    async fn hear(&mut self, message: Option<v1::manager_message::Message>) -> Result<(), Broken> {
        use v1::manager_message::Message;
        match message {
            Some(Message::Content(message)) => {
                let (file, revision, content) = wire::content(message)?;
                self.agent.take_content(file, revision, content).await;
            }
            Some(Message::Drill(order)) => self.suffer(order).await?,
            Some(Message::Managers(managers)) => self.learn(Some(managers)).await?,
            Some(Message::Place(place)) => {
                let place = Place::try_from(place)?;
                self.told
                    .send_if_modified(|told| told.place.replace(place) != Some(place));
            }
            Some(Message::Roots(roots)) => {
                let roots = Roots::try_from(roots)?;
                self.told
                    .send_if_modified(|told| told.roots.replace(roots) != Some(roots));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "session_tests.rs"]
pub(crate) mod tests;
