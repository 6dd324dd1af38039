//! Sends a request to a task, and to another one as long as it cannot have had an effect.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use http::header::{EXPECT, HOST, TRANSFER_ENCODING, UPGRADE};
use http::uri::PathAndQuery;
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version};
use hyper::body::{Body, Incoming};
use hyper_util::rt::TokioIo;
use skep_proto::error::with_causes;
use tokio::sync::OwnedSemaphorePermit;

use crate::abandoned::Waiting;
use crate::backend::{Backend, Connection, Lease};
use crate::body::{Activity, Cause, Relayed, ResponseBody, UpgradedBy, respond};
use crate::context::Context;
use crate::cookies::TaskKey;
use crate::headers::{PREFIX, remove_hop_by_hop};
use crate::path::{has_dot_segment, normalized};
use crate::request_body::{ClientError, RequestBody};
use crate::sample::{Fault, Watch};
use crate::table::Entry;

/// A body up to this size fits into the receive buffer of a task that does not read it yet.
const SMALL_BODY_BYTES: u64 = 16 << 10;
/// How often a safe request is sent again. It may be what crashes the tasks.
const MAX_REPEATS: u32 = 2;
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(250);
/// A request counts as unanswered after the route's `wait`, or after this if that is longer.
const MIN_RESPONSE_TIME: Duration = Duration::from_secs(10);

/// Why a request has no response of a task.
pub(crate) struct Failure {
    pub status: StatusCode,
    pub text: &'static str,
    /// For the administrator, and not for the client to see.
    pub cause: Option<String>,
}

impl Failure {
    /// Records the cause, and returns the response.
    pub fn respond(self, entry: &Entry) -> Response<ResponseBody> {
        let mut response = respond(self.status, self.text);
        if let Some(cause) = self.cause {
            entry.metrics.note_failure(self.status, cause.clone());
            response.extensions_mut().insert(Cause(cause));
        }
        response
    }
}

const INVALID_URL: Failure = Failure {
    status: StatusCode::BAD_REQUEST,
    text: "the URL is invalid\n",
    cause: None,
};

fn bad_gateway(backend: &Backend, cause: &str) -> Failure {
    Failure {
        status: StatusCode::BAD_GATEWAY,
        text: "the task gave no valid response\n",
        cause: Some(format!("task {}: {cause}", backend.endpoint.task)),
    }
}

pub(crate) async fn forward(
    context: &Context,
    entry: &Entry,
    mut request: Request<Incoming>,
    activity: &Arc<Activity>,
    permit: OwnedSemaphorePermit,
) -> Response<ResponseBody> {
    let upgrade = request
        .headers()
        .contains_key(UPGRADE)
        .then(|| hyper::upgrade::on(&mut request));
    // A gRPC stream may be silent for any time.
    let timeout = (!entry.route.h2c).then_some(context.config.client_timeout);
    let mut request = request.map(|body| RequestBody::new(body, timeout));
    pass_expectation(&mut request, entry);
    let sticky = entry.sticky.as_ref();
    let preferred = sticky.and_then(|sticky| sticky.read(request.headers()));
    let (mut response, connection, mut lease) =
        match exchange(context, entry, request, preferred).await {
            Ok(exchanged) => exchanged,
            Err(failure) => return failure.respond(entry),
        };
    if let Some(sticky) = sticky.filter(|_| preferred != Some(lease.backend.key)) {
        sticky.write(lease.backend.key, response.headers_mut());
    }
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return relay(response, connection, lease, activity, Some(permit));
    }

    let Some(client) = upgrade else {
        lease.backend.sample.record(Some(Fault::Reset));
        return bad_gateway(&lease.backend, "it switched protocols unasked").respond(entry);
    };
    lease.backend.sample.record(None);
    lease.start_response();
    *response.version_mut() = Version::HTTP_11;
    let upgraded_by = UpgradedBy(lease.backend.endpoint.task.clone());
    response.extensions_mut().insert(upgraded_by);
    let task = hyper::upgrade::on(&mut response);
    context.clients.spawn(async move {
        if let Ok((client, task)) = tokio::try_join!(client, task) {
            // Either side may reset its connection.
            let _ =
                tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(task))
                    .await;
        }
        drop((lease, permit));
    });
    response.map(|_| ResponseBody::Own(None))
}

/// Lets the task decide on `Expect: 100-continue`. hyper has interim responses only in HTTP/1.1.
fn pass_expectation(request: &mut Request<RequestBody>, entry: &Entry) {
    let Some(expectation) = request.headers().get(EXPECT) else {
        return;
    };
    let is_passed = expectation.as_bytes().eq_ignore_ascii_case(b"100-continue")
        && request.version() == Version::HTTP_11
        && !request.body().is_end_stream()
        && !entry.route.h2c;
    if is_passed {
        RequestBody::await_continue(request);
    } else {
        request.headers_mut().remove(EXPECT);
    }
}

