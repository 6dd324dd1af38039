//! Relays the calls of a node that cannot reach the leader.
//!
//! The follower authenticates the node and names it and its address in headers. The leader accepts those only from a
//! manager, and then handles the call as if the node had connected itself.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::task::{Context, Poll};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use http_body_util::{BodyStream, StreamBody};
use skep_proto::channel::{self, Connection, Peer};
use skep_proto::node::Role;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::server::NamedService;

use crate::leader::LeaderState;
use crate::peers::Peers;
use crate::rpc::forward::{FORWARDED_FOR, FORWARDED_NODE, leader_changed, pass_on};

const DISPATCH: &str = "skep.v1.Dispatch";
/// The name of a relayed call. Under the usual one, the leader would take a call for the follower's own.
const RELAYED: &str = "skep.v1.RelayedDispatch";

type Reply = BoxFuture<'static, Result<Response<Body>, !>>;

/// The follower's side: wraps the dispatcher, inside the check that the caller is a node.
#[derive(Clone)]
pub struct RelayToLeader<S> {
    pub inner: S,
    pub leader_state: watch::Receiver<LeaderState>,
    pub peers: Peers,
}

impl<S> NamedService for RelayToLeader<S> {
    const NAME: &'static str = DISPATCH;
}

impl<S> Service<Request<Body>> for RelayToLeader<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = Reply;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Reply {
        let LeaderState::Following { leader } = self.leader_state.borrow().clone() else {
            return Box::pin(self.inner.call(request));
        };
        let peers = if method(&request) != "Session" {
            self.peers.clone()
        } else if header(request.headers(), channel::RELAY) == Some(leader) {
            // On a shared connection, a node that does not read would use up the others' flow-control window.
            self.peers.unshared()
        } else {
            // The node has not tried this leader yet: the refusal names it.
            return Box::pin(self.inner.call(request));
        };
        let leader_state = self.leader_state.clone();
        Box::pin(async move { Ok(relay(request, leader, leader_state, peers).await) })
    }
}

/// Relays a call for as long as this manager follows `leader`.
async fn relay(
    mut request: Request<Body>,
    leader: SocketAddr,
    mut leader_state: watch::Receiver<LeaderState>,
    peers: Peers,
) -> Response<Body> {
    rename(&mut request, RELAYED);
    let mut changed = Box::pin(async move {
        let following = LeaderState::Following { leader };
        let _ = leader_state.wait_for(|now| *now != following).await;
    });
    let response = tokio::select! {
        response = pass_on(request, leader, &peers) => response,
        () = &mut changed => return leader_changed().into_http(),
    };
    if Status::from_header_map(response.headers()).is_some() {
        return response;
    }
    let mut response =
        response.map(|body| Body::new(StreamBody::new(BodyStream::new(body).take_until(changed))));
    if let Ok(value) = HeaderValue::from_str(&leader.to_string()) {
        response.headers_mut().insert(channel::LEADER, value);
    }
    response
}

/// The leader's side: wraps the check that the caller is a node, inside the check that the relay is a manager.
#[derive(Clone)]
pub struct Relayed<S>(pub S);

impl<S> NamedService for Relayed<S> {
    const NAME: &'static str = RELAYED;
}

impl<S> Service<Request<Body>> for Relayed<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = Reply;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Reply {
        let relay = request.extensions().get::<Connection>();
        let Some(origin) = relay.and_then(|relay| origin(relay, request.headers())) else {
            let status = Status::invalid_argument("a relayed call must name its node and address");
            return Box::pin(async move { Ok(status.into_http()) });
        };
        request.extensions_mut().insert(origin);
        rename(&mut request, DISPATCH);
        Box::pin(self.0.call(request))
    }
}

/// Returns the connection that the node would have had with the leader. Its address tells a clone from the original.
fn origin(relay: &Connection, headers: &HeaderMap) -> Option<Connection> {
    let from: IpAddr = header(headers, FORWARDED_FOR)?;
    Some(Connection {
        remote: match from.is_loopback() {
            // The node runs on the relay's machine.
            true => relay.remote,
            false => SocketAddr::new(from, 0),
        },
        peer: Some(Peer {
            node: header(headers, FORWARDED_NODE)?,
            role: Role::Worker,
            cluster: relay.peer?.cluster,
        }),
        stamp: None,
    })
}

fn header<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

fn method(request: &Request<Body>) -> &str {
    request.uri().path().rsplit('/').next().unwrap_or_default()
}

/// Addresses the call to the same method of another service.
fn rename(request: &mut Request<Body>, service: &str) {
    // Both parts are valid in a path, so this cannot fail.
    let uri = format!("/{service}/{}", method(request)).parse();
    *request.uri_mut() = uri.unwrap_or_default();
}
