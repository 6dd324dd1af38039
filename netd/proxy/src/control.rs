//! The commands of the daemon, and their transport: one length-prefixed message each way on a Unix socket.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use prost::Message;
use skep_proto::route::{self, Route};
use skep_proto::wire;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::access_log::{AccessLog, Queue, Text};
use crate::auth::Users;
use crate::backend::{Backend, Endpoint, Target};
use crate::context::{Config, Context};
use crate::cookies::Sticky;
use crate::options::Prepared;
use crate::rate_limit::RateLimit;
use crate::table::{Certificate, Entry, Table};
use crate::{check, forward_auth, metrics, server};

/// The size limit of a table: enough for tens of thousands of certificates.
pub const MAX_MESSAGE_BYTES: usize = 256 << 20;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Keeps a status small while all routes fail.
const MAX_FAILURES: usize = 1000;

/// A proxy. It accepts connections from its first table on.
pub struct Proxy {
    context: Arc<Context>,
    unstarted: Option<([TcpListener; 2], TlsAcceptor)>,
    accepting: JoinSet<()>,
    ports: Vec<u32>,
    version: u64,
    entries: BTreeMap<String, Arc<Entry>>,
    backends: BTreeMap<Endpoint, Arc<Backend>>,
    retired: Vec<Arc<Backend>>,
    access_log: Option<AccessLog>,
}

impl Proxy {
    /// Creates a proxy on the listeners for HTTP and HTTPS.
    ///
    /// # Errors
    /// Fails if TLS cannot be set up.
    pub fn new(listeners: [TcpListener; 2], config: Config) -> io::Result<Self> {
        let context = Arc::new(Context {
            table: Arc::default(),
            requests: Arc::new(Semaphore::new(config.max_requests)),
            stop: CancellationToken::new(),
            clients: TaskTracker::new(),
            config,
        });
        let ports = listeners
            .iter()
            .map(|it| Ok(u32::from(it.local_addr()?.port())));
        Ok(Self {
            ports: ports.collect::<io::Result<_>>()?,
            unstarted: Some((
                listeners,
                server::acceptor(&context).map_err(io::Error::other)?,
            )),
            context,
            accepting: JoinSet::new(),
            version: 0,
            entries: BTreeMap::new(),
            backends: BTreeMap::new(),
            retired: Vec::new(),
            access_log: None,
        })
    }

    /// Carries out a command. A task that is neither in the table nor reported as busy gets no more requests.
    pub async fn execute(&mut self, command: wire::ProxyCommand) -> wire::ProxyStatus {
        if let Some(query) = &command.access_log {
            self.collect_log();
            let page = self.access_log.as_ref().map(|log| log_page(log, query));
            return wire::ProxyStatus {
                access_log: page,
                ..Default::default()
            };
        }
        if command.stop {
            self.stop().await;
        }
        if let Some(table) = command.table
            && !self.is_stopped()
            && table.version != self.version
            && [0, self.version].contains(&table.base)
        {
            self.apply(table);
            if let Some((listeners, tls)) = self.unstarted.take() {
                self.accepting
                    .spawn(server::accept(self.context.clone(), listeners, tls));
            }
        }
        self.retired.retain(|it| it.is_busy());
        let mut status = wire::ProxyStatus {
            version: self.version,
            busy: self
                .retired
                .iter()
                .map(|it| it.endpoint.task.clone())
                .collect(),
            streaming: self.streaming_tasks(),
            starved: self.starved_services(),
            samples: self.samples(&command.sampled, command.probe),
            failures: self.failures(),
            ports: self.ports.clone(),
            release: skep_proto::version::full().to_owned(),
            ..Default::default()
        };
        if command.probe {
            status.unconnected = self.probe();
        }
        if command.check {
            self.check(&command.sampled);
        }
        if command.metrics {
            status.metrics = metrics::encode(
                self.entries
                    .iter()
                    .map(|(url, it)| (&**url, &*it.service, &*it.metrics)),
            );
        }
        status
    }

    /// Returns for how many seconds no task of a route, or of its authentication service, has accepted a connection.
    fn probe(&self) -> BTreeMap<String, u64> {
        let device = self.context.config.device.as_deref();
        let mut unconnected = BTreeMap::new();
        for (url, entry) in &self.entries {
            if let Some(time) = entry.balancer.probe(device) {
                unconnected.insert(url.clone(), time.as_secs());
            }
            let auth_service = entry.auth_service.as_ref();
            if let Some(time) = auth_service.and_then(|service| service.balancer.probe(device)) {
                unconnected.insert(format!("{url} forward-auth"), time.as_secs());
            }
        }
        unconnected
    }

