//! Asks an authentication service whether a request may pass. Only a response with 2xx lets it.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, HOST, TE, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use hyper::body::{Body, Incoming};
use skep_proto::route::ForwardAuth;
use tokio::time::timeout;

use crate::body::{Activity, Cause, RequestBody, ResponseBody};
use crate::context::Context;
use crate::forward::{Failure, exchange, relay};
use crate::headers::{FORWARDED_HOST, remove_spellings};
use crate::table::Entry;

const METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
const URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
/// For how long a request waits for a task of the service, and for its response.
pub(crate) const WAIT: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(30);
/// Reading the body of a permission only serves to reuse the connection.
const BODY_TIMEOUT: Duration = Duration::from_millis(20);

/// Returns the headers of the service's permission, or the response for the client.
pub(crate) async fn check(
    context: &Context,
    entry: &Entry,
    query: Option<Request<RequestBody>>,
    activity: &Arc<Activity>,
) -> Result<HeaderMap, Box<Response<ResponseBody>>> {
    let failed = |status, cause: &str| {
        let failure = Failure {
            status,
            text: "the authentication service is not available\n",
            cause: Some(format!("forward-auth: {cause}")),
        };
        Box::new(failure.respond(entry))
    };
    let (Some(service), Some(query)) = (&entry.auth_service, query) else {
        return Err(failed(
            StatusCode::BAD_GATEWAY,
            "the request cannot be described",
        ));
    };

    let exchanged = timeout(TIMEOUT, exchange(context, service, query)).await;
    let exchanged =
        exchanged.map_err(|_| failed(StatusCode::GATEWAY_TIMEOUT, "no response in 30s"))?;
    let (response, connection, lease) = exchanged.map_err(|failure| {
        failed(
            failure.status,
            failure.cause.as_deref().unwrap_or(failure.text),
        )
    })?;
    if response.status().is_informational() {
        return Err(failed(
            StatusCode::BAD_GATEWAY,
            "it switched protocols unasked",
        ));
    }

    let mut response = relay(response, connection, lease, activity, None);
    if !response.status().is_success() {
        response
            .extensions_mut()
            .insert(Cause("refused by forward-auth".to_owned()));
        return Err(Box::new(response));
    }
    let (head, mut body) = response.into_parts();
    let read =
        async { while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {} };
    let _ = timeout(BODY_TIMEOUT, read).await;
    Ok(head.headers)
}

/// Describes a request whose headers are those for a task. The service gets no body.
pub(crate) fn query(
    auth: &ForwardAuth,
    request: &Request<Incoming>,
) -> Option<Request<RequestBody>> {
    let mut headers = request.headers().clone();
    for name in [CONNECTION, CONTENT_LENGTH, EXPECT, TE, UPGRADE] {
        headers.remove(name);
    }
    // Some services prefer these to the headers below, so a client could name another page than the one that it gets.
    for name in ["x-original-url", "x-original-uri", "x-original-method"] {
        remove_spellings(&mut headers, name);
    }

    // These decide which rule applies, so not even a trusted proxy chooses them.
    let own = HeaderValue::try_from(format!("{}:{}", auth.service, auth.port)).ok()?;
    let host = headers.insert(HOST, own)?;
    headers.insert(FORWARDED_HOST, host);
    headers.insert(METHOD, request.method().as_str().parse().ok()?);
    headers.insert(URI, request.uri().path_and_query()?.as_str().parse().ok()?);

    let mut query = Request::new(RequestBody::default());
    *query.uri_mut() = auth.target.clone().into();
    *query.headers_mut() = headers;
    Some(query)
}

/// Replaces the client's headers of these names with those of a permission.
pub(crate) fn copy_identity(names: &[String], permission: &HeaderMap, headers: &mut HeaderMap) {
    for name in names
        .iter()
        .filter_map(|name| name.parse::<HeaderName>().ok())
    {
        remove_spellings(headers, name.as_str());
        for value in permission.get_all(&name) {
            headers.append(&name, value.clone());
        }
    }
}
