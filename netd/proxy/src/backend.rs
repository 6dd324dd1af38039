//! The tasks behind a route: choosing one, counting its requests and keeping connections to it.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::net::{TcpSocket, TcpStream};
use tokio_util::sync::CancellationToken;

use crate::cookies::TaskKey;
use crate::errors::Baseline;
use crate::request_body::RequestBody;
use crate::sample::Sample;
use crate::socket::TaskSocket;

/// Allows for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Servers close idle connections after as little as 2 s. A request that cannot be repeated must not meet that.
const FRESH: Duration = Duration::from_secs(1);
/// Some servers, such as uWSGI, close each connection after its response without saying so. They have done that by then.
const SETTLED: Duration = Duration::from_millis(250);
const MAX_IDLE_CONNECTIONS: usize = 256;
/// A login may set many cookies. hyper reserves memory for each header of each response.
const MAX_RESPONSE_HEADERS: usize = 500;
/// How many backends are compared for a request.
const CHOICES: usize = 4;
/// For how many seconds others are preferred after a failure.
const PENALTY_SECONDS: u8 = 3;

/// A backend of one route.
pub(crate) struct Target {
    pub backend: Arc<Backend>,
    /// Whether the route's prefix is removed for this task's version.
    pub strip: bool,
    /// If this is a former port of a task, the task's backend on its new port.
    pub new_port: Option<Arc<Backend>>,
}

impl Target {
    fn lease(&self) -> Option<Lease> {
        // Counted first: either `is_busy` sees this request, or this sees the retirement.
        self.backend.requests.fetch_add(1, SeqCst);
        let lease = Lease {
            backend: self.backend.clone(),
            strip: self.strip,
            has_response: false,
        };
        (!self.backend.retired.load(SeqCst)).then_some(lease)
    }

    /// A former port may be the wrong one, so it serves only while the new port has done nothing but refuse.
    fn is_superseded(&self) -> bool {
        self.new_port
            .as_ref()
            .is_some_and(|new| new.open_for().is_some() || new.penalty.load(Relaxed) == 0)
    }
}

#[derive(Default)]
pub(crate) struct Balancer {
    pub targets: ArcSwap<Vec<Target>>,
    pub expects_backends: AtomicBool,
    next: AtomicUsize,
    /// Whether a request has come since the last target went.
    has_missed: AtomicBool,
    baseline: Mutex<Baseline>,
}

impl Balancer {
    pub fn set_targets(&self, targets: Vec<Target>) {
        let mut baseline = self.baseline.lock();
        baseline.update((self.targets.load().iter()).map(|target| &target.backend.sample.errors));
        for target in &targets {
            target.backend.sample.errors.inherit(*baseline);
        }

        self.has_missed.fetch_and(targets.is_empty(), Relaxed);
        self.targets.store(Arc::new(targets));
    }

    /// Whether requests have found no target, although one is expected.
    pub fn is_starved(&self) -> bool {
        self.has_missed.load(Relaxed)
            && self.expects_backends.load(Relaxed)
            && self.targets.load().is_empty()
    }

    /// Picks the least busy of the next few backends, so one that has gone silent soon gets no more requests. That would
    /// hide a bad version from its error rate, so a task on trial keeps its turn, except in a retry.
    pub fn pick(&self, is_retry: bool) -> Option<Lease> {
        let targets = self.targets.load();
        let Some(turn) = self.next.fetch_add(1, Relaxed).checked_rem(targets.len()) else {
            self.has_missed.store(true, Relaxed);
            return None;
        };
        let (before, after) = targets.split_at(turn);
        let in_turn = || {
            after
                .iter()
                .chain(before)
                .filter(|target| !target.is_superseded())
        };
        let working = in_turn().filter(|target| target.backend.penalty.load(Relaxed) == 0);
        let least_busy = working
            .take(CHOICES)
            .min_by_key(|target| target.backend.requests.load(Relaxed));
        let on_trial = after
            .first()
            .filter(|target| !is_retry && target.backend.needs_requests());
        on_trial
            .or(least_busy)
            .or_else(|| in_turn().next())?
            .lease()
    }