    fn check(&self, sampled: &[String]) {
        let sampled = BTreeSet::from_iter(sampled);
        let is_sampled = |backend: &Backend| sampled.contains(&backend.endpoint.task);
        let device = self.context.config.device.as_deref();
        for entry in self.entries.values() {
            check::check(
                &entry.route,
                &entry.balancer.targets.load(),
                is_sampled,
                device,
            );
        }
    }

    fn streaming_tasks(&self) -> Vec<String> {
        let mut owes_response: BTreeMap<&String, bool> = BTreeMap::new();
        for backend in &self.retired {
            *owes_response.entry(&backend.endpoint.task).or_default() |= backend.owes_response();
        }
        owes_response.retain(|_, owes| !*owes);
        owes_response.into_keys().cloned().collect()
    }

    fn starved_services(&self) -> Vec<String> {
        let entries = self.entries.values();
        let starved = entries.filter(|entry| entry.balancer.is_starved());
        let services = BTreeSet::from_iter(starved.map(|entry| &entry.service));
        services.into_iter().cloned().collect()
    }

    fn failures(&self) -> BTreeMap<String, wire::RouteFailure> {
        let failures = self.entries.iter().filter_map(|(url, entry)| {
            for backend in entry.balancer.awaited() {
                crate::abandoned::report(&backend, &entry.metrics);
            }
            let failure = entry.metrics.last_failure()?;
            let failure = wire::RouteFailure {
                status: failure.status.as_u16().into(),
                age_seconds: failure.at.elapsed().as_secs(),
                cause: failure.cause,
            };
            Some((url.clone(), failure))
        });
        failures.take(MAX_FAILURES).collect()
    }

    /// Reports on tasks, each of which may have several ports.
    fn samples(&self, tasks: &[String], probes: bool) -> BTreeMap<String, wire::ResponseSample> {
        let tasks = BTreeSet::from_iter(tasks);
        let mut samples: BTreeMap<String, wire::ResponseSample> = BTreeMap::new();
        for (endpoint, backend) in &self.backends {
            if !tasks.contains(&endpoint.task) || backend.is_fallback.load(Relaxed) {
                continue;
            }
            let sum = samples.entry(endpoint.task.clone()).or_default();
            let counts = backend.sample.total();
            sum.requests += counts.requests;
            sum.errors += counts.errors;
            sum.refused += counts.refused;
            sum.reset += counts.reset;
            sum.unanswered += counts.unanswered;
            sum.pending += counts.pending;
            add_errors(sum, &backend.sample.errors.summary());

            match backend.open_for().map(wire::millis) {
                Some(open) if sum.closed_port == 0 => {
                    sum.port_ms = Some(sum.port_ms.map_or(open, |other| other.min(open)));
                }
                Some(_) => {}
                None => {
                    sum.closed_port = endpoint.address.port().into();
                    sum.port_ms = Some(wire::millis(backend.probed_for()));
                    if probes {
                        backend.probe(self.context.config.device.as_deref());
                    }
                }
            }
        }
        samples
    }

    fn apply(&mut self, change: wire::ProxyTable) {
        let mut table = Table {
            challenges: change.challenges,
            trusted: ranges(&change.trusted_proxies),
            proxy_protocol: ranges(&change.proxy_protocol),
            health_path: change.health_path,
            access_log: self.switch_log(change.access_log.is_some()),
            https_port: change.https_port,
            ..Table::default()
        };
        let old = self.entries.clone();
        if change.base == 0 {
            self.entries.clear();
        } else {
            table
                .certificates
                .clone_from(&self.context.table.load().certificates);
        }
        for host in &change.removed_certificates {
            table.certificates.remove(host);
        }
        table.certificates.extend(
            change
                .certificates
                .into_iter()
                .map(|(host, pem)| (host, Arc::new(Certificate::new(pem)))),
        );
        for url in change.removed_routes.iter().chain(change.routes.keys()) {
            self.entries.remove(url);
        }
        for (url, route) in change.routes {
            if let Some(entry) = self.entry(&url, route, old.get(&url)) {
                self.entries.insert(url, Arc::new(entry));
            }
        }
        let mut used = BTreeSet::new();
        for entry in self.entries.values() {
            table
                .hosts
                .entry(entry.route.host.clone())
                .or_default()
                .push(entry.clone());
            for balancer in entry.balancers() {
                let targets = balancer.targets.load();
                used.extend(targets.iter().map(|target| Arc::as_ptr(&target.backend)));
            }
        }
        self.context.table.store(Arc::new(table));
        self.version = change.version;
        for (url, entry) in old {
            if self
                .entries
                .get(&url)
                .is_none_or(|it| it.service != entry.service)
            {
                entry.balancer.expects_backends.store(false, Relaxed);
            }
        }
        for (_, backend) in self
            .backends
            .extract_if(.., |_, it| !used.contains(&Arc::as_ptr(it)))
        {
            backend.retire();
            self.retired.push(backend);
        }
    }

