//! Asks an authentication service whether a request may pass. Only a response with 2xx lets it.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http::header::{HOST, PROXY_AUTHORIZATION};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use hyper::body::{Body, Incoming};
use skep_proto::route::ForwardAuth;
use tokio::time::timeout;

use crate::body::{Activity, Cause, ResponseBody};
use crate::context::Context;
use crate::forward::Failure;
use crate::headers::{FORWARDED_HOST, remove_spellings};
use crate::request_body::RequestBody;
use crate::subrequest;
use crate::table::Entry;

const METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
const URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
/// For how long a request waits for a task of the service.
pub(crate) const WAIT: Duration = Duration::from_secs(10);
/// Reading the body of a permission only serves to reuse the connection.
const BODY_TIMEOUT: Duration = Duration::from_millis(20);

/// Returns the headers of the service's permission, or the response for the client.
pub(crate) async fn check(
    context: &Context,
    entry: &Entry,
    query: Option<Request<RequestBody>>,
    activity: &Arc<Activity>,
) -> Result<HeaderMap, Box<Response<ResponseBody>>> {
    let sent = subrequest::send(context, entry.auth_service.as_deref(), query, activity).await;
    let mut response = sent.map_err(|error| {
        let failure = Failure {
            status: error.status,
            text: "the authentication service is not available\n",
            cause: Some(format!("forward-auth: {}", error.cause)),
        };
        Box::new(failure.respond(entry))
    })?;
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
    proxy_authorization: Option<HeaderValue>,
) -> Option<Request<RequestBody>> {
    let mut headers = subrequest::headers_of(request);
    headers.extend(proxy_authorization.map(|value| (PROXY_AUTHORIZATION, value)));
    // Some services prefer these to the headers below, so a client could name another page than the one that it gets.
    for name in ["x-original-url", "x-original-uri", "x-original-method"] {
        remove_spellings(&mut headers, name);
    }

    // These decide which rule applies, so not even a trusted proxy chooses them.
    let own = if auth.is_site {
        auth.service.clone()
    } else {
        format!("{}:{}", auth.service, auth.port)
    };
    let host = headers.insert(HOST, own.try_into().ok()?)?;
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
