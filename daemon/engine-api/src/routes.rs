//! Checks the version and the access of a request, and finds its handler.
//!
//! Routes are slice patterns: image names span several path segments, and a router's generic handlers would cost more
//! build time than the rest of the crate.

use futures_util::future::BoxFuture;
use http::{HeaderValue, Request, StatusCode};
use hyper::body::Incoming;
use percent_encoding::percent_decode_str;
use skep_docker::read::ApiVersion;
use skep_proto::file::FileKind;

use crate::access::Access;
use crate::error::{Error, Result};
use crate::exec::{self, Execs};
use crate::models::Failure;
use crate::request::{Call, Session};
use crate::response::{self, Reply, Response};
use crate::system::{NEWEST, OLDEST};
use crate::{
    archive, build, containers, events, files, images, logs, networks, nodes, services,
    stack_routes, standalone, stats, swarm, system, tasks, volumes,
};

type Handler = Box<dyn FnOnce(Call) -> BoxFuture<'static, Reply> + Send>;

/// A handler, and the name or ID in its path.
type Route = (Handler, String);

/// A route to `handler(call, arguments)`.
macro_rules! to {
    ($handler:path $(, $argument:expr)* $(; $name:expr)?) => {{
        let handler: Handler = Box::new(move |call| Box::pin($handler(call $(, $argument)*)));
        (handler, String::new() $(+ $name)?)
    }};
}

pub fn respond(
    session: Session,
    execs: Execs,
    request: Request<Incoming>,
) -> BoxFuture<'static, Response> {
    Box::pin(async move {
        let reply = match start(session, execs, request) {
            Ok(reply) => reply.await,
            Err(error) => Err(error),
        };
        let mut response = reply.unwrap_or_else(
            |Error {
                 status, message, ..
             }| {
                response::json(
                    status,
                    &Failure {
                        code: None,
                        message,
                    },
                )
            },
        );
        let headers = response.headers_mut();
        headers.extend(
            HeaderValue::try_from(NEWEST.to_string())
                .map(|it| (http::HeaderName::from_static("api-version"), it)),
        );
        headers.insert("docker-experimental", HeaderValue::from_static("false"));
        headers.insert("ostype", HeaderValue::from_static("linux"));
        headers.insert(
            "server",
            HeaderValue::from_static(concat!("skep/", env!("CARGO_PKG_VERSION"))),
        );
        response
    })
}

fn start(
    session: Session,
    execs: Execs,
    request: Request<Incoming>,
) -> Result<BoxFuture<'static, Reply>> {
    let path = percent_decode_str(request.uri().path()).decode_utf8_lossy();
    let segments: Vec<&str> = path.split('/').filter(|it| !it.is_empty()).collect();
    let (version, segments) = split_version(&segments)?;
    let method = request.method().as_str();
    if session.backend.is_for_stacks && !stack_routes::allows(method, segments) {
        return Err(stack_routes::refusal(&format!("{method} {path}")));
    }
    let route = match (discovery(method, segments), session.access) {
        (Some(route), _) => Some(route),
        (None, Access::Full) => cluster(method, segments).or_else(|| node(method, segments, execs)),
        (None, Access::Discovery) => {
            let message =
                format!("{method} {path} is not allowed: this socket serves only discovery");
            return Err(Error::new(StatusCode::FORBIDDEN, message));
        }
    };
    let (handler, name) = route.ok_or_else(|| missing(segments))?;
    let phrases = crate::phrases::of_route(method, segments);
    let call = Call::new(session, version, name, request)?;
    let warnings = crate::ignored_params::warnings(&call);
    let backend = call.backend.clone();
    let reply = handler(call);
    Ok(Box::pin(async move {
        let with_phrase = |error| {
            phrases
                .iter()
                .fold(error, |error, phrase| phrase.start(error))
        };
        let mut response = match reply.await {
            Ok(response) => response,
            Err(error) => {
                return Err(crate::phrases::without_leader(&backend, with_phrase(error)).await);
            }
        };
        for warning in warnings {
            response
                .headers_mut()
                .append(http::header::WARNING, warning);
        }
        Ok(response)
    }))
}

