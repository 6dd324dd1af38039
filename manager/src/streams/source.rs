//! Reads one task's log from its node.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use skep_proto::node::NodeState;
use skep_proto::task::{Task, TaskState};
use skep_proto::time::unix_nanos;
use skep_proto::wire;
use tokio::sync::mpsc;
use tonic::{Code, Status};

use super::{Relay, tasks};
use crate::state::State;

/// Responses buffered ahead of the merge.
const BUFFER: usize = 2;
/// Timeout for a node to start responding.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay between attempts to reconnect to a node.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long to keep reconnecting to a node that is still marked up: the grace period of a daemon that announced a
/// restart.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// A message from a log source.
pub enum SourceMessage {
    /// Records, in order.
    Records(Vec<wire::LogRecord>),
    /// All existing records have been sent; later ones are new.
    CaughtUp,
    /// Reading failed, for this reason.
    Lost(String),
}

/// Reads one task's log and tags its records with `number`. The channel closes at the end of the log.
///
/// In follow mode, reading resumes when a down node comes back, because a task that is bound to the node, or could not
/// be placed elsewhere, has kept running there.
pub fn open(
    relay: Relay,
    state: State,
    task: Arc<Task>,
    range: wire::LogRange,
    number: u32,
) -> mpsc::Receiver<SourceMessage> {
    let (sender, receiver) = mpsc::channel(BUFFER);
    let name = tasks::name(&state, &task);
    tokio::spawn(async move {
        let mut position = None;
        loop {
            let reading = read(&relay, &task, (range, number), &mut position, &sender);
            let (reason, down) = tokio::select! {
                biased;
                reason = went_down(&relay, &task) => (format!("{name}: {reason}"), true),
                read = reading => match read {
                    Ok(()) => return,
                    Err(reason) => (reason, false),
                },
                () = sender.closed() => return,
            };
            // The merge may have ended because its client disconnected.
            let heard = sender.send(SourceMessage::Lost(reason)).await.is_ok();
            if !heard || !down || !range.follow || range.until_ns.is_some() {
                return;
            }
            let back = tokio::select! {
                back = comes_back(&relay, &task) => back,
                () = sender.closed() => false,
            };
            if !back {
                return;
            }
        }
    });
    receiver
}

/// How far a log was read, for resuming on a new connection.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct Position {
    /// Time of the last record.
    at_ns: u64,
    /// Number of records read with that timestamp; records written together share one.
    of_that_time: u64,
    /// All existing records have been read, so the merge no longer waits for this source.
    caught_up: bool,
    /// Number of connections on which the node started responding.
    begun: u64,
}

impl Position {
    fn pass(&mut self, record: &wire::LogRecord) {
        if record.at_ns != self.at_ns {
            self.at_ns = record.at_ns;
            self.of_that_time = 0;
        }
        self.of_that_time += 1;
    }
}

/// Why reading stopped.
enum Stop {
    /// The log ended, or the client disconnected.
    Over,
    /// The node rejected the request.
    Refused(String),
    /// The connection was lost; the node's daemon may be restarting.
    Broken(String),
}

