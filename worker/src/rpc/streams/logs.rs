//! Streams a container's log: the existing records, then, if requested, new ones until it exits.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use skep_proto::log::LogRetention;
use skep_proto::time::unix_nanos;
use skep_proto::wire;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::Status;

use super::response::ResponseStream;
use crate::containers::entry::Entry;
use skep_runtime::logs::{Next, Range, Reader, Record, Stream};
use skep_runtime::runtime::Container;

/// Responses buffered for a slow reader.
const QUEUE_LEN: usize = 2;
/// Records per response: below gRPC's 4 MiB limit even if every line has the maximum 48 KiB, and attributes.
pub(super) const RECORDS: usize = 64;

/// Maximum concurrent log readers. Each has its own thread: a follower may stay for days and must not occupy the
/// daemon's thread pool.
const MAX_READERS: usize = 512;

type Sender = mpsc::Sender<Result<wire::ContainerLogs, Status>>;

/// Limits the number of concurrent log readers.
#[derive(Clone, Debug)]
pub(super) struct Readers(Arc<Semaphore>);

impl Default for Readers {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_READERS)))
    }
}

impl Readers {
    /// Runs `read` on a thread of its own, and returns what it sends.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        read: impl FnOnce(&mpsc::Sender<Result<T, Status>>) -> Result<(), Status> + Send + 'static,
    ) -> Result<ResponseStream<T>, Status> {
        let (sender, receiver) = mpsc::channel(QUEUE_LEN);
        let permit = self.one()?;
        let thread = std::thread::Builder::new().name("log reader".into());
        let spawned = thread.spawn(move || {
            let _permit = permit;
            if let Err(status) = read(&sender) {
                // The client may be gone, in which case the error does not matter.
                let _ = sender.blocking_send(Err(status));
            }
        });
        spawned.map_err(|error| Status::unavailable(format!("cannot start a thread: {error}")))?;
        Ok(ResponseStream::new(receiver))
    }

    /// Takes a reader's permit.
    fn one(&self) -> Result<OwnedSemaphorePermit, Status> {
        let one = self.0.clone().try_acquire_owned();
        one.map_err(|_| {
            Status::resource_exhausted(format!(
                "{MAX_READERS} logs are already being read on this node; stop a follower first"
            ))
        })
    }
}

/// The log of a container.
pub(super) struct LogFile {
    id: String,
    path: PathBuf,
    /// The container that may still write to it.
    writer: Option<Container>,
}

impl LogFile {
    pub(super) fn of_task(container: Container) -> Result<Self, Status> {
        if let Some(reason) = container.keeps_no_log() {
            return Err(Status::failed_precondition(reason));
        }
        Ok(Self {
            id: container.id().to_owned(),
            path: container.log_path(),
            writer: Some(container),
        })
    }

    pub(super) fn of_standalone(entry: &Entry, path: PathBuf) -> Result<Self, Status> {
        let retention = LogRetention::of(entry.record().spec.task.log.as_ref());
        if matches!(retention, Ok(LogRetention::None)) {
            let reason = "the container's log driver is none: its output is not kept";
            return Err(Status::failed_precondition(reason));
        }
        Ok(Self {
            id: entry.id.to_string(),
            path,
            writer: entry.run(),
        })
    }
}

/// Streams the records in `range`.
pub(super) fn send(
    readers: &Readers,
    log: LogFile,
    range: &wire::LogRange,
) -> Result<ResponseStream<wire::ContainerLogs>, Status> {
    let wanted = *range;
    readers.spawn(move |sender| {
        read(&log, self::range(&wanted), wanted.follow, sender).map_err(|error| {
            Status::internal(format!("cannot read the log of {}: {error}", log.id))
        })
    })
}

pub(super) fn range(range: &wire::LogRange) -> Range {
    let at = |nanos: Option<u64>| nanos.map(|nanos| UNIX_EPOCH + Duration::from_nanos(nanos));
    Range {
        tail: range.tail,
        since: at(range.since_ns),
        until: at(range.until_ns),
    }
}

fn read(log: &LogFile, range: Range, follow: bool, sender: &Sender) -> std::io::Result<()> {
    let mut reader = Reader::open(log.path.clone(), range)?;
    let mut caught_up = false;
    loop {
        // Check before reading to the end, so that everything written before the exit is read.
        let ended = log
            .writer
            .as_ref()
            .is_none_or(|writer| writer.ended().is_some());
        match reader.read_on()? {
            Next::Records(records) => {
                for part in records.chunks(RECORDS) {
                    let response = wire::ContainerLogs {
                        records: part.iter().map(record).collect(),
                        caught_up: false,
                    };
                    if sender.blocking_send(Ok(response)).is_err() {
                        return Ok(());
                    }
                }
                continue;
            }
            Next::Over => return Ok(()),
            Next::Drained if !follow || ended => return Ok(()),
            Next::Drained => {}
        }
        if !caught_up {
            caught_up = true;
            let response = wire::ContainerLogs {
                records: Vec::new(),
                caught_up,
            };
            if sender.blocking_send(Ok(response)).is_err() {
                return Ok(());
            }
        }
        if sender.is_closed() {
            return Ok(());
        }
        reader.wait()?;
    }
}

pub(super) fn record(record: &Record) -> wire::LogRecord {
    let stream = match record.stream {
        Stream::Output => wire::OutputStream::Stdout,
        Stream::Errors => wire::OutputStream::Stderr,
    };
    wire::LogRecord {
        source: 0,
        at_ns: unix_nanos(record.at),
        stream: stream.into(),
        line: record.line.clone(),
        attrs: record.attrs.clone(),
    }
}