/// Takes the version off a path. Without one, the client gets the newest.
fn split_version<'a>(path: &'a [&'a str]) -> Result<(ApiVersion, &'a [&'a str])> {
    let parsed = path.split_first().and_then(|(first, rest)| {
        let (major, minor) = first.strip_prefix('v')?.split_once('.')?;
        Some((ApiVersion(major.parse().ok()?, minor.parse().ok()?), rest))
    });
    // Clients that negotiate by trial read these messages.
    match parsed.unwrap_or((NEWEST, path)) {
        (version, _) if version > NEWEST => Err(Error::invalid(format!(
            "client version {version} is too new. Maximum supported API version is {NEWEST}"
        ))),
        (version, _) if version < OLDEST => Err(Error::invalid(format!(
            "client version {version} is too old. Minimum supported API version is {OLDEST}"
        ))),
        supported => Ok(supported),
    }
}

/// The routes of both sockets. Their handlers leave out what [`Access::Discovery`] may not see.
fn discovery(method: &str, path: &[&str]) -> Option<Route> {
    Some(match (method, path) {
        ("GET" | "HEAD", ["_ping"]) => to!(system::ping),
        ("GET", ["version"]) => to!(system::version),
        ("GET", ["info"]) => to!(system::info),
        ("GET", ["events"]) => to!(events::stream),
        ("GET", ["nodes"]) => to!(nodes::list),
        ("GET", ["nodes", id]) => to!(nodes::inspect; id),
        ("GET", ["services"]) => to!(services::list),
        ("GET", ["services", id]) => to!(services::inspect; id),
        ("GET", ["tasks"]) => to!(tasks::list),
        ("GET", ["tasks", id]) => to!(tasks::inspect; id),
        ("GET", ["networks"]) => to!(networks::list),
        ("GET", ["networks", id]) => to!(networks::inspect; id),
        ("GET", ["containers", "json"]) => to!(containers::list),
        ("GET", ["containers", id, "json"]) => to!(containers::inspect; id),
        _ => return None,
    })
}

fn cluster(method: &str, path: &[&str]) -> Option<Route> {
    let kind = match path.first() {
        Some(&"secrets") => FileKind::Secret,
        _ => FileKind::Config,
    };
    Some(match (method, path) {
        ("GET", ["swarm"]) => to!(swarm::inspect),
        ("POST", ["swarm", "init"]) => to!(swarm::init),
        ("POST", ["swarm", "join"]) => to!(swarm::join),
        ("POST", ["swarm", "leave"]) => to!(swarm::leave),
        ("POST", ["swarm", "update"]) => to!(swarm::update),
        ("GET", ["swarm", "unlockkey"]) => to!(swarm::unlock_key),
        ("POST", ["swarm", "unlock"]) => to!(swarm::unlock),
        ("POST", ["nodes", id, "update"]) => to!(nodes::update; id),
        ("DELETE", ["nodes", id]) => to!(nodes::remove; id),
        ("POST", ["services", "create"]) => to!(services::create),
        ("POST", ["services", id, "update"]) => to!(services::update; id),
        ("DELETE", ["services", id]) => to!(services::remove; id),
        ("GET", ["services", id, "logs"]) => to!(logs::of_service; id),
        ("GET", ["tasks", id, "logs"]) => to!(logs::of_task; id),
        ("GET", ["secrets" | "configs"]) => to!(files::list, kind),
        ("GET", ["secrets" | "configs", id]) => to!(files::inspect, kind; id),
        ("POST", ["secrets" | "configs", "create"]) => to!(files::create, kind),
        ("POST", ["secrets" | "configs", id, "update"]) => to!(files::update, kind; id),
        ("DELETE", ["secrets" | "configs", id]) => to!(files::remove, kind; id),
        ("POST", ["networks", "create"]) => to!(networks::create),
        ("POST", ["networks", "prune"]) => to!(networks::prune),
        ("POST", ["networks", id, "connect"]) => to!(networks::connect, true; id),
        ("POST", ["networks", id, "disconnect"]) => to!(networks::connect, false; id),
        ("DELETE", ["networks", id]) => to!(networks::remove; id),
        ("GET", ["distribution", name @ .., "json"]) => {
            to!(images::registry::distribution; &name.join("/"))
        }
        _ => return None,
    })
}

fn node(method: &str, path: &[&str], execs: Execs) -> Option<Route> {
    Some(match (method, path) {
        ("POST", ["auth"]) => to!(images::registry::login),
        ("GET", ["system", "df"]) => to!(system::disk_usage),
        ("GET", ["plugins"]) => to!(system::plugins),
        ("POST", ["containers", "create"]) => to!(standalone::create),
        ("POST", ["commit"]) => to!(crate::commit::commit),
        ("POST", ["containers", "prune"]) => to!(standalone::prune),
        ("POST", ["containers", id, "start"]) => to!(standalone::start; id),
        ("POST", ["containers", id, "stop"]) => to!(standalone::stop; id),
        ("POST", ["containers", id, "restart"]) => to!(standalone::restart; id),
        ("POST", ["containers", id, "rename"]) => to!(standalone::rename; id),
        ("POST", ["containers", id, "update"]) => to!(standalone::update; id),
        ("POST", ["containers", id, "resize"]) => to!(standalone::resize; id),
        ("POST", ["containers", id, "wait"]) => to!(standalone::wait; id),
        ("POST", ["containers", id, "attach"]) => to!(crate::attach::attach; id),
        ("HEAD", ["containers", id, "archive"]) => to!(archive::stat; id),
        ("GET", ["containers", id, "archive"]) => to!(archive::read; id),
        ("PUT", ["containers", id, "archive"]) => to!(archive::write; id),
        ("GET", ["containers", id, "export"]) => to!(archive::export; id),
        ("GET", ["containers", id, "changes"]) => to!(archive::changes; id),
        ("DELETE", ["containers", id]) => to!(standalone::remove; id),
        ("POST", ["build"]) => to!(build::build),
        ("POST", ["session"]) => to!(build::session),
        ("POST", ["build", "prune"]) => to!(build::prune),
        ("GET", ["containers", id, "logs"]) => to!(logs::of_container; id),
        ("GET", ["containers", id, "stats"]) => to!(stats::stream; id),
        ("GET", ["containers", id, "top"]) => to!(containers::top; id),
        ("POST", ["containers", id, "kill"]) => to!(containers::kill; id),
        ("POST", ["containers", id, "pause"]) => to!(containers::pause; id),
        ("POST", ["containers", id, "unpause"]) => to!(containers::unpause; id),
        ("POST", ["containers", id, "exec"]) => to!(exec::create, execs; id),
        ("POST", ["exec", id, "start"]) => to!(exec::start, execs; id),
        ("POST", ["exec", id, "resize"]) => to!(exec::resize, execs; id),
        ("GET", ["exec", id, "json"]) => to!(exec::inspect, execs; id),
        ("GET", ["volumes"]) => to!(volumes::list),
        ("GET", ["volumes", name]) => to!(volumes::inspect; name),
        ("POST", ["volumes", "create"]) => to!(volumes::create),
        ("POST", ["volumes", "prune"]) => to!(volumes::prune),
        ("DELETE", ["volumes", name]) => to!(volumes::remove; name),
        ("GET", ["images", "json"]) => to!(images::list),
        ("POST", ["images", "create"]) => to!(images::pull),
        ("POST", ["images", "load"]) => to!(images::load),
        ("POST", ["images", "prune"]) => to!(images::prune),
        ("GET", ["images", name @ .., "get"]) => to!(images::save; &name.join("/")),
        ("GET", ["images", name @ .., "json"]) => to!(images::inspect; &name.join("/")),
        ("GET", ["images", name @ .., "history"]) => to!(images::history; &name.join("/")),
        ("POST", ["images", name @ .., "tag"]) => to!(images::tag; &name.join("/")),
        ("POST", ["images", name @ .., "push"]) => to!(images::push::push; &name.join("/")),
        ("DELETE", ["images", name @ ..]) => to!(images::remove; &name.join("/")),
        _ => return None,
    })
}

/// The error for a path without a route.
fn missing(path: &[&str]) -> Error {
    match path {
        ["containers", ..] => Error::unsupported("this operation on containers is not supported"),
        ["build", "cancel"] | ["session" | "grpc", ..] => build::no_buildkit(),
        ["images", .., "search"] => Error::unsupported("searching for images is not supported"),
        ["images", .., "attestations"] => Error::unsupported("attestations are not supported"),
        ["volumes", _] => Error::unsupported("cluster volumes are not supported"),
        // `docker inspect` tries every kind of object, and goes on only after this status.
        ["plugins", _, "json"] => Error::not_found("plugins are not supported"),
        ["plugins", ..] => Error::unsupported(
            "managed plugins are not supported; run a volume plugin as a host service",
        ),
        _ => Error::not_found("page not found"),
    }
}
