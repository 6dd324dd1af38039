//! Requests a route from a task, because it may have no clients during an update.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::header::{HOST, USER_AGENT};
use http::{Request, StatusCode};
use hyper::body::Body;
use skep_proto::route::Route;

use crate::backend::{Backend, Target};
use crate::request_body::RequestBody;

const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// A page is read to its end, so that its server logs no broken connection. A stream is not.
const MAX_FRAMES: usize = 64;

/// Requests a route from its sampled tasks, and from one of the others, whose response the next version is compared with.
pub(crate) fn check(
    route: &Route,
    targets: &[Target],
    is_sampled: impl Fn(&Backend) -> bool,
    device: Option<&str>,
) {
    let open = targets.iter().filter(|target| {
        target.backend.open_for().is_some() && !target.backend.is_fallback.load(Relaxed)
    });
    let was_checked = |target: &&Target| target.backend.sample.errors.was_checked();
    let usual = open
        .clone()
        .find(was_checked)
        .or_else(|| open.clone().next());

    for target in open {
        let is_sampled = is_sampled(&target.backend);
        let is_wanted = is_sampled || usual.is_some_and(|usual| std::ptr::eq(usual, target));
        if !is_wanted || !target.backend.sample.errors.start_check(is_sampled) {
            continue;
        }

        let request = request(route, target);
        let backend = Arc::clone(&target.backend);
        let device = device.map(str::to_owned);
        tokio::spawn(async move {
            let sending = send(&backend, request, device.as_deref());
            let _ = tokio::time::timeout(CHECK_TIMEOUT, sending).await;
            backend.sample.errors.end_check();
        });
    }
}

fn request(route: &Route, target: &Target) -> Option<Request<RequestBody>> {
    let host = route.host.replacen('*', "www", 1);
    let scheme = if route.tls.is_some() { "https" } else { "http" };
    let path = match route.prefix() {
        prefix if target.strip || prefix.is_empty() => "/",
        prefix => prefix,
    };

    let request = if target.backend.endpoint.h2c {
        Request::get(format!("http://{host}{path}"))
    } else {
        Request::get(path).header(HOST, &host)
    };
    request
        .header(USER_AGENT, "skep-check")
        .header("x-forwarded-host", &host)
        .header("x-forwarded-proto", scheme)
        .body(RequestBody::default())
        .ok()
}

async fn send(
    backend: &Backend,
    request: Option<Request<RequestBody>>,
    device: Option<&str>,
) -> Option<()> {
    let request = request?;
    let mut connection = backend.connect(device, false).await.ok()?;
    let Ok(response) = connection.send(request).await else {
        // A client would get this status.
        backend.sample.errors.note_check(StatusCode::BAD_GATEWAY);
        return None;
    };
    backend.sample.errors.note_check(response.status());

    let mut body = response.into_body();
    for _ in 0..MAX_FRAMES {
        poll_fn(|context| Pin::new(&mut body).poll_frame(context))
            .await?
            .ok()?;
    }
    Some(())
}