    fn entry(
        &mut self,
        url: &str,
        mut new: wire::ProxyRoute,
        old: Option<&Arc<Entry>>,
    ) -> Option<Entry> {
        // A route with an option of a later release answers 503, so that a wider route does not get its requests.
        let route = new.route.parse::<Route>().or_else(|_| {
            new.backends.clear();
            format!("{},port=1,wait=0s", url.replacen("https:", "http:", 1)).parse()
        });
        let (route, old) = (route.ok()?, old.filter(|it| it.service == new.service));
        let (balancer, metrics) = old
            .map(|it| (it.balancer.clone(), it.metrics.clone()))
            .unwrap_or_default();
        balancer.set_targets(self.targets(new.backends, route.strip));
        balancer
            .expects_backends
            .store(new.expects_backends, Relaxed);

        let auth_service = route.options.forward_auth.as_ref().map(|auth| {
            let mut service = Box::<Entry>::default();
            service.route.wait = route.wait.min(forward_auth::WAIT);
            // Requests that wait for the same service get its new tasks.
            let old = old.filter(|old| old.route.options.forward_auth.as_ref() == Some(auth));
            if let Some(old) = old.and_then(|old| old.auth_service.as_ref()) {
                service.balancer = old.balancer.clone();
            }
            service
                .balancer
                .set_targets(self.targets(new.auth_backends, false));
            service.balancer.expects_backends.store(true, Relaxed);
            service
        });
        // An error does not wait for a task that has its page.
        let page_service = route.options.error_page.address.as_ref().map(|_| {
            let service = Box::<Entry>::default();
            service
                .balancer
                .set_targets(self.targets(new.page_backends, false));
            service
        });
        let rate_limit = route.options.rate_limit().map(|limit| {
            let old = old.filter(|old| old.route.options.rate_limit() == Some(limit));
            old.and_then(|old| old.rate_limit.clone())
                .unwrap_or_else(|| Arc::new(RateLimit::new(limit)))
        });
        Some(Entry {
            rate_limit,
            url: url.to_owned(),
            users: route
                .has_users()
                .then(|| Users::new(&new.users, &route.options.users)),
            prepared: Prepared::new(&route)?,
            auth_service,
            page_service,
            sticky: Sticky::of(&route, &new.service),
            is_http_only: new.is_http_only,
            route,
            service: new.service,
            balancer,
            metrics,
        })
    }

    fn targets(&mut self, backends: Vec<wire::ProxyBackend>, strip: bool) -> Vec<Target> {
        // A task's former ports follow its own.
        let mut own: Option<Arc<Backend>> = None;
        let targets = backends.into_iter().filter_map(|it| {
            let endpoint = Endpoint {
                task: it.task,
                address: it.address.parse().ok()?,
                h2c: it.h2c,
            };
            let backend = self
                .backends
                .entry(endpoint)
                .or_insert_with_key(|it| Arc::new(Backend::new(it.clone())));
            backend.trial_requests.store(it.trial_requests, Relaxed);
            backend.is_fallback.store(it.is_fallback, Relaxed);
            if !it.is_fallback {
                own = Some(backend.clone());
            }
            let new_port = own
                .as_ref()
                .filter(|own| it.is_fallback && own.endpoint.task == backend.endpoint.task);
            Some(Target {
                backend: backend.clone(),
                strip: it.strip.unwrap_or(strip),
                new_port: new_port.cloned(),
            })
        });
        targets.collect()
    }

    /// Starts the access log or drops it, and returns its queue.
    fn switch_log(&mut self, is_on: bool) -> Option<Arc<Queue>> {
        self.access_log = is_on.then(|| self.access_log.take().unwrap_or_else(AccessLog::new));
        self.access_log.as_ref().map(|log| log.queue.clone())
    }

