//! Sends the logs of containers to their collectors.
//!
//! A supervisor only ever writes files, so no collector can block a container, and `logs` works as with any driver.
//! One thread for each container reads those files and saves its position after each delivery. The next daemon goes on
//! from there: a line may be sent twice, and is lost only if the log is rotated past it first.

mod connection;
mod message;
pub mod sender;
#[cfg(test)]
mod tests;
mod tls;

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use skep_proto::ids::TaskId;
use skep_proto::log::{Address, Collector, LogConfig, LogSubject};
use skep_proto::spec::LogDriver;
use skep_proto::time::unix_nanos;
use skep_runtime::logs::{Next, Position, Range, Reader};
use tokio::sync::oneshot;

use connection::Connection;
use message::{Batch, Encoder};

/// The [`Settings`], in a container's directory.
const SETTINGS: &str = "log-forwarding";
/// The position after the last delivered line, in a container's directory.
const CURSOR: &str = "log-cursor";
/// How often an idle log is read. Inotify instances are too scarce for one per container.
const POLL: Duration = Duration::from_millis(200);
/// How long the removal of a container waits for a collector that is connected but slow.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest pause after a UDP datagram: 1,000 a second are expected of every collector.
const MAX_INTERVAL: Duration = Duration::from_millis(1);
/// The same while a removal waits.
const MAX_DRAIN_INTERVAL: Duration = Duration::from_micros(100);
/// Shorter pauses are added up, because a sleep takes longer than it is asked to.
const MIN_SLEEP: Duration = Duration::from_millis(2);

/// What is fixed when a container is created. Later releases read it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Settings {
    pub driver: String,
    pub options: BTreeMap<String, String>,
    pub subject: LogSubject,
    pub created: SystemTime,
    pub tag: String,
    pub attributes: BTreeMap<String, String>,
}

impl Settings {
    /// Stores the settings in a container's directory.
    pub(super) fn save(&self, directory: &Path) -> io::Result<()> {
        let mut options = OpenOptions::new();
        // The attributes may hold the values of variables.
        options.write(true).create(true).truncate(true).mode(0o600);
        options
            .open(directory.join(SETTINGS))?
            .write_all(&serde_json::to_vec(self)?)?;
        // Written now, so that saving a position needs no new space on a full disk.
        // A container that is started again continues its log.
        if std::fs::metadata(directory.join(CURSOR)).is_ok_and(|it| it.len() > 0) {
            return Ok(());
        }
        options
            .open(directory.join(CURSOR))?
            .write_all(&Cursor::default().bytes())
    }

    fn collector(&self) -> io::Result<Collector> {
        let driver = LogDriver {
            name: self.driver.clone(),
            options: self.options.clone(),
        };
        let config = LogConfig::of(Some(&driver)).map_err(io::Error::other)?;
        config
            .collector
            .ok_or_else(|| io::Error::other("the log driver has no collector"))
    }
}

/// The forwarders of a node's containers. They stop when this is dropped.
#[derive(Default)]
pub(super) struct Forwarders(Mutex<BTreeMap<TaskId, Handle>>);

struct Handle {
    signals: Arc<Signals>,
    thread: Thread,
    /// Closed when the thread ends.
    done: oneshot::Receiver<()>,
}

#[derive(Default)]
struct Signals {
    /// Deliver what is left, unless that fails.
    drain: AtomicBool,
    /// Nothing more is written to the log.
    complete: AtomicBool,
    stop: AtomicBool,
}

impl Handle {
    /// Stops the thread, and returns what is closed when it has ended.
    fn stop(mut self) -> oneshot::Receiver<()> {
        std::mem::replace(&mut self.done, oneshot::channel().1)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.signals.stop.store(true, Ordering::Relaxed);
        self.thread.unpark();
    }
}

impl Forwarders {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<TaskId, Handle>> {
        self.0.lock()
    }

