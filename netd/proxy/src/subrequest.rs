//! Sends a request of the proxy's own to a service that a route names, for a login or an error page.

use std::sync::Arc;
use std::time::Duration;

use http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, TE, UPGRADE};
use http::{HeaderMap, Request, Response, StatusCode};
use hyper::body::Incoming;
use tokio::time::timeout;

use crate::body::{Activity, ResponseBody};
use crate::context::Context;
use crate::forward::{exchange, relay};
use crate::request_body::RequestBody;
use crate::table::Entry;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Why the service gave no response.
pub(crate) struct NoResponse {
    pub status: StatusCode,
    pub cause: String,
}

/// The headers of a client's request, for a request without a body.
pub(crate) fn headers_of(request: &Request<Incoming>) -> HeaderMap {
    let mut headers = request.headers().clone();
    for name in [CONNECTION, CONTENT_LENGTH, EXPECT, TE, UPGRADE] {
        headers.remove(name);
    }
    headers
}

pub(crate) async fn send(
    context: &Context,
    service: Option<&Entry>,
    request: Option<Request<RequestBody>>,
    activity: &Arc<Activity>,
) -> Result<Response<ResponseBody>, NoResponse> {
    let failed = |status, cause: &str| NoResponse {
        status,
        cause: cause.to_owned(),
    };
    let Some((service, request)) = service.zip(request) else {
        return Err(failed(
            StatusCode::BAD_GATEWAY,
            "the request cannot be described",
        ));
    };

    let exchanged = timeout(TIMEOUT, exchange(context, service, request, None)).await;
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
    Ok(relay(response, connection, lease, activity, None))
}