    pub(crate) fn logs_requests(&self) -> bool {
        self.access_log.is_some()
    }

    pub(crate) fn collect_log(&mut self) {
        if let Some(log) = &mut self.access_log {
            log.collect();
        }
    }

    /// Closes the ports and drops the table. Requests in flight continue.
    pub(crate) async fn stop(&mut self) {
        self.context.stop.cancel();
        self.accepting.shutdown().await;
        self.unstarted = None;
        self.ports.clear();
        self.apply(wire::ProxyTable::default());
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.context.stop.is_cancelled()
    }

    pub(crate) fn has_clients(&self) -> bool {
        !self.context.clients.is_empty()
    }

    /// Call it once a second.
    pub(crate) fn tick(&self) {
        self.backends.values().for_each(|it| it.tick());
    }

    pub(crate) async fn respond(&mut self, mut stream: UnixStream) -> io::Result<()> {
        let command = timeout(CALL_TIMEOUT, read(&mut stream)).await??;
        let status = self.execute(command).await;
        timeout(CALL_TIMEOUT, write(&mut stream, &status)).await?
    }
}

fn ranges(texts: &[String]) -> Vec<ipnet::IpNet> {
    texts
        .iter()
        .filter_map(|text| route::range(text).ok())
        .collect()
}

fn log_page(log: &AccessLog, query: &wire::AccessLogQuery) -> wire::AccessLogPage {
    let tail = query.tail.map(|tail| tail as usize);
    let page = log.read(query.from, &query.host, tail, query.limit as usize);
    let entries = page.records.iter().map(|record| wire::AccessLogEntry {
        time_ms: wire::millis(record.since_epoch),
        client: record
            .client
            .map(|client| client.to_string())
            .unwrap_or_default(),
        method: record.escaped(Text::Method),
        host: record.escaped(Text::Host),
        target: record.escaped(Text::Target),
        protocol: format!("{:?}", record.version),
        status: record.status.into(),
        bytes: record.bytes,
        duration_us: record.took.as_micros().try_into().unwrap_or(u64::MAX),
        route: record.escaped(Text::Route),
        service: record.escaped(Text::Service),
        task: record.escaped(Text::Task),
        user_agent: record.escaped(Text::UserAgent),
        cause: record.escaped(Text::Cause),
    });
    wire::AccessLogPage {
        entries: entries.collect(),
        next: page.next,
        end: page.end,
        lost: page.lost,
        ..Default::default()
    }
}

/// Sends a command to the proxy that listens on `socket`. Returns `None` if none does.
///
/// # Errors
/// Fails if the proxy does not respond.
pub async fn call(
    socket: &Path,
    command: &wire::ProxyCommand,
) -> io::Result<Option<wire::ProxyStatus>> {
    let mut stream = match UnixStream::connect(socket).await {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused
            ) =>
        {
            return Ok(None);
        }
        stream => stream?,
    };
    timeout(CALL_TIMEOUT, write(&mut stream, command)).await??;
    timeout(CALL_TIMEOUT, read(&mut stream)).await?.map(Some)
}

/// Stops the proxy that listens on `socket`, and returns its last status.
///
/// # Errors
/// As [`call`].
pub async fn stop(socket: &Path) -> io::Result<Option<wire::ProxyStatus>> {
    let command = wire::ProxyCommand {
        stop: true,
        ..Default::default()
    };
    call(socket, &command).await
}

async fn write(stream: &mut UnixStream, message: &impl Message) -> io::Result<()> {
    let bytes = message.encode_to_vec();
    stream
        .write_u32(bytes.len().try_into().map_err(io::Error::other)?)
        .await?;
    stream.write_all(&bytes).await
}

async fn read<M: Message + Default>(stream: &mut UnixStream) -> io::Result<M> {
    let length = stream.read_u32().await? as usize;
    if length > MAX_MESSAGE_BYTES {
        return Err(io::Error::other("the message is too large"));
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    M::decode(&*bytes).map_err(io::Error::other)
}

/// A task may have several ports.
fn add_errors(sum: &mut wire::ResponseSample, port: &crate::errors::Summary) {
    sum.recent_responses += port.responses;
    sum.recent_errors += port.errors;
    sum.is_unavailable |= port.is_unavailable;
    sum.failed_before |= port.failed_before;
    sum.check_failed_before |= port.check_failed_before;
    sum.check_status = sum.check_status.max(port.check_status.into());
}
