//! Sends a request to a task, and to another one as long as it cannot have had an effect.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use http::header::{HOST, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version};
use hyper::body::{Body, Incoming};
use hyper_util::rt::TokioIo;
use tokio::sync::OwnedSemaphorePermit;

use crate::backend::{Connection, Lease};
use crate::body::{Activity, ClientError, Relayed, RequestBody, ResponseBody, respond};
use crate::context::Context;
use crate::headers::remove_hop_by_hop;
use crate::table::Entry;

/// A body up to this size fits into the receive buffer of a task that does not read it yet.
const SMALL_BODY_BYTES: u64 = 16 << 10;
/// How often a safe request is sent again. It may be what crashes the tasks.
const MAX_REPEATS: u32 = 2;
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(250);

type Failure = (StatusCode, &'static str);
const BAD_GATEWAY: Failure = (StatusCode::BAD_GATEWAY, "the task gave no valid response\n");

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
    let request = request.map(|body| RequestBody::new(body, timeout));
    let (mut response, connection, lease) = match exchange(context, entry, request).await {
        Ok(exchanged) => exchanged,
        Err((status, text)) => return respond(status, text),
    };
    lease.0.record(response.status().is_server_error());
    *response.version_mut() = Version::HTTP_11;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let Some(client) = upgrade else {
            return respond(BAD_GATEWAY.0, BAD_GATEWAY.1);
        };
        let task = hyper::upgrade::on(&mut response);
        context.clients.spawn(async move {
            if let Ok((client, task)) = tokio::try_join!(client, task) {
                // Either side may reset its connection.
                let _ = tokio::io::copy_bidirectional(
                    &mut TokioIo::new(client),
                    &mut TokioIo::new(task),
                )
                .await;
            }
            drop((lease, permit));
        });
        return response.map(|_| ResponseBody::Own(None));
    }
    remove_hop_by_hop(response.headers_mut());
    response.map(|inner| {
        ResponseBody::Relayed(Relayed {
            inner,
            connection: Some(connection),
            lease,
            activity: activity.clone(),
            waiting: None,
            _permit: permit,
        })
    })
}

async fn exchange(
    context: &Context,
    entry: &Entry,
    mut request: Request<RequestBody>,
) -> Result<(Response<Incoming>, Connection, Lease), Failure> {
    let is_safe = request.method().is_safe() && request.body().is_end_stream();
    let streams = request.headers().contains_key(UPGRADE)
        || request
            .body()
            .size_hint()
            .upper()
            .is_none_or(|it| it > SMALL_BODY_BYTES);
    let (start, mut repeats) = (Instant::now(), 0);
    loop {
        let (mut connection, lease) = connect(context, entry, start, streams, is_safe).await?;
        set_protocol(&mut request, lease.0.endpoint.h2c).ok_or(BAD_GATEWAY)?;
        let (head, body) = request.into_parts();
        let copy = (is_safe && repeats < MAX_REPEATS).then(|| head.clone());
        let mut error = match connection.send(Request::from_parts(head, body)).await {
            Ok(response) => return Ok((response, connection, lease)),
            Err(error) => error,
        };
        let unsent = error.take_message();
        if let Some(ClientError(status)) = error.error().source().and_then(|it| it.downcast_ref()) {
            return Err((*status, "the body of the request is incomplete\n"));
        }
        let failed_before = lease.0.penalize();
        request = match (unsent, copy) {
            (Some(unsent), _) => {
                if failed_before {
                    pause(entry, start).await?;
                }
                unsent
            }
            (None, Some(head)) => {
                repeats += 1;
                Request::from_parts(head, RequestBody::default())
            }
            (None, None) => {
                lease.0.record(true);
                return Err(BAD_GATEWAY);
            }
        };
    }
}

async fn connect(
    context: &Context,
    entry: &Entry,
    start: Instant,
    streams: bool,
    is_safe: bool,
) -> Result<(Connection, Lease), Failure> {
    let mut attempts = 0;
    loop {
        if let Some(lease) = entry.balancer.pick() {
            if let Some(connection) = lease.0.reuse(streams, is_safe) {
                return Ok((connection, lease));
            }
            // Boxed, because most requests do not need this large future.
            if let Ok(connection) =
                Box::pin(lease.0.connect(context.config.device.as_deref(), streams)).await
            {
                return Ok((connection, lease));
            }
            lease.0.penalize();
        }
        attempts += 1;
        // Even a route that does not wait tries other tasks.
        if attempts > MAX_REPEATS {
            pause(entry, start).await?;
        }
    }
}

/// Waits before the next attempt, or fails if the request has waited long enough.
async fn pause(entry: &Entry, start: Instant) -> Result<(), Failure> {
    let waited = start.elapsed();
    if waited >= entry.route.wait || !entry.balancer.expects_backends.load(Relaxed) {
        return Err((
            StatusCode::SERVICE_UNAVAILABLE,
            "no task of the service is available\n",
        ));
    }
    tokio::time::sleep((waited / 4).clamp(MIN_PAUSE, MAX_PAUSE)).await;
    Ok(())
}

/// HTTP/2 has the host in the URI, and HTTP/1.1 in a header. The request may be in either form.
fn set_protocol(request: &mut Request<RequestBody>, h2c: bool) -> Option<()> {
    let target = request.uri().path_and_query()?.clone();
    let host = match request.headers_mut().remove(HOST) {
        Some(host) => host,
        None => request.uri().authority()?.as_str().parse().ok()?,
    };
    if h2c {
        *request.uri_mut() = Uri::builder()
            .scheme("http")
            .authority(host.as_bytes())
            .path_and_query(target)
            .build()
            .ok()?;
        *request.version_mut() = Version::HTTP_2;
        return Some(());
    }
    request.headers_mut().insert(HOST, host);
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
