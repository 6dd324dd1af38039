//! Decides what a request gets: a challenge response, a redirect, a refusal or a task.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::header::{
    AUTHORIZATION, CONNECTION, HOST, LOCATION, PROXY_AUTHORIZATION, RETRY_AFTER, UPGRADE,
    WWW_AUTHENTICATE,
};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use hyper::body::Incoming;
use tokio::sync::OwnedSemaphorePermit;

use crate::access_log::Pending;
use crate::body::{Activity, Cause, ResponseBody, respond};
use crate::context::Context;
use crate::cookies;
use crate::error_page::PageQuery;
use crate::forward::forward;
use crate::forward_auth;
use crate::headers::{self, Origin, Peer};
use crate::options::{self, Asked};
use crate::outgoing::Outgoing;
use crate::path::{has_dot_segment, normalized};
use crate::rate_limit::Admission;
use crate::table::{Entry, Table};

const CHALLENGES: &str = "/.well-known/acme-challenge/";
const NO_ROUTE: &str = "no route for this host and path\n";

/// A client's connection.
pub(crate) struct Client {
    pub context: Arc<Context>,
    pub peer: Peer,
    pub activity: Arc<Activity>,
    /// It is above the limit of connections.
    pub is_excess: bool,
}

struct Match {
    entry: Arc<Entry>,
    /// See [`Table::overtaken`].
    overtaken: Option<Arc<Entry>>,
    origin: Origin,
    authority: Authority,
}

impl Client {
    pub async fn handle(&self, request: Request<Incoming>) -> Response<Outgoing> {
        let (_waiting, start) = (self.activity.wait(), Instant::now());
        let is_head = request.method() == Method::HEAD;
        let (mut log, found) = {
            let table = self.context.table.load();
            let origin = self.peer.origin(request.headers(), &table.trusted);
            let queue = table.access_log.as_ref();
            let log = queue.map(|queue| Pending::start(queue, &request, origin.address));
            (log, self.find(&table, &request, origin))
        };

        let (mut response, encoder) = match found {
            Ok(found) => {
                let entry = &found.entry;
                if let Some(log) = &mut log {
                    log.note_route(&entry.url, &entry.service);
                }
                let asked = Asked::of(
                    &entry.route,
                    &entry.prepared,
                    &request,
                    found.origin.is_secure,
                );
                let mut response = self.serve(request, &found).await;
                entry.metrics.record(response.status(), start.elapsed());
                let encoder = entry.prepared.finish(&entry.route, asked, &mut response);
                (response, encoder)
            }
            Err((status, text)) => (respond(status, text), None),
        };

        if let Some(log) = &mut log {
            log.note_response(&response);
        }
        // The refusal of an authentication service is the response to a GET, and has a body too.
        let has_own_body = matches!(response.body(), ResponseBody::Own(_));
        if is_head && (has_own_body || response.extensions().get::<Cause>().is_some()) {
            *response.body_mut() = ResponseBody::Own(None);
        }
        response.map(|body| Outgoing::new(body, encoder, log))
    }

    fn find(
        &self,
        table: &Table,
        request: &Request<Incoming>,
        origin: Origin,
    ) -> Result<Match, (StatusCode, String)> {
        let bad = |text: &str| (StatusCode::BAD_REQUEST, format!("{text}\n"));
        if self.is_excess {
            return Err((
                StatusCode::SERVICE_UNAVAILABLE,
                "too many connections\n".to_owned(),
            ));
        }
        let path = request.uri().path();
        if let Some(response) = path
            .strip_prefix(CHALLENGES)
            .and_then(|it| table.challenges.get(it))
        {
            return Err((StatusCode::OK, response.clone()));
        }
        if request.method() == Method::CONNECT || !path.starts_with('/') {
            return Err(bad("the request is not for a path"));
        }
        // A load balancer checks a node by its address, or names no host at all.
        let unrouted = |refusal| {
            if path == table.health_path {
                return (StatusCode::OK, "ok\n".to_owned());
            }
            refusal
        };
        let authority =
            authority(request).ok_or_else(|| unrouted(bad("the request needs one valid host")))?;
        let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
        let find = |path| table.find(&host, path, &origin);
        let entry =
            find(path).ok_or_else(|| unrouted((StatusCode::NOT_FOUND, NO_ROUTE.to_owned())))?;
        // A task might read the path as one that another route restricts.
        let normal = normalized(path);
        let has_other_route = |normal: &str| {
            let other = table.find(&host, normal, &origin);
            has_dot_segment(normal) || other.is_none_or(|it| !Arc::ptr_eq(it, entry))
        };
        if normal.as_deref().is_some_and(has_other_route)
            || table.evades_by_case(entry, &host, normal.as_deref().unwrap_or(path))
        {
            return Err(bad("the path is ambiguous"));
        }
        Ok(Match {
            entry: entry.clone(),
            overtaken: table.overtaken(entry, &host, path, &origin).cloned(),
            origin,
            authority,
        })
    }

