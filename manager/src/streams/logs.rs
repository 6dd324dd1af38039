//! Service and task logs: existing lines merged by time, then new lines as they arrive.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::stream::{SelectAll, Stream, StreamExt};
use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::node::Node;
use skep_proto::task::Task;
use skep_proto::wire::{self, WireId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use super::merge::Merge;
use super::source::{self, SourceMessage};
use super::tail::Tail;
use super::tasks::{self, Selection};
use super::{Caller, Relay, ResponseStream};
use crate::state::State;

/// Responses buffered for a slow reader.
const BUFFER: usize = 2;
/// Records per response, the same as a node sends, since each may have the maximum length.
const RECORDS_PER_RESPONSE: usize = 64;
/// Maximum number of logs read at once. Each has its own connection, so that none blocks another.
const MAX_SOURCES: usize = 500;

type Sender = mpsc::Sender<Result<wire::LogsAnswer, Status>>;
type LiveSources = SelectAll<Pin<Box<dyn Stream<Item = (u32, Option<SourceMessage>)> + Send>>>;

impl Relay {
    /// Streams the requested logs.
    pub(super) async fn read_logs(
        &self,
        request: Request<wire::LogsRequest>,
    ) -> Result<ResponseStream<wire::LogsAnswer>, Status> {
        let state = self.state().await;
        let access = Caller::of(&request).access(&state)?;
        let is_docker = skep_proto::engine_api::is_caller(&request);
        let request = request.into_inner();
        let range = request.range.unwrap_or_default();
        let mut meant = tasks::select(&state, &access, &request.references, request.tasks)?;

        // Docker's clients look up the task of each line, and fail if it is gone.
        let old = if is_docker {
            meant.require_known()?;
            Vec::new()
        } else {
            self.list_old_logs(&state, &access, &meant, range)
                .await?
                .responses
        };
        let listed = old.iter().flat_map(|(_, listed)| &listed.logs);
        let listed: BTreeSet<TaskId> = listed.filter_map(|log| log.task.parse().ok()).collect();
        meant.tasks.retain(|task| !listed.contains(&task.id));
        meant
            .tasks
            .retain(|task| tasks::has_run(task) || !task.status.state.ended());
        let left_out = tasks::leave_out(&mut meant.tasks, MAX_SOURCES);
        if meant.tasks.len() > MAX_SOURCES {
            return Err(Status::failed_precondition(format!(
                "cannot read the logs of {} tasks: at most {MAX_SOURCES} are read at once; specify individual tasks",
                meant.tasks.len()
            )));
        }
        let (sender, receiver) = mpsc::channel(BUFFER);
        let mut reading = LogSession {
            relay: self.clone(),
            range,
            // Docker's clients expect the tail of each task.
            tail: range
                .tail
                .filter(|_| !is_docker)
                .map(|lines| Tail::new(usize::try_from(lines).unwrap_or(usize::MAX))),
            old,
            sender,
            known: left_out,
            numbers: 0,
        };
        tokio::spawn(async move {
            // The only error is that the client disconnected.
            drop(reading.run(state, meant).await);
        });
        Ok(ResponseStream::new(receiver))
    }
}

/// The client has stopped reading.
struct ClientGone;

struct LogSession {
    relay: Relay,
    range: wire::LogRange,
    /// Set while the existing lines are read, if only the last ones of all logs together are wanted.
    tail: Option<Tail>,
    /// The logs of ended tasks, which each node sends as one stream.
    old: Vec<(Arc<Node>, wire::ListLogsResponse)>,
    sender: Sender,
    /// Tasks whose logs were opened or skipped.
    known: BTreeSet<TaskId>,
    /// Number of sources opened so far.
    numbers: u32,
}

impl LogSession {
    async fn run(&mut self, state: State, meant: Selection) -> Result<(), ClientGone> {
        if !self.known.is_empty() {
            let text = format!(
                "the logs of {} older tasks that have ended are left out, since at most {MAX_SOURCES} are read at once; \
                 read one of them with: skep service logs TASK",
                self.known.len()
            );
            self.notice(text).await?;
        }
        let mut opened = Vec::new();
        for (node, listed) in std::mem::take(&mut self.old) {
            opened.extend(self.open_old(node, listed.logs).await?);
        }
        for task in meant.tasks.iter().filter(|task| tasks::has_run(task)) {
            opened.push(self.open(&state, task).await?);
        }
        // A client may follow for days, and this would keep everything that has changed since.
        drop(state);
        let live = self.past(opened).await?;
        if self.range.follow {
            self.follow(live, &meant).await?;
        }
        Ok(())
    }

    /// Announces a task to the client and starts reading its log.
    async fn open(
        &mut self,
        state: &State,
        task: &Arc<Task>,
    ) -> Result<(u32, mpsc::Receiver<SourceMessage>), ClientGone> {
        let number = self.numbers;
        self.numbers += 1;
        self.known.insert(task.id);
        let node = task.node.and_then(|id| state.node(id));
        let source = wire::LogSource {
            number,
            task: task.id.to_bytes(),
            node: task.node.map(WireId::to_bytes).unwrap_or_default(),
            service: task.service.to_bytes(),
            name: tasks::name(state, task),
            node_name: node.map_or_else(String::new, |node| node.description.hostname.clone()),
        };
        self.send(wire::logs_answer::What::Source(source)).await?;
        let relay = self.relay.clone();
        let inbox = source::open(relay, state.clone(), task.clone(), self.range, number);
        Ok((number, inbox))
    }

    /// Like [`Self::open`], for the ended tasks of one node.
    async fn open_old(
        &mut self,
        node: Arc<Node>,
        logs: Vec<wire::TaskLog>,
    ) -> Result<Option<(u32, mpsc::Receiver<SourceMessage>)>, ClientGone> {
        let first = self.numbers;
        let mut tasks = Vec::new();
        for log in logs {
            let Ok(task) = log.task.parse::<TaskId>() else {
                continue;
            };
            // A log whose description is damaged has no service.
            let service = log.service_id.parse().unwrap_or(ServiceId::new(0));
            let source = wire::LogSource {
                number: self.numbers,
                task: task.to_bytes(),
                node: node.id.to_bytes(),
                service: service.to_bytes(),
                name: log.name,
                node_name: node.description.hostname.clone(),
            };
            self.send(wire::logs_answer::What::Source(source)).await?;
            self.numbers += 1;
            self.known.insert(task);
            tasks.push(log.task);
        }
        Ok((!tasks.is_empty()).then(|| {
            (
                first,
                self.relay.open_old_logs(node, tasks, self.range, first),
            )
        }))
    }

    /// Sends the existing lines in time order, and returns the sources that are still open.
    async fn past(
        &mut self,
        mut opened: Vec<(u32, mpsc::Receiver<SourceMessage>)>,
    ) -> Result<LiveSources, ClientGone> {
        let mut merge = Merge::of(opened.iter().map(|(number, _)| *number));
        let mut ended = BTreeSet::new();
        loop {
            let records = merge.take(RECORDS_PER_RESPONSE);
            if !records.is_empty() {
                self.show(records).await?;
            }
            let Some(wanted) = merge.wanted() else {
                let records = merge.take(RECORDS_PER_RESPONSE);
                if records.is_empty() {
                    break;
                }
                self.show(records).await?;
                continue;
            };
            let of = opened.iter_mut().find(|(number, _)| *number == wanted);
            let inbox = match of {
                Some((_, inbox)) => inbox.recv().await,
                None => None,
            };
            match inbox {
                Some(SourceMessage::Records(records)) => {
                    let timed = records.into_iter().map(|record| (record.at_ns, record));
                    merge.push(wanted, timed);
                }
                Some(SourceMessage::CaughtUp) => merge.caught_up(wanted),
                Some(SourceMessage::Lost(reason)) => {
                    merge.caught_up(wanted);
                    self.notice(reason).await?;
                }
                None => {
                    merge.caught_up(wanted);
                    ended.insert(wanted);
                }
            }
        }
        let last = self.tail.take().map(Tail::into_records).unwrap_or_default();
        for records in last.chunks(RECORDS_PER_RESPONSE) {
            self.show(records.to_vec()).await?;
        }

        let going_on = opened
            .into_iter()
            .filter(|(number, _)| !ended.contains(number));
        Ok(going_on
            .map(|(number, inbox)| numbered(number, inbox))
            .collect())
    }

    /// Sends new lines as they arrive, including those of tasks that start later.
    async fn follow(&mut self, mut live: LiveSources, meant: &Selection) -> Result<(), ClientGone> {
        let mut changes = self.relay.store.watch();
        let until = self.range.until_ns;
        loop {
            let state = changes.borrow_and_update().state.clone();
            // The tail limit applies only to existing lines.
            self.range.tail = None;
            for task in self.new_tasks(&state, meant) {
                let (number, inbox) = self.open(&state, &task).await?;
                live.push(numbered(number, inbox));
            }
            if live.is_empty() && (until.is_some() || nothing_to_come(&state, meant)) {
                return Ok(());
            }
            tokio::select! {
                // `next` is `None` only once the last source has ended.
                next = live.next(), if !live.is_empty() => match next.and_then(|(_, inbox)| inbox) {
                    Some(SourceMessage::Records(records)) => self.show(records).await?,
                    Some(SourceMessage::Lost(reason)) => self.notice(reason).await?,
                    Some(SourceMessage::CaughtUp) | None => {}
                },
                changed = changes.changed() => if changed.is_err() {
                    return self.notice("this manager is shutting down; try again".into()).await;
                },
                () = self.sender.closed() => return Err(ClientGone),
            }
        }
    }

    fn new_tasks(&self, state: &State, meant: &Selection) -> Vec<Arc<Task>> {
        let of_services = meant
            .services
            .iter()
            .flat_map(|id| state.tasks_of(*id))
            .cloned();
        let named = meant
            .tasks
            .iter()
            .filter_map(|task| state.task(task.id))
            .cloned();
        let mut new: Vec<_> = of_services
            .chain(named)
            .filter(|task| tasks::has_run(task) && !self.known.contains(&task.id))
            .collect();
        new.sort_by_key(|task| (task.created, task.id));
        new.dedup_by_key(|task| task.id);
        new
    }

    async fn show(&mut self, mut records: Vec<wire::LogRecord>) -> Result<(), ClientGone> {
        if let Some(tail) = &mut self.tail {
            records = tail.push(records);
        }
        if records.is_empty() {
            return Ok(());
        }
        self.send(wire::logs_answer::What::Records(wire::LogRecords {
            records,
        }))
        .await
    }

    async fn notice(&self, text: String) -> Result<(), ClientGone> {
        self.send(wire::logs_answer::What::Notice(text)).await
    }

    async fn send(&self, what: wire::logs_answer::What) -> Result<(), ClientGone> {
        let response = wire::LogsAnswer { what: Some(what) };
        self.sender.send(Ok(response)).await.map_err(|_| ClientGone)
    }
}

/// Tags the messages of a source with its number, and appends `None` at its end.
fn numbered(
    number: u32,
    inbox: mpsc::Receiver<SourceMessage>,
) -> Pin<Box<dyn Stream<Item = (u32, Option<SourceMessage>)> + Send>> {
    let inbox = ReceiverStream::new(inbox).map(move |inbox| (number, Some(inbox)));
    let end = futures_util::stream::once(async move { (number, None) });
    Box::pin(inbox.chain(end))
}

/// Returns whether none of the selected tasks can write any more output.
fn nothing_to_come(state: &State, meant: &Selection) -> bool {
    let alive = |id| {
        state
            .service(id)
            .is_some_and(|service| service.removed.is_none())
    };
    let going_on = |task: &Arc<Task>| {
        state
            .task(task.id)
            .is_some_and(|task| !tasks::is_over(state, task))
    };
    !meant.services.iter().any(|id| alive(*id)) && !meant.tasks.iter().any(going_on)
}
