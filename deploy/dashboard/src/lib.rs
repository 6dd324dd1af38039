//! The dashboard: a read-only web page of a cluster, served on loopback.
//!
//! Responses are built from named fields, never from whole specs, so that no environment value, argument or mount option
//! reaches the browser.

mod events;
mod history;
mod logs;
mod queries;
mod settings;
mod views;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::Full;
use hyper::header::{self, HeaderValue};
use hyper::server::conn::http1;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use skep_client::{Client, Code, RpcError};
use subtle::ConstantTimeEq;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use events::RecentEvents;

/// How long the managers may take before the page is told that its data is stale.
const QUERY_TIMEOUT: Duration = Duration::from_secs(6);
/// Without a quorum, the status waits for a leader, and then for the other managers. A backup repository is slow too.
const STATUS_TIMEOUT: Duration = Duration::from_secs(14);
/// Longer than an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a connection may wait for a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed accept, which usually means that descriptors are short.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

const SCRIPT: &str = "text/javascript; charset=utf-8";
const TEXT: &str = "text/plain; charset=utf-8";
/// Only the page's own files may run or load, and the token in its URL goes nowhere else.
const SECURITY_HEADERS: [(header::HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::CACHE_CONTROL, "no-store"),
];

/// A dashboard that listens, and does not serve yet.
pub struct Dashboard {
    listener: TcpListener,
    address: SocketAddr,
    site: Arc<Site>,
}

struct Site {
    client: Client,
    /// The first segment of every path.
    token: String,
    events: RecentEvents,
}

impl Dashboard {
    /// Listens on a loopback port; 0 picks a free one.
    ///
    /// # Errors
    /// Fails if the port cannot be bound.
    pub async fn bind(client: Client, port: u16) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let token = format!("{:032x}", rand::random::<u128>());
        let site = Arc::new(Site {
            client,
            token,
            events: RecentEvents::default(),
        });
        Ok(Self {
            address: listener.local_addr()?,
            listener,
            site,
        })
    }

    /// Returns the page's URL, with its token.
    pub fn url(&self) -> String {
        format!("http://{}/{}/", self.address, self.site.token)
    }

    /// Serves until the future is dropped.
    pub fn serve(self) -> BoxFuture<'static, !> {
        Box::pin(async move {
            let (mut tasks, site) = (JoinSet::new(), Arc::clone(&self.site));
            tasks.spawn(async move { site.events.follow(&site.client).await });
            loop {
                while tasks.try_join_next().is_some() {}
                let Ok((stream, _)) = self.listener.accept().await else {
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                    continue;
                };
                let site = Arc::clone(&self.site);
                let service = hyper::service::service_fn(move |request: Request<_>| {
                    let (site, request) = (Arc::clone(&site), request.map(drop));
                    async move { Ok::<_, !>(site.respond(request).await) }
                });
                let mut server = http1::Builder::new();
                server
                    .timer(TokioTimer::new())
                    .header_read_timeout(IDLE_TIMEOUT);
                let connection = server.serve_connection(TokioIo::new(stream), service);
                // A browser may close a connection at any time.
                tasks.spawn(async move { drop(connection.await) });
            }
        })
    }
}

impl Site {
    async fn respond(&self, request: Request<()>) -> Response<Full<Bytes>> {
        let path = match authorize(&request, &self.token) {
            Ok(path) => path,
            Err((status, reason)) => return response(status, TEXT, reason),
        };
        let (kind, file) = match path {
            "" => (
                "text/html; charset=utf-8",
                include_str!("../page/index.html"),
            ),
            "page.css" => ("text/css; charset=utf-8", include_str!("../page/page.css")),
            "charts.js" => (SCRIPT, include_str!("../page/charts.js")),
            "dom.js" => (SCRIPT, include_str!("../page/dom.js")),
            "live.js" => (SCRIPT, include_str!("../page/live.js")),
            "page.js" => (SCRIPT, include_str!("../page/page.js")),
            _ => return self.query(path).await,
        };
        response(StatusCode::OK, kind, file)
    }

    /// Finds a lost quorum sooner than the status, which waits for an election and then calls the other managers.
    async fn leader(&self) -> Response<Full<Bytes>> {
        let read = self.client.once().query(skep_client::rpc::GET_ENCRYPTION);
        let error = match tokio::time::timeout(LEADER_TIMEOUT, read).await {
            Ok(Err(error)) if error.is_transient() => unreadable(&error.into()),
            Ok(_) => return response(StatusCode::OK, "application/json", "true"),
            Err(_) => "No quorum, or no connection to the managers: no leader responds".to_owned(),
        };
        response(StatusCode::BAD_GATEWAY, TEXT, error)
    }