/// Turns the response of a task into one for the client.
pub(crate) fn relay(
    mut response: Response<Incoming>,
    connection: Connection,
    mut lease: Lease,
    activity: &Arc<Activity>,
    permit: Option<OwnedSemaphorePermit>,
) -> Response<ResponseBody> {
    let is_error = response.status().is_server_error();
    if is_error {
        lease.backend.sample.errors.note_error(response.status());
    }
    lease
        .backend
        .sample
        .record(is_error.then_some(Fault::Status));
    lease.start_response();

    *response.version_mut() = Version::HTTP_11;
    remove_hop_by_hop(response.headers_mut());
    response.map(|inner| {
        ResponseBody::Relayed(Relayed {
            inner,
            connection: Some(connection),
            lease,
            is_error,
            activity: activity.clone(),
            waiting: None,
            permit,
        })
    })
}

pub(crate) async fn exchange(
    context: &Context,
    entry: &Entry,
    mut request: Request<RequestBody>,
    preferred: Option<TaskKey>,
) -> Result<(Response<Incoming>, Connection, Lease), Failure> {
    let address = Address::of(&request).ok_or(INVALID_URL)?;
    let mut attempts = Attempts::new(context, entry, &request, preferred);
    let mut repeats = 0;
    loop {
        let (mut connection, lease) = attempts.connect(&address).await?;
        let backend = &lease.backend;
        address
            .apply(&mut request, entry, &lease)
            .ok_or(INVALID_URL)?;
        let (head, mut body) = request.into_parts();
        let copy = (attempts.is_safe && repeats < MAX_REPEATS).then(|| head.clone());

        let limit = entry.route.wait.max(MIN_RESPONSE_TIME);
        let watch = backend.is_watched().then(|| backend.sample.watch(limit));
        if let Some(watch) = &watch {
            body.response_timer = watch.timer();
        }
        let waiting = Waiting {
            backend,
            metrics: &entry.metrics,
            since: Some(attempts.start),
        };
        let sent = connection.send(Request::from_parts(head, body)).await;
        waiting.end();
        watch.into_iter().for_each(Watch::end);
        let mut error = match sent {
            Ok(response) => {
                backend.note_response(&connection);
                return Ok((response, connection, lease));
            }
            Err(error) => error,
        };

        let unsent = error.take_message();
        if let Some(ClientError(status)) = ClientError::behind(error.error()) {
            return Err(Failure {
                status: *status,
                text: "the body of the request is incomplete\n",
                cause: None,
            });
        }
        let was_idle = backend.note_closed(&connection);
        let can_retry = unsent.is_some() || copy.is_some();
        let cause = with_causes(error.error());
        attempts.note_failure(
            backend,
            (!was_idle || !can_retry).then_some(Fault::Reset),
            &cause,
        );
        attempts.preferred.take_if(|_| !was_idle);
        let failed_before = !was_idle && backend.penalize();
        request = match (unsent, copy) {
            (Some(unsent), _) => {
                if failed_before {
                    attempts.pause().await?;
                }
                unsent
            }
            (None, Some(head)) => {
                repeats += 1;
                Request::from_parts(head, RequestBody::default())
            }
            (None, None) => return Err(bad_gateway(backend, &cause)),
        };
    }
}

/// The attempts to deliver one request.
struct Attempts<'a> {
    context: &'a Context,
    entry: &'a Entry,
    start: Instant,
    /// Whether the request may be sent twice.
    is_safe: bool,
    streams: bool,
    /// The tasks whose error the request is already.
    blamed: Vec<Arc<Backend>>,
    last_failure: Option<String>,
    /// The task of the sticky cookie, until it fails.
    preferred: Option<TaskKey>,
}

impl<'a> Attempts<'a> {
    fn new(
        context: &'a Context,
        entry: &'a Entry,
        request: &Request<RequestBody>,
        preferred: Option<TaskKey>,
    ) -> Self {
        let length = request.body().size_hint().upper();
        Self {
            context,
            entry,
            start: Instant::now(),
            is_safe: request.method().is_safe() && request.body().is_end_stream(),
            streams: request.headers().contains_key(UPGRADE)
                || length.is_none_or(|length| length > SMALL_BODY_BYTES),
            blamed: Vec::new(),
            last_failure: None,
            preferred,
        }
    }

    /// A request is an error of each task that fails it, whatever another task does with it.
    fn note_failure(&mut self, backend: &Arc<Backend>, fault: Option<Fault>, cause: &str) {
        self.last_failure = Some(format!("task {}: {cause}", backend.endpoint.task));
        if fault.is_some() && !self.blamed.iter().any(|known| Arc::ptr_eq(known, backend)) {
            self.blamed.push(backend.clone());
            backend.sample.record(fault);
        }
    }