    /// Starts to send the log at `log`, if `directory` has settings for that. `ended` tells whether it is complete.
    /// It takes over from the forwarder of an earlier run.
    pub(super) fn start(
        &self,
        task: TaskId,
        directory: &Path,
        log: PathBuf,
        ended: Box<dyn Fn() -> bool + Send>,
    ) -> io::Result<()> {
        let settings: Settings = match std::fs::read(directory.join(SETTINGS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            read => serde_json::from_slice(&read?)?,
        };
        let mut all = self.lock();
        let (collector, signals) = (settings.collector()?, Arc::<Signals>::default());
        let mut options = OpenOptions::new();
        let cursor = options.read(true).write(true).create(true).truncate(false);
        let mut forwarder = Forwarder {
            task,
            log,
            ended,
            cursor: cursor.open(directory.join(CURSOR))?,
            encoder: Encoder::new(settings, &collector),
            collector,
            connection: None,
            probation: None,
            rewinds: 0,
            failing: false,
            signals: signals.clone(),
        };
        let (running, done) = oneshot::channel();
        let earlier = all.remove(&task).map(Handle::stop);
        let thread = thread::Builder::new()
            .name("log forwarder".into())
            .spawn(move || {
                let _running: oneshot::Sender<()> = running;
                // They share the saved position.
                let _ = earlier.map(oneshot::Receiver::blocking_recv);
                while let Err(error) = forwarder.run() {
                    if !forwarder.pause(FAILURE, &error) {
                        break;
                    }
                }
            })?;
        let thread = thread.thread().clone();
        all.insert(
            task,
            Handle {
                signals,
                thread,
                done,
            },
        );
        Ok(())
    }

    /// Lets the forwarder of a stopped container end once it has delivered everything, however long that takes.
    pub(super) fn complete(&self, task: TaskId) {
        if let Some(handle) = self.lock().get(&task) {
            handle.signals.complete.store(true, Ordering::Relaxed);
        }
    }

    /// Delivers the rest of a log that is about to be deleted. Does not wait for a collector that is down.
    pub(super) async fn finish(&self, task: TaskId) {
        let Some(mut handle) = self.lock().remove(&task) else {
            return;
        };
        handle.signals.drain.store(true, Ordering::Relaxed);
        handle.thread.unpark();
        if tokio::time::timeout(DRAIN_TIMEOUT, &mut handle.done)
            .await
            .is_err()
        {
            tracing::warn!(task.id = %task, "the end of a log is lost: its collector is too slow");
        }
    }
}

const FAILURE: &str = "cannot send a log to its collector; it is kept on the node and sent later";
/// A proxy, such as the relay of a published port, accepts a connection before it knows whether the collector listens.
/// If a connection is reset within this time, everything that it carried is sent again.
const PROBATION: Duration = Duration::from_secs(4);
/// Then the lines are given up: a collector may reset every connection that carries a certain line.
const MAX_REWINDS: u32 = 60;

/// How far a log was delivered.
#[derive(Clone, Copy, Default)]
struct Cursor {
    position: Position,
    /// The time of the last line, in nanoseconds since 1970.
    time: u64,
}

impl Cursor {
    fn bytes(self) -> Vec<u8> {
        [self.position.file, self.position.offset, self.time]
            .map(u64::to_le_bytes)
            .concat()
    }

    fn read(file: &File) -> Option<Self> {
        let mut words = [[0; 8]; 3];
        file.read_exact_at(words.as_flattened_mut(), 0).ok()?;
        let [file, offset, time] = words.map(u64::from_le_bytes);
        Some(Self {
            position: Position { file, offset },
            time,
        })
    }
}

/// Returns the pause after each of `count` UDP datagrams. UDP has no flow control, and a collector drops what does not fit
/// its buffer. So lines are spread evenly, at twice the rate at which they were written, which also clears a backlog.
fn interval(written_in: Duration, count: usize) -> Duration {
    let count = u32::try_from(count).unwrap_or(u32::MAX).max(1);
    (written_in / 2 / count).min(MAX_INTERVAL)
}

struct Forwarder {
    task: TaskId,
    log: PathBuf,
    ended: Box<dyn Fn() -> bool + Send>,
    cursor: File,
    collector: Collector,
    encoder: Encoder,
    connection: Option<Connection>,
    /// While the connection is new: when it was opened, and how far the log was delivered then.
    probation: Option<(Instant, Cursor)>,
    /// Consecutive connections that failed their probation.
    rewinds: u32,
    /// The current failure was logged.
    failing: bool,
    signals: Arc<Signals>,
}

impl Forwarder {
    /// Forwards from the saved position until the log is complete or a signal says so.
    fn run(&mut self) -> io::Result<()> {
        let mut saved = Cursor::read(&self.cursor).unwrap_or_default();
        let mut reader = Reader::open(self.log.clone(), Range::default())?;
        // If the file was rotated away or truncated, the time tells which lines of the others were delivered.
        let mut delivered = (!reader.resume(saved.position)?).then_some(saved.time);
        while !self.signals.stop.load(Ordering::Relaxed) {
            // Checked before reading, so that everything written before the exit is read.
            let drains = self.signals.drain.load(Ordering::Relaxed);
            let ended = self.signals.complete.load(Ordering::Relaxed) || (self.ended)();
            let complete = drains || self.probation.is_none() && ended;
            self.check_probation()?;
            let Next::Records(mut records) = reader.read_on()? else {
                if complete {
                    break;
                }
                thread::park_timeout(POLL);
                continue;
            };
            records.retain(|record| {
                delivered = delivered.filter(|time| unix_nanos(record.at) <= *time);
                delivered.is_none()
            });
            let Some(time) = records.last().map(|record| unix_nanos(record.at)) else {
                continue;
            };
            let (batch, position) = (self.encoder.batch(&records), reader.position()?);
            let written_in = Duration::from_nanos(time.saturating_sub(saved.time));
            let interval = match self.collector.address {
                Address::Udp(_) => interval(written_in, batch.messages.len()),
                _ => Duration::ZERO,
            };
            while let Err(error) = self.send(&batch, saved, interval) {
                if self.rewind() {
                    return Err(error);
                }
                if !self.pause(FAILURE, &error) {
                    return Ok(());
                }
            }
            if self.rewinds == 0 {
                self.recovered();
            }
            saved = Cursor { position, time };
            self.save(saved);
        }
        Ok(())
    }