    async fn serve(&self, mut request: Request<Incoming>, found: &Match) -> Response<ResponseBody> {
        let (route, origin) = (&found.entry.route, &found.origin);
        if !route.allow.is_empty()
            && !origin
                .address
                .is_some_and(|address| route.allow.iter().any(|it| it.contains(&address)))
        {
            return respond(StatusCode::FORBIDDEN, "this address is not allowed\n");
        }
        if route.tls.is_some() && !origin.is_secure {
            return redirect(
                &found.authority,
                self.context.table.load().https_port,
                request.uri(),
            );
        }
        for entry in [found.overtaken.as_ref(), Some(&found.entry)] {
            let Some(entry) = entry else { continue };
            if let Some(limit) = &entry.rate_limit {
                match limit.admit(origin.address, Instant::now()) {
                    Admission::After(Duration::ZERO) => {}
                    Admission::After(delay) => Box::pin(tokio::time::sleep(delay)).await,
                    Admission::Refused { retry_after } => return too_many_requests(retry_after),
                }
            }
            if let Some(response) = own_response(&request, entry, found) {
                return response;
            }
        }
        let Ok(permit) = self.context.requests.clone().try_acquire_owned() else {
            let (status, cause) = (StatusCode::SERVICE_UNAVAILABLE, "too many requests");
            found.entry.metrics.note_failure(status, cause.to_owned());
            return respond(status, format!("{cause}\n"));
        };
        // It is for the authentication service, and no task gets it.
        let auth = route.options.forward_auth.as_ref();
        let proxy_authorization =
            auth.and_then(|_| request.headers().get(PROXY_AUTHORIZATION).cloned());
        if self.rewrite(&mut request, found).is_none() {
            return respond(StatusCode::BAD_REQUEST, "the URL is invalid\n");
        }
        if found.entry.users.is_some() || auth.is_some() || found.entry.page_service.is_some() {
            // Boxed, because most requests do not need this large future.
            return Box::pin(self.serve_guarded(request, found, proxy_authorization, permit)).await;
        }
        options::edit(request.headers_mut(), &route.options.request_headers);
        forward(&self.context, &found.entry, request, &self.activity, permit).await
    }

    /// Serves a route that has a login or an error page.
    async fn serve_guarded(
        &self,
        mut request: Request<Incoming>,
        found: &Match,
        proxy_authorization: Option<HeaderValue>,
        permit: OwnedSemaphorePermit,
    ) -> Response<ResponseBody> {
        let entry = &*found.entry;
        let options = &entry.route.options;
        let page = PageQuery::of(entry, &request, found.origin.is_secure);

        let mut permission = HeaderMap::new();
        let mut response = match self
            .authenticate(&mut request, entry, proxy_authorization)
            .await
        {
            Ok(headers) => {
                permission = headers;
                options::edit(request.headers_mut(), &options.request_headers);
                forward(&self.context, entry, request, &self.activity, permit).await
            }
            Err(refusal) if options.error_page.after_login => return *refusal,
            Err(refusal) => *refusal,
        };

        if let Some(page) = page {
            response = page
                .replace(&self.context, entry, response, &self.activity)
                .await;
        }
        // Also with an error: the service may have revoked the old cookie.
        cookies::renew(
            &options.cookies.from_auth,
            &permission,
            response.headers_mut(),
        );
        response
    }

