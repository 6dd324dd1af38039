//! Replaces an error with a page of another service, such as the sign-in page of a login.

use std::sync::Arc;

use http::header::{self, HOST, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName, Request, Response, StatusCode};
use hyper::body::Incoming;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::body::{Activity, Cause, ResponseBody, respond};
use crate::context::Context;
use crate::request_body::RequestBody;
use crate::subrequest;
use crate::table::Entry;

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// They are about what the client asked for, and would cut or suppress the page.
const CONDITIONS: [HeaderName; 6] = [
    header::IF_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_NONE_MATCH,
    header::IF_RANGE,
    header::IF_UNMODIFIED_SINCE,
    header::RANGE,
];

/// What is kept of a request in case its response is an error.
pub(crate) struct PageQuery {
    url: String,
    headers: HeaderMap,
}

impl PageQuery {
    /// Returns `None` if the route has no error page.
    pub fn of(entry: &Entry, request: &Request<Incoming>, is_secure: bool) -> Option<Self> {
        entry.page_service.as_ref()?;
        let mut headers = subrequest::headers_of(request);
        for name in CONDITIONS {
            headers.remove(name);
        }
        // The page may be another team's, and gets no password of this site.
        headers.remove(header::AUTHORIZATION);
        for name in &entry.route.options.forward_auth_headers {
            crate::headers::remove_spellings(&mut headers, name);
        }

        let scheme = if is_secure { "https" } else { "http" };
        let host = headers.get(HOST)?.to_str().ok()?;
        let url = format!("{scheme}://{host}{}", request.uri().path_and_query()?);
        Some(Self { url, headers })
    }

    /// Returns the page if the route has one for the status of `response`, and otherwise that response.
    pub async fn replace(
        self,
        context: &Context,
        entry: &Entry,
        response: Response<ResponseBody>,
        activity: &Arc<Activity>,
    ) -> Response<ResponseBody> {
        let Some(status) = entry.route.options.error_page.status_for(response.status()) else {
            return response;
        };
        let (mut original, mut body) = response.into_parts();
        // The request counts against the proxy's limit until the page has been sent.
        let permit = match &mut body {
            ResponseBody::Relayed(relayed) => relayed.permit.take(),
            ResponseBody::Own(_) => None,
        };
        drop(body);

        let query = self.request(entry, original.status, status);
        let mut page =
            match subrequest::send(context, entry.page_service.as_deref(), query, activity).await {
                // A browser follows a redirect to a login only with its own status.
                Ok(page)
                    if page.status().is_redirection() && page.headers().contains_key(LOCATION) =>
                {
                    page
                }
                Ok(mut page) => {
                    *page.status_mut() = status;
                    page
                }
                // The original body stays hidden, because it may reveal too much.
                Err(failure) => {
                    entry
                        .metrics
                        .note_failure(failure.status, format!("error-page: {}", failure.cause));
                    respond(original.status, format!("{}\n", original.status))
                }
            };

        if let ResponseBody::Relayed(relayed) = page.body_mut() {
            relayed.permit = permit;
        }
        for name in [WWW_AUTHENTICATE, RETRY_AFTER] {
            for value in original.headers.get_all(&name) {
                page.headers_mut().append(&name, value.clone());
            }
        }
        let cause = original.extensions.remove::<Cause>();
        page.extensions_mut()
            .insert(cause.unwrap_or_else(|| Cause("replaced by error-page".to_owned())));
        page
    }

    fn request(
        self,
        entry: &Entry,
        original: StatusCode,
        status: StatusCode,
    ) -> Option<Request<RequestBody>> {
        let address = entry.route.options.error_page.address.as_ref()?;
        let target = address
            .target
            .as_str()
            .replace("{status}", status.as_str())
            .replace("{originalStatus}", original.as_str())
            .replace(
                "{url}",
                &utf8_percent_encode(&self.url, RESERVED).to_string(),
            );

        let mut request = Request::new(RequestBody::default());
        *request.uri_mut() = target.parse().ok()?;
        *request.headers_mut() = self.headers;
        Some(request)
    }
}