    fn save(&self, cursor: Cursor) {
        // Without it, the next daemon only sends some lines again.
        let _ = self.cursor.write_all_at(&cursor.bytes(), 0);
    }

    fn recovered(&mut self) {
        if std::mem::take(&mut self.failing) {
            tracing::info!(task.id = %self.task, "a log is sent to its collector again");
        }
    }

    /// Ends the probation of a connection once it is old enough or was closed in order.
    ///
    /// # Errors
    /// Fails if it was reset and the saved position was moved back.
    fn check_probation(&mut self) -> io::Result<()> {
        let (Some((opened, _)), Some(connection)) = (self.probation, &mut self.connection) else {
            return Ok(());
        };
        match connection.is_open() {
            Ok(true) if opened.elapsed() < PROBATION => return Ok(()),
            Ok(_) => {}
            Err(error) => {
                self.connection = None;
                return if self.rewind() { Err(error) } else { Ok(()) };
            }
        }
        (self.probation, self.rewinds) = (None, 0);
        self.recovered();
        Ok(())
    }

    /// Moves the saved position back to where a failed new connection began. Returns whether it did.
    fn rewind(&mut self) -> bool {
        let Some((_, cursor)) = self.probation.take() else {
            return false;
        };
        self.rewinds = (self.rewinds + 1) % MAX_REWINDS;
        if self.rewinds > 0 {
            self.save(cursor);
        }
        self.rewinds > 0
    }

    /// Sends a batch that follows the position `from`, with `interval` between datagrams.
    fn send(&mut self, batch: &Batch, from: Cursor, interval: Duration) -> io::Result<()> {
        let mut known = self.connection.take();
        let is_open = match known.as_mut().map_or(Ok(false), Connection::is_open) {
            Err(error) if self.probation.is_some() => return Err(error),
            open => open.unwrap_or(false),
        };
        let mut connection = match known.filter(|_| is_open) {
            Some(connection) => connection,
            None => {
                self.probation = None;
                let connection = Connection::open(&self.collector.address)?;
                let unconfirmed = connection.is_stream() && batch.ack.is_none();
                self.probation = unconfirmed.then(|| (Instant::now(), from));
                connection
            }
        };
        let mut owed = Duration::ZERO;
        connection.send(batch, &self.signals.stop, &mut || {
            let drains = self.signals.drain.load(Ordering::Relaxed);
            owed += if drains {
                interval.min(MAX_DRAIN_INTERVAL)
            } else {
                interval
            };
            if owed >= MIN_SLEEP {
                thread::park_timeout(std::mem::take(&mut owed));
            }
        })?;
        self.connection = Some(connection);
        Ok(())
    }

    /// Waits after a failure, and returns whether to try again.
    fn pause(&mut self, what: &str, error: &io::Error) -> bool {
        let Signals { drain, stop, .. } = &*self.signals;
        if stop.load(Ordering::Relaxed) {
            return false;
        }
        if drain.load(Ordering::Relaxed) {
            tracing::warn!(task.id = %self.task, %error, "the end of a log is lost: its container is removed");
            return false;
        }
        if !std::mem::replace(&mut self.failing, true) {
            tracing::warn!(task.id = %self.task, collector = ?self.collector.address, %error, "{what}");
        }
        thread::park_timeout(self.collector.retry);
        !stop.load(Ordering::Relaxed)
    }
}