    /// Picks the task of a sticky cookie. The failure of another client's request is no reason to lose a session.
    pub fn pick_task(&self, task: TaskKey) -> Option<Lease> {
        let targets = self.targets.load();
        // A former port follows the task's own, and is in use unless it is superseded.
        targets
            .iter()
            .rfind(|target| target.backend.key == task && !target.is_superseded())?
            .lease()
    }

    /// Returns the backends for which a request waits.
    pub fn awaited(&self) -> Vec<Arc<Backend>> {
        let targets = self.targets.load();
        let backends = targets.iter().map(|target| &target.backend);
        backends
            .filter(|backend| backend.owes_response())
            .cloned()
            .collect()
    }

    /// Starts a connection to the next backend, unless one accepts connections. Returns for how long none has.
    pub fn probe(&self, device: Option<&str>) -> Option<Duration> {
        let targets = self.targets.load();
        let backends = || targets.iter().map(|target| &target.backend);
        if backends().any(|backend| backend.open_for().is_some() && backend.closed_for().is_none())
        {
            return None;
        }
        let next = self.next.fetch_add(1, Relaxed).checked_rem(targets.len())?;
        targets[next].backend.probe(device);
        backends()
            .map(|backend| backend.closed_for().unwrap_or_else(|| backend.probed_for()))
            .min()
    }
}

/// A request in flight to a backend.
pub(crate) struct Lease {
    pub backend: Arc<Backend>,
    pub strip: bool,
    has_response: bool,
}

impl Lease {
    /// Notes that the head of the response has arrived.
    pub fn start_response(&mut self) {
        self.has_response = true;
        self.backend.responses.fetch_add(1, Relaxed);
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.has_response {
            self.backend.responses.fetch_sub(1, Relaxed);
        }
        self.backend.requests.fetch_sub(1, SeqCst);
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Endpoint {
    pub task: String,
    pub address: SocketAddr,
    pub h2c: bool,
}

pub(crate) struct Backend {
    pub endpoint: Endpoint,
    pub key: TaskKey,
    pub sample: Sample,
    /// How many requests its sample needs to decide an update; 0 if it decides none.
    pub trial_requests: AtomicU64,
    /// It is its task's former port, and says nothing about the new one.
    pub is_fallback: AtomicBool,
    requests: AtomicUsize,
    /// Those of `requests` whose response has begun.
    responses: AtomicUsize,
    retired: AtomicBool,
    /// Tells its connections of `retired`.
    retirement: CancellationToken,
    penalty: AtomicU8,
    first_accepted: OnceLock<Instant>,
    /// Since when its connections fail, after it had accepted one.
    closed_since: Mutex<Option<Instant>>,
    is_probing: AtomicBool,
    first_probe: OnceLock<Instant>,
    /// Whether the last reuse of a connection worked.
    keeps_connections: AtomicBool,
    idle: Mutex<Vec<(Connection, Instant)>>,
}

/// It carries one request at a time.
pub(crate) struct Connection {
    sender: Sender,
    /// Whether the task may leave data unread. Otherwise a few seconds without an acknowledgement mean a lost node.
    streams: bool,
    /// The thread that drives it, and the only one that reuses it.
    thread: ThreadId,
    /// For how long it was idle before this request; `None` if it is new.
    pub idled: Option<Duration>,
}

enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    Http2(http2::SendRequest<RequestBody>),
}

impl Connection {
    pub async fn send(
        &mut self,
        request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, Box<TrySendError<Request<RequestBody>>>> {
        let sent = match &mut self.sender {
            Sender::Http1(it) => it.try_send_request(request).await,
            Sender::Http2(it) => it.try_send_request(request).await,
        };
        sent.map_err(Box::new)
    }

    fn is_ready(&self) -> bool {
        match &self.sender {
            Sender::Http1(it) => it.is_ready(),
            Sender::Http2(it) => it.is_ready(),
        }
    }
}

impl Backend {
    pub fn new(endpoint: Endpoint) -> Self {
        Self {
            key: TaskKey::of(&endpoint.task),
            endpoint,
            sample: Sample::default(),
            trial_requests: AtomicU64::new(0),
            is_fallback: AtomicBool::new(false),
            requests: AtomicUsize::new(0),
            responses: AtomicUsize::new(0),
            retired: AtomicBool::new(false),
            retirement: CancellationToken::new(),
            penalty: AtomicU8::new(0),
            first_accepted: OnceLock::new(),
            closed_since: Mutex::default(),
            is_probing: AtomicBool::new(false),
            first_probe: OnceLock::new(),
            keeps_connections: AtomicBool::new(false),
            idle: Mutex::default(),
        }
    }

