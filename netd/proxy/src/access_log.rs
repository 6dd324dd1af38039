//! The access log. Requests hand their entries to a queue without waiting, and the control loop keeps the latest in memory.

use std::collections::VecDeque;
use std::fmt::Write;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant, SystemTime};

use http::header::{HOST, USER_AGENT};
use http::{HeaderValue, Request, Response, Version};
use hyper::body::Incoming;
use parking_lot::Mutex;

use crate::body::{Cause, ResponseBody, UpgradedBy};

/// How often the queue is emptied.
pub(crate) const COLLECT_INTERVAL: Duration = Duration::from_millis(50);
/// Enough for 300,000 requests a second.
const QUEUE_ENTRIES: usize = 16_384;
/// The memory for the entries that are kept.
const KEPT_BYTES: usize = 16 << 20;
/// The status of a request whose client has left, as nginx logs it.
const CLIENT_LEFT: u16 = 499;

/// The texts of an entry, in the order in which they are stored.
#[derive(Clone, Copy)]
pub(crate) enum Text {
    Method,
    Host,
    Target,
    UserAgent,
    Route,
    Service,
    Task,
    Cause,
}

impl Text {
    /// Longer texts are cut.
    fn max_bytes(self) -> usize {
        match self {
            Self::Target => 1024,
            Self::Method => 32,
            _ => 256,
        }
    }
}

#[derive(Default)]
pub(crate) struct Record {
    pub number: u64,
    pub since_epoch: Duration,
    pub took: Duration,
    pub client: Option<IpAddr>,
    pub version: Version,
    pub status: u16,
    pub bytes: u64,
    /// One allocation for all. A copy, because a request's own values would keep its whole buffer.
    texts: Vec<u8>,
    spans: [(usize, usize); 8],
}

impl Record {
    fn set(&mut self, text: Text, bytes: &[u8]) {
        let start = self.texts.len();
        self.texts
            .extend_from_slice(&bytes[..bytes.len().min(text.max_bytes())]);
        self.spans[text as usize] = (start, self.texts.len());
    }

    fn raw(&self, text: Text) -> &[u8] {
        let (start, end) = self.spans[text as usize];
        &self.texts[start..end]
    }

    /// A text in printable ASCII, which can neither end a quoted field nor start a line.
    pub fn escaped(&self, text: Text) -> String {
        let mut escaped = String::new();
        for byte in self.raw(text) {
            if escaped.len() >= text.max_bytes() {
                break;
            }
            if matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\') {
                escaped.push(char::from(*byte));
            } else {
                let _ = write!(escaped, "\\x{byte:02X}");
            }
        }
        escaped
    }

    fn is_for(&self, wanted: &str) -> bool {
        if wanted.is_empty() {
            return true;
        }
        let host = str::from_utf8(self.raw(Text::Host)).unwrap_or_default();
        let host = host
            .split(':')
            .next()
            .unwrap_or_default()
            .trim_end_matches('.');
        match wanted.strip_prefix("*.") {
            Some(parent) => host
                .split_once('.')
                .is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent)),
            None => host.eq_ignore_ascii_case(wanted),
        }
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.texts.capacity()
    }
}

/// Where requests put their entries.
pub(crate) struct Queue {
    sender: SyncSender<Record>,
    dropped: AtomicU64,
}

/// The entry of a request in flight. It is written when it is dropped, so also if the client leaves.
pub(crate) struct Pending {
    record: Record,
    start: Instant,
    queue: Arc<Queue>,
}

fn since_epoch() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

impl Pending {
    pub fn start(
        queue: &Arc<Queue>,
        request: &Request<Incoming>,
        client: Option<IpAddr>,
    ) -> Box<Self> {
        let mut record = Record {
            since_epoch: since_epoch(),
            client,
            version: request.version(),
            status: CLIENT_LEFT,
            texts: Vec::with_capacity(256),
            ..Record::default()
        };
        let (uri, headers) = (request.uri(), request.headers());
        let authority = uri
            .authority()
            .map(|authority| authority.as_str().as_bytes());
        let host = authority.or_else(|| headers.get(HOST).map(HeaderValue::as_bytes));
        let agent = headers.get(USER_AGENT).map(HeaderValue::as_bytes);
        record.set(Text::Method, request.method().as_str().as_bytes());
        record.set(Text::Host, host.unwrap_or_default());
        record.set(
            Text::Target,
            uri.path_and_query()
                .map_or("", |target| target.as_str())
                .as_bytes(),
        );
        record.set(Text::UserAgent, agent.unwrap_or_default());
        Box::new(Self {
            record,
            start: Instant::now(),
            queue: queue.clone(),
        })
    }