    async fn query(&self, path: &str) -> Response<Full<Bytes>> {
        let client = &self.client;
        let query: BoxFuture<'_, _> = match path.split('/').collect::<Vec<_>>().as_slice() {
            ["api", "overview"] => Box::pin(queries::overview(client)),
            ["api", "status"] => Box::pin(queries::status(client)),
            ["api", "leader"] => return self.leader().await,
            ["api", "backups"] => Box::pin(history::backups(client, None)),
            ["api", "usage"] => Box::pin(queries::usage(client)),
            ["api", "routes"] => Box::pin(queries::routes(client)),
            ["api", "jobs"] => Box::pin(queries::jobs(client)),
            ["api", "volumes"] => Box::pin(queries::volumes(client)),
            ["api", "drills"] => Box::pin(queries::drills(client)),
            ["api", "events"] => Box::pin(std::future::ready(self.events.list())),
            ["api", "services", id] => Box::pin(queries::service(client, id)),
            ["api", "services", id, "logs"] => Box::pin(logs::of_service(client, id)),
            ["api", "services", id, "failure"] => Box::pin(logs::of_failure(client, id)),
            ["api", "services", id, "runs", run, "output"] => {
                Box::pin(logs::of_run(client, id, run))
            }
            ["api", "services", id, "backups"] => Box::pin(history::backups(client, Some(id))),
            ["api", "services", id, span @ ("day" | "hour")] => Box::pin(history::of_service(
                client,
                id,
                *span == "hour",
                &self.events,
            )),
            ["api", "nodes", id, span @ ("day" | "hour")] => {
                Box::pin(history::of_node(client, id, *span == "hour", &self.events))
            }
            _ => return response(StatusCode::NOT_FOUND, TEXT, "no such page"),
        };
        let timeout = if path == "api/status" || path.ends_with("/backups") {
            STATUS_TIMEOUT
        } else {
            QUERY_TIMEOUT
        };
        match tokio::time::timeout(timeout, query).await {
            Ok(Ok(value)) => response(StatusCode::OK, "application/json", value.to_string()),
            Ok(Err(error))
                if error
                    .downcast_ref()
                    .is_some_and(|cause: &RpcError| cause.code == Code::NotFound) =>
            {
                response(StatusCode::NOT_FOUND, TEXT, error.to_string())
            }
            Ok(Err(error)) => response(StatusCode::BAD_GATEWAY, TEXT, unreadable(&error)),
            Err(_) => response(
                StatusCode::GATEWAY_TIMEOUT,
                TEXT,
                "the managers do not respond",
            ),
        }
    }
}

fn unreadable(error: &anyhow::Error) -> String {
    let cause = skep_proto::text::without_error_numbers(&format!("{error:#}"));
    format!("Cannot read the cluster, or reach its daemon: {cause}")
}

/// Returns the path after the token, or why the request is refused.
fn authorize<'a>(
    request: &'a Request<()>,
    token: &str,
) -> Result<&'a str, (StatusCode, &'static str)> {
    // Another site can point its own name at loopback. The port is free, for SSH tunnels.
    let host = request
        .headers()
        .get(header::HOST)
        .and_then(|value| value.to_str().ok());
    let host = host.map(|host| match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    });
    if !matches!(host, Some("127.0.0.1" | "localhost" | "[::1]")) {
        return Err((
            StatusCode::FORBIDDEN,
            "the dashboard answers only as 127.0.0.1 or localhost",
        ));
    }
    let path = request
        .uri()
        .path()
        .strip_prefix('/')
        .and_then(|rest| rest.split_once('/'));
    let Some((_, path)) = path.filter(|(given, _)| given.as_bytes().ct_eq(token.as_bytes()).into())
    else {
        return Err((
            StatusCode::FORBIDDEN,
            "open the whole URL that skep dashboard printed",
        ));
    };
    match request.method() == Method::GET {
        true => Ok(path),
        false => Err((StatusCode::METHOD_NOT_ALLOWED, "the dashboard is read-only")),
    }
}

fn response(
    status: StatusCode,
    kind: &'static str,
    body: impl Into<Bytes>,
) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    for (name, value) in SECURITY_HEADERS
        .into_iter()
        .chain([(header::CONTENT_TYPE, kind)])
    {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_needs_a_loopback_host_and_the_token() {
        for (method, host, path, expected) in [
            ("GET", "127.0.0.1:8377", "/secret/", Ok("")),
            ("GET", "localhost", "/secret/api/events?x", Ok("api/events")),
            ("GET", "[::1]:9000", "/secret/page.js", Ok("page.js")),
            ("GET", "example.test:8377", "/secret/", Err(403)),
            ("GET", "localhost.example.test", "/secret/", Err(403)),
            ("GET", "localhost:80@example.test", "/secret/", Err(403)),
            ("GET", "localhost", "/", Err(403)),
            ("GET", "localhost", "//api/events", Err(403)),
            ("GET", "localhost", "/secrets/api/events", Err(403)),
            ("POST", "localhost", "/secret/", Err(405)),
        ] {
            let request = Request::builder()
                .method(method)
                .uri(path)
                .header("host", host);
            let request = request.body(()).unwrap();
            let found = authorize(&request, "secret").map_err(|(status, _)| status.as_u16());
            assert_eq!(found, expected, "{method} {host}{path}");
        }
    }
}
