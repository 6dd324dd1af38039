//! Decides what a request gets: a challenge response, a redirect, a refusal or a task.

use std::sync::Arc;
use std::time::Instant;

use http::header::{AUTHORIZATION, CONNECTION, HOST, LOCATION, UPGRADE, WWW_AUTHENTICATE};
use http::uri::Authority;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use hyper::body::Incoming;

use crate::body::{Activity, ResponseBody, respond};
use crate::context::Context;
use crate::forward::forward;
use crate::headers::{self, Origin, Peer};
use crate::table::Entry;

const CHALLENGES: &str = "/.well-known/acme-challenge/";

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
    origin: Origin,
    authority: Authority,
}

impl Client {
    pub async fn handle(&self, request: Request<Incoming>) -> Response<ResponseBody> {
        let (_waiting, start) = (self.activity.wait(), Instant::now());
        let is_head = request.method() == Method::HEAD;
        let mut response = match self.find(&request) {
            Ok(found) => {
                let response = self.serve(request, &found).await;
                found
                    .entry
                    .metrics
                    .record(response.status(), start.elapsed());
                response
            }
            Err((status, text)) => respond(status, text),
        };
        if is_head && let ResponseBody::Own(text) = response.body_mut() {
            *text = None;
        }
        response
    }

    fn find(&self, request: &Request<Incoming>) -> Result<Match, (StatusCode, String)> {
        let bad = |text: &str| (StatusCode::BAD_REQUEST, format!("{text}\n"));
        if self.is_excess {
            return Err((
                StatusCode::SERVICE_UNAVAILABLE,
                "too many connections\n".to_owned(),
            ));
        }
        let (table, path) = (self.context.table.load(), request.uri().path());
        if let Some(response) = path
            .strip_prefix(CHALLENGES)
            .and_then(|it| table.challenges.get(it))
        {
            return Err((StatusCode::OK, response.clone()));
        }
        if request.method() == Method::CONNECT || !path.starts_with('/') {
            return Err(bad("the request is not for a path"));
        }
        let authority =
            authority(request).ok_or_else(|| bad("the request needs one valid host"))?;
        let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
        let origin = self.peer.origin(request.headers(), &table.trusted);
        let find = |path| table.find(&host, path, origin.is_secure);
        let entry = find(path).ok_or_else(|| {
            (
                StatusCode::NOT_FOUND,
                "no route for this host and path\n".to_owned(),
            )
        })?;
        // A task might read the path as one that another route restricts.
        if let Some(normal) = &normalized(path)
            && (normal.split('/').any(|it| matches!(it, "." | ".."))
                || table
                    .find(&host, normal, origin.is_secure)
                    .is_none_or(|it| !Arc::ptr_eq(it, entry)))
        {
            return Err(bad("the path is ambiguous"));
        }
        Ok(Match {
            entry: entry.clone(),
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
        let Ok(permit) = self.context.requests.clone().try_acquire_owned() else {
            let (status, cause) = (StatusCode::SERVICE_UNAVAILABLE, "too many requests");
            found.entry.metrics.note_failure(status, cause.to_owned());
            return respond(status, format!("{cause}\n"));
        };
        if self.rewrite(&mut request, found).is_none() {
            return respond(StatusCode::BAD_REQUEST, "the URL is invalid\n");
        }
        if let Some(users) = &found.entry.users {
            match Box::pin(users.check(request.headers_mut().remove(AUTHORIZATION))).await {
                Ok(user) => drop(request.headers_mut().insert(headers::USER, user)),
                Err(status) => {
                    let mut response = respond(status, "not authenticated\n");
                    let challenge =
                        HeaderValue::from_static("Basic realm=\"restricted\", charset=\"UTF-8\"");
                    response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
                    return response;
                }
            }
        }
        forward(&self.context, &found.entry, request, &self.activity, permit).await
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

fn authority(request: &Request<Incoming>) -> Option<Authority> {
    let mut hosts = request.headers().get_all(HOST).iter();
    let authority = match (request.uri().authority(), hosts.next(), hosts.next()) {
        (Some(authority), _, None) => authority.clone(),
        (None, Some(host), None) => host.as_bytes().try_into().ok()?,
        _ => return None,
    };
    (!authority.as_str().contains('@')).then_some(authority)
}

/// The path as a lenient server reads it: decoded, without empty segments and parameters. `None` if it is plain.
fn normalized(path: &str) -> Option<String> {
    if !path.contains(['%', '\\', ';']) && !path.contains("//") && !path.contains("/.") {
        return None;
    }
    let mut normal = String::new();
    for segment in percent_encoding::percent_decode_str(path)
        .decode_utf8_lossy()
        .split(['/', '\\'])
    {
        if !normal.ends_with('/') {
            normal.push('/');
        }
        normal.extend(segment.split(';').next());
    }
    Some(normal)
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