    /// Gives it no more requests.
    pub fn retire(&self) {
        self.retired.store(true, SeqCst);
        self.retirement.cancel();
        self.idle.lock().clear();
    }

    pub fn is_busy(&self) -> bool {
        self.requests.load(SeqCst) > 0
    }

    /// Whether a request still waits for the head of its response.
    pub fn owes_response(&self) -> bool {
        self.requests.load(SeqCst) > self.responses.load(Relaxed)
    }

    pub fn is_on_trial(&self) -> bool {
        self.trial_requests.load(Relaxed) > 0
    }

    /// Whether its requests are timed. Any update fails if its new tasks serve none.
    pub fn is_watched(&self) -> bool {
        self.is_on_trial() || !self.sample.has_served()
    }

    fn needs_requests(&self) -> bool {
        let had = || self.sample.ended().requests + self.requests.load(Relaxed) as u64;
        self.is_on_trial() && self.open_for().is_some() && had() < self.trial_requests.load(Relaxed)
    }

    /// The time since it first accepted a connection.
    pub fn open_for(&self) -> Option<Duration> {
        self.first_accepted.get().map(Instant::elapsed)
    }

    fn closed_for(&self) -> Option<Duration> {
        self.closed_since.lock().as_ref().map(Instant::elapsed)
    }

    /// The time since the first call of this.
    pub fn probed_for(&self) -> Duration {
        self.first_probe.get_or_init(Instant::now).elapsed()
    }

    /// Starts a connection, whose success shows in [`Backend::open_for`].
    pub fn probe(self: &Arc<Self>, device: Option<&str>) {
        // Many routes may share a backend.
        if !self.is_probing.swap(true, Relaxed) {
            let (backend, device) = (self.clone(), device.map(str::to_owned));
            tokio::spawn(async move {
                let _ = backend.open(device.as_deref()).await;
                backend.is_probing.store(false, Relaxed);
            });
        }
    }

    /// Makes requests prefer other backends. Returns whether they did already.
    pub fn penalize(&self) -> bool {
        self.idle.lock().clear();
        self.penalty.swap(PENALTY_SECONDS, Relaxed) > 0
    }

    /// Call it once a second.
    pub fn tick(&self) {
        let _ = self
            .penalty
            .try_update(Relaxed, Relaxed, |it| it.checked_sub(1));
        self.idle
            .lock()
            .retain(|(it, since)| it.is_ready() && since.elapsed() < IDLE_TIMEOUT);
        self.sample.tick();
    }

    /// Notes that a request on `connection` got a response.
    pub fn note_response(&self, connection: &Connection) {
        if connection.idled.is_some() {
            self.keeps_connections.store(true, Relaxed);
        }
    }

    /// Notes that a request on `connection` got none. Returns whether the task may only have closed an idle connection.
    pub fn note_closed(&self, connection: &Connection) -> bool {
        connection
            .idled
            .is_some_and(|idled| !self.keeps_connections.swap(false, Relaxed) || idled >= FRESH)
    }