    pub fn note_route(&mut self, url: &str, service: &str) {
        self.record.set(Text::Route, url.as_bytes());
        self.record.set(Text::Service, service.as_bytes());
    }

    pub fn note_response(&mut self, response: &Response<ResponseBody>) {
        self.record.status = response.status().as_u16();
        match (response.extensions().get::<Cause>(), response.body()) {
            (Some(Cause(cause)), _) => self.note_cause(cause),
            (None, ResponseBody::Own(Some(text))) => {
                self.record.set(Text::Cause, text.trim_ascii())
            }
            (None, ResponseBody::Own(None)) => {
                if let Some(UpgradedBy(task)) = response.extensions().get() {
                    self.record.set(Text::Task, task.as_bytes());
                }
            }
            (None, ResponseBody::Relayed(body)) => {
                self.record
                    .set(Text::Task, body.lease.backend.endpoint.task.as_bytes());
            }
        }
    }

    pub fn note_cause(&mut self, cause: &str) {
        self.record.set(Text::Cause, cause.as_bytes());
    }

    pub fn count(&mut self, bytes: usize) {
        self.record.bytes += bytes as u64;
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.record.took = self.start.elapsed();
        if self
            .queue
            .sender
            .try_send(std::mem::take(&mut self.record))
            .is_err()
        {
            self.queue.dropped.fetch_add(1, Relaxed);
        }
    }
}

/// The latest entries. Each has the next number, and one that was dropped leaves a gap.
pub(crate) struct AccessLog {
    pub queue: Arc<Queue>,
    /// Never locked: the mutex only makes the proxy `Sync`.
    receiver: Mutex<Receiver<Record>>,
    kept: VecDeque<Record>,
    kept_bytes: usize,
    /// The microseconds since 1970 at the start, so that the numbers of the next process are higher.
    first: u64,
    end: u64,
}

/// A part of the log.
pub(crate) struct Page<'a> {
    pub records: Vec<&'a Record>,
    pub next: u64,
    pub end: u64,
    pub lost: u64,
}

impl AccessLog {
    pub fn new() -> Self {
        let (sender, receiver) = sync_channel(QUEUE_ENTRIES);
        let first = u64::try_from(since_epoch().as_micros()).unwrap_or(0).max(1);
        Self {
            queue: Arc::new(Queue {
                sender,
                dropped: AtomicU64::new(0),
            }),
            receiver: Mutex::new(receiver),
            kept: VecDeque::new(),
            kept_bytes: 0,
            first,
            end: first,
        }
    }

    /// Takes over what is in the queue.
    pub fn collect(&mut self) {
        for mut record in self.receiver.get_mut().try_iter().take(QUEUE_ENTRIES) {
            record.number = self.end;
            self.end += 1;
            self.kept_bytes += record.size();
            self.kept.push_back(record);
            while self.kept_bytes > KEPT_BYTES
                && let Some(oldest) = self.kept.pop_front()
            {
                self.kept_bytes -= oldest.size();
            }
        }
        self.end += self.queue.dropped.swap(0, Relaxed);
    }

    /// Returns up to `limit` entries for `host` from the number `from` on. If that is 0, they start `tail` before the end.
    pub fn read(&self, from: u64, host: &str, tail: Option<usize>, limit: usize) -> Page<'_> {
        let oldest = self.kept.front().map_or(self.end, |record| record.number);
        let start = match (from, tail) {
            (0, None) => oldest,
            (0, Some(tail)) => {
                let newest_first = self.kept.iter().rev().filter(|record| record.is_for(host));
                newest_first
                    .take(tail)
                    .last()
                    .map_or(self.end, |record| record.number)
            }
            _ if (self.first..=self.end).contains(&from) => from,
            // The number is one of an earlier process.
            _ => self.first,
        };

        let (mut records, mut next, mut seen) = (Vec::new(), self.end, 0);
        for record in self
            .kept
            .range(self.kept.partition_point(|record| record.number < start)..)
        {
            if records.len() == limit {
                next = record.number;
                break;
            }
            seen += 1;
            records.extend(record.is_for(host).then_some(record));
        }
        Page {
            records,
            next,
            end: self.end,
            lost: next - start - seen,
        }
    }
}