/// Reads to the end. In follow mode, reconnects and resumes as long as the node is not down.
async fn read(
    relay: &Relay,
    task: &Task,
    (range, number): (wire::LogRange, u32),
    position: &mut Option<Position>,
    sender: &mpsc::Sender<SourceMessage>,
) -> Result<(), String> {
    let mut broken: Option<(Position, Instant)> = None;
    loop {
        let stop = read_once(relay, task, (range, number), position, sender).await;
        let reason = match stop {
            Stop::Over => return Ok(()),
            Stop::Refused(reason) => return Err(reason),
            Stop::Broken(reason) => reason,
        };
        if !range.follow {
            return Err(reason);
        }
        let place = position.unwrap_or_default();
        // The merge of the existing lines must not wait for this node.
        if !place.caught_up && broken.is_none() {
            let notice = SourceMessage::Lost(format!("{reason}; trying again"));
            drop(sender.send(notice).await);
        }
        match broken {
            Some((at, since)) if at == place && since.elapsed() > RECONNECT_TIMEOUT => {
                return Err(reason);
            }
            Some((at, _)) if at == place => {}
            _ => broken = Some((place, Instant::now())),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Reads over one connection, from a position if there is one.
async fn read_once(
    relay: &Relay,
    task: &Task,
    (range, number): (wire::LogRange, u32),
    position: &mut Option<Position>,
    sender: &mpsc::Sender<SourceMessage>,
) -> Stop {
    let (name, reached) = {
        // The node's address may have changed since the request started.
        let state = relay.store.stale();
        (tasks::name(&state, task), relay.reach(&state, task).await)
    };
    let mut reached = match reached {
        Ok(reached) => reached,
        Err(reason) => return Stop::Broken(reason),
    };
    // If nothing of the tail has arrived yet, start over.
    *position = position.filter(|place| place.caught_up || place.of_that_time > 0);
    let again = position.as_ref().map(|position| wire::LogRange {
        tail: None,
        since_ns: Some(position.at_ns),
        ..range
    });
    let mut passed = position
        .as_ref()
        .map_or(0, |position| position.of_that_time);
    let request = wire::ContainerLogsRequest {
        reference: task.id.to_string(),
        range: Some(again.unwrap_or(range)),
    };
    let opened = tokio::time::timeout(RESPONSE_TIMEOUT, reached.client.logs(request)).await;
    let describe = |status: &Status| format!("{name}: {}", status.message());
    let mut answers = match opened {
        Ok(Ok(answers)) => answers.into_inner(),
        // The task ended before it had a container, or its container has been removed.
        Ok(Err(status)) if status.code() == Code::NotFound => return Stop::Over,
        // Only an error of the transport has a source.
        Ok(Err(status)) if status.code() == Code::Unavailable || status.source().is_some() => {
            return Stop::Broken(describe(&status));
        }
        Ok(Err(status)) => return Stop::Refused(describe(&status)),
        Err(_) => return Stop::Broken(format!("{name}: its node does not answer")),
    };
    let place = position.get_or_insert_with(|| Position {
        at_ns: range.since_ns.unwrap_or(0),
        ..Position::default()
    });
    place.begun += 1;
    loop {
        let response = match answers.message().await {
            Ok(Some(response)) => response,
            Ok(None) => return Stop::Over,
            Err(status) => return Stop::Broken(describe(&status)),
        };
        let mut records = response.records;
        records.retain(|record| {
            let known = passed > 0 && record.at_ns == place.at_ns;
            passed = if known { passed - 1 } else { 0 };
            !known
        });
        let mut next = *place;
        for record in &mut records {
            record.source = number;
            next.pass(record);
        }
        if !records.is_empty() && sender.send(SourceMessage::Records(records)).await.is_err() {
            return Stop::Over;
        }
        // Advance only after sending: if the node goes down while the send is blocked, these records must be read
        // again.
        *place = next;
        if response.caught_up {
            // With a tail limit, nothing may have been read; resume from now, since older records were not requested.
            if place.at_ns == 0 && range.tail.is_some() {
                place.at_ns = unix_nanos(SystemTime::now());
            }
            // Report it only once: after a reconnect the merge is already over.
            let first = !std::mem::replace(&mut place.caught_up, true);
            if first && sender.send(SourceMessage::CaughtUp).await.is_err() {
                return Stop::Over;
            }
        }
    }
}

/// Waits until the managers mark the task's node as down.
async fn went_down(relay: &Relay, task: &Task) -> String {
    let mut changes = relay.store.watch();
    loop {
        let state = changes.borrow_and_update().state.clone();
        let node = task.node.and_then(|id| state.node(id));
        match node {
            None => return "its node was removed".into(),
            Some(node) if node.status.state == NodeState::Down => {
                return format!("node {} is down", node.description.hostname);
            }
            Some(_) => {}
        }
        if changes.changed().await.is_err() {
            return "this manager is shutting down".into();
        }
    }
}

/// Waits until the task's node is up again. Returns false once a replacement has run, or if the node was removed.
async fn comes_back(relay: &Relay, task: &Task) -> bool {
    let mut changes = relay.store.watch();
    loop {
        let state = changes.borrow_and_update().state.clone();
        let goes_on = |now: &&Arc<Task>| {
            now.desired <= TaskState::Running && !now.status.state.ended() || state.can_return(now)
        };
        let found = state.task(task.id).filter(goes_on);
        match found.and_then(|now| state.node(now.node?)) {
            None => return false,
            Some(node) if node.status.state == NodeState::Up => return true,
            Some(_) => {}
        }
        if changes.changed().await.is_err() {
            return false;
        }
    }
}