    pub fn reuse(&self, streams: bool, is_repeatable: bool) -> Option<Connection> {
        let may_close = !is_repeatable && !self.keeps_connections.load(Relaxed);
        let (thread, mut idle) = (thread::current().id(), self.idle.lock());
        let at = idle.iter().rposition(|(connection, since)| {
            connection.thread == thread
                && connection.streams == streams
                && connection.is_ready()
                && !(may_close && since.elapsed() < SETTLED)
        })?;
        let (mut connection, since) = idle.remove(at);
        let idled = since.elapsed();
        connection.idled = Some(idled);
        (is_repeatable || idled < FRESH).then_some(connection)
    }

    pub fn keep(&self, connection: Connection) {
        let mut idle = self.idle.lock();
        // A full pool must let its oldest connection settle.
        if idle.len() == MAX_IDLE_CONNECTIONS && idle[0].1.elapsed() >= FRESH {
            idle.remove(0);
        }
        if idle.len() < MAX_IDLE_CONNECTIONS && !self.retired.load(SeqCst) {
            idle.push((connection, Instant::now()));
        }
    }

    async fn open(&self, device: Option<&str>) -> io::Result<TcpStream> {
        let socket = TcpSocket::new_v4()?;
        if let Some(device) = device {
            socket.bind_device(Some(device.as_bytes()))?;
        }
        let connected =
            tokio::time::timeout(CONNECT_TIMEOUT, socket.connect(self.endpoint.address)).await;
        let connected = connected.map_err(io::Error::from).flatten();
        if connected.is_ok() {
            self.first_accepted.get_or_init(Instant::now);
            *self.closed_since.lock() = None;
        } else if self.open_for().is_some() {
            self.closed_since.lock().get_or_insert_with(Instant::now);
        }
        connected
    }

    pub async fn connect(&self, device: Option<&str>, streams: bool) -> io::Result<Connection> {
        let stream = self.open(device).await?;
        let io = TokioIo::new(if streams {
            TaskSocket::for_streams(stream, &self.retirement)?
        } else {
            TaskSocket::new(stream)?
        });
        // The tasks end with their sender and its last response.
        let sender = if self.endpoint.h2c {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder
                .initial_stream_window_size(4 * BUFFER_BYTES)
                .max_send_buf_size(BUFFER_BYTES as usize)
                .max_header_list_size(BUFFER_BYTES);
            let (sender, connection) = builder.handshake(io).await.map_err(io::Error::other)?;
            tokio::spawn(connection);
            Sender::Http2(sender)
        } else {
            let mut builder = http1::Builder::new();
            builder
                .max_buf_size(BUFFER_BYTES as usize)
                .max_headers(MAX_RESPONSE_HEADERS)
                .title_case_headers(true);
            let (sender, connection) = builder.handshake(io).await.map_err(io::Error::other)?;
            tokio::spawn(connection.with_upgrades());
            Sender::Http1(sender)
        };
        Ok(Connection {
            sender,
            streams,
            thread: thread::current().id(),
            idled: None,
        })
    }
}

/// The limit of the head of a request or response, and of each buffer for a body.
pub(crate) const BUFFER_BYTES: u32 = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_backend_that_has_stopped_listening_is_probed_again() {
        // A socket that is only bound keeps the port, and refuses connections.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let endpoint = Endpoint {
            task: "web".to_owned(),
            address: socket.local_addr().unwrap(),
            h2c: false,
        };
        let backend = Arc::new(Backend::new(endpoint));
        backend.first_accepted.set(Instant::now()).unwrap();
        let balancer = Balancer::default();
        balancer.set_targets(vec![Target {
            backend: backend.clone(),
            strip: false,
            new_port: None,
        }]);
        assert_eq!(balancer.probe(None), None);

        backend.open(None).await.unwrap_err();
        assert!(balancer.probe(None).is_some());

        let _listener = socket.listen(8).unwrap();
        backend.open(None).await.unwrap();
        assert_eq!(balancer.probe(None), None);
    }
}