    /// Puts the user's identity into the request. Returns the headers of the authentication service, or the refusal.
    async fn authenticate(
        &self,
        request: &mut Request<Incoming>,
        entry: &Entry,
        proxy_authorization: Option<HeaderValue>,
    ) -> Result<HeaderMap, Box<Response<ResponseBody>>> {
        let options = &entry.route.options;
        if let Some(users) = &entry.users {
            let headers = request.headers_mut();
            let user = users
                .check(headers.get(AUTHORIZATION).cloned())
                .await
                .map_err(|status| {
                    let mut response = respond(status, "not authenticated\n");
                    let challenge =
                        HeaderValue::from_static("Basic realm=\"restricted\", charset=\"UTF-8\"");
                    response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
                    Box::new(response)
                })?;
            if !options.auth_keep_header {
                headers.remove(AUTHORIZATION);
            }
            let named = options
                .auth_user_header
                .iter()
                .filter_map(|name| name.parse::<HeaderName>().ok());
            for name in named.chain([headers::USER]) {
                headers::remove_spellings(headers, name.as_str());
                headers.insert(name, user.clone());
            }
        }

        let Some(auth) = &options.forward_auth else {
            return Ok(HeaderMap::new());
        };
        let query = forward_auth::query(auth, request, proxy_authorization);
        let permission = forward_auth::check(&self.context, entry, query, &self.activity).await?;
        forward_auth::copy_identity(
            &options.forward_auth_headers,
            &permission,
            request.headers_mut(),
        );
        Ok(permission)
    }

    fn rewrite(&self, request: &mut Request<Incoming>, found: &Match) -> Option<()> {
        let (route, authority) = (&found.entry.route, &found.authority);
        let headers = request.headers_mut();
        let upgrade = headers::upgrade(headers).filter(|_| !route.h2c);
        self.peer.rewrite(
            headers,
            &found.origin,
            authority.as_str().parse().ok()?,
            authority.port_u16(),
        );
        if let Some(protocol) = upgrade {
            headers.insert(UPGRADE, protocol);
            headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        }
        Some(())
    }
}

/// The response of a route whose options answer the request without a task.
fn own_response(
    request: &Request<Incoming>,
    entry: &Entry,
    found: &Match,
) -> Option<Response<ResponseBody>> {
    let Entry {
        route, prepared, ..
    } = entry;
    if !route.options.redirects.is_empty() {
        let scheme = if found.origin.is_secure {
            "https"
        } else {
            "http"
        };
        // A pattern must match however the client spells the host.
        let host = found
            .authority
            .host()
            .trim_end_matches('.')
            .to_ascii_lowercase();
        let default_port = if found.origin.is_secure { 443 } else { 80 };
        let port = found.authority.port_u16();
        let port = port.filter(|port| *port != default_port);
        let port = port.map(|port| format!(":{port}"));
        let site = format!("{scheme}://{host}{}", port.unwrap_or_default());
        if let Some(response) = prepared.redirect(route, &site, request) {
            return Some(response);
        }
    }
    if route.port == 0 {
        return Some(respond(StatusCode::NOT_FOUND, NO_ROUTE));
    }
    options::preflight(route, request)
}

fn too_many_requests(retry_after: Duration) -> Response<ResponseBody> {
    let mut response = respond(
        StatusCode::TOO_MANY_REQUESTS,
        "the route's rate limit is exceeded\n",
    );
    let seconds = retry_after.as_secs() + u64::from(retry_after.subsec_nanos() > 0);
    response.headers_mut().insert(RETRY_AFTER, seconds.into());
    response
}

fn authority(request: &Request<Incoming>) -> Option<Authority> {
    let mut hosts = request.headers().get_all(HOST).iter();
    let authority = match (request.uri().authority(), hosts.next(), hosts.next()) {
        (Some(authority), _, None) => authority.clone(),
        (None, Some(host), None) => host.as_bytes().try_into().ok()?,
        _ => return None,
    };
    (!authority.as_str().contains('@')).then_some(authority)
}

fn redirect(authority: &Authority, https_port: u32, uri: &Uri) -> Response<ResponseBody> {
    // A client that came to port 80 although the proxy has another is behind a port forwarding.
    let port = authority
        .port()
        .filter(|it| it.as_u16() != 80 && https_port != 443);
    let port = port.map(|_| format!(":{https_port}")).unwrap_or_default();
    let target = uri.path_and_query().map_or("/", |it| it.as_str());
    let mut response = respond(StatusCode::PERMANENT_REDIRECT, "use HTTPS\n");
    if let Ok(location) = format!("https://{}{port}{target}", authority.host()).try_into() {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}