    async fn connect(&mut self, address: &Address) -> Result<(Connection, Lease), Failure> {
        // The other idle connections may be as stale as one that has just failed.
        let (may_reuse, mut attempts) = (self.last_failure.is_none(), 0);
        let device = self.context.config.device.as_deref();
        loop {
            if attempts > 0 || self.last_failure.is_some() {
                self.check_admission(address)?;
            }
            let balancer = &self.entry.balancer;
            let own = self.preferred.and_then(|task| balancer.pick_task(task));
            if let Some(lease) = own.or_else(|| balancer.pick(self.last_failure.is_some())) {
                let backend = &lease.backend;
                if may_reuse && let Some(connection) = backend.reuse(self.streams, self.is_safe) {
                    return Ok((connection, lease));
                }
                // Boxed, because most requests do not need this large future.
                let connected = Box::pin(backend.connect(device, self.streams)).await;
                let error = match connected {
                    Ok(connection) => return Ok((connection, lease)),
                    Err(error) => error,
                };
                // A task that is still starting is judged by its port, and silence is a fault of its node.
                let has_refused = error.kind() == io::ErrorKind::ConnectionRefused
                    && backend.open_for().is_some();
                self.note_failure(
                    backend,
                    has_refused.then_some(Fault::Refused),
                    &error.to_string(),
                );
                backend.penalize();
                self.preferred = None;
            }
            attempts += 1;
            // Even a route that does not wait tries other tasks.
            if attempts > MAX_REPEATS {
                self.pause().await?;
            }
        }
    }

    /// While a request waits, its path may get a login, and tasks that rely on that.
    fn check_admission(&self, address: &Address) -> Result<(), Failure> {
        let host = address.host.to_str().unwrap_or_default();
        let host = host
            .split(':')
            .next()
            .unwrap_or(host)
            .trim_end_matches('.')
            .to_ascii_lowercase();
        if self
            .context
            .table
            .load()
            .still_admits(self.entry, &host, address.target.path())
        {
            return Ok(());
        }
        Err(Failure {
            status: StatusCode::SERVICE_UNAVAILABLE,
            text: "the route has changed; repeat the request\n",
            cause: None,
        })
    }

    /// Waits before the next attempt, or fails if the request has waited long enough.
    async fn pause(&self) -> Result<(), Failure> {
        let (entry, waited) = (self.entry, self.start.elapsed());
        if waited >= entry.route.wait || !entry.balancer.expects_backends.load(Relaxed) {
            let cause = self.last_failure.as_deref().unwrap_or("no task runs");
            return Err(Failure {
                status: StatusCode::SERVICE_UNAVAILABLE,
                text: "no task of the service is available\n",
                cause: Some(cause.to_owned()),
            });
        }
        tokio::time::sleep((waited / 4).clamp(MIN_PAUSE, MAX_PAUSE)).await;
        Ok(())
    }
}

/// What a request asks for. Each attempt writes it anew, as the version of its task expects it.
struct Address {
    host: HeaderValue,
    target: PathAndQuery,
    /// What a trusted proxy has stripped.
    prefix: Option<HeaderValue>,
}

impl Address {
    fn of(request: &Request<RequestBody>) -> Option<Self> {
        Some(Self {
            host: request.headers().get(HOST)?.clone(),
            target: request.uri().path_and_query()?.clone(),
            prefix: request.headers().get(PREFIX).cloned(),
        })
    }

    fn apply(
        &self,
        request: &mut Request<RequestBody>,
        entry: &Entry,
        lease: &Lease,
    ) -> Option<()> {
        let (mut target, mut prefix) = (self.target.clone(), self.prefix.clone());
        let own = lease.strip.then(|| entry.route.prefix());
        let mut listed = entry
            .route
            .options
            .strip_prefixes
            .iter()
            .map(String::as_str);
        if let Some(stripped) = own.or_else(|| listed.find(|it| self.target.path().starts_with(it)))
        {
            let rest = self.target.as_str().strip_prefix(stripped)?;
            target = format!("/{}", rest.trim_start_matches('/')).parse().ok()?;
            // A prefix that ends within a segment may leave `..` of it.
            if normalized(target.path()).is_some_and(|path| has_dot_segment(&path)) {
                return None;
            }
            prefix = Some(stripped.parse().ok()?);
        }
        match prefix {
            Some(prefix) => request.headers_mut().insert(PREFIX, prefix),
            None => request.headers_mut().remove(PREFIX),
        };

        // HTTP/2 has the host in the URI, and HTTP/1.1 in a header.
        if lease.backend.endpoint.h2c {
            request.headers_mut().remove(HOST);
            *request.uri_mut() = Uri::builder()
                .scheme("http")
                .authority(self.host.as_bytes())
                .path_and_query(target)
                .build()
                .ok()?;
            *request.version_mut() = Version::HTTP_2;
            return Some(());
        }
        request.headers_mut().insert(HOST, self.host.clone());
        // Otherwise hyper would drop such a body of a GET request.
        if !request.body().is_end_stream() && request.body().size_hint().exact().is_none() {
            request
                .headers_mut()
                .insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        *request.uri_mut() = target.into();
        *request.version_mut() = Version::HTTP_11;
        Some(())
    }
}
