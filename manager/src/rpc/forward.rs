//! Forwards leader-only calls from any manager to the leader.
//!
//! A call is forwarded unchanged, including its streams, and at most once: a follower rejects a forwarded call, and the
//! client retries.

use std::future::{Future, ready};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::TryStreamExt;
use http_body_util::{BodyStream, StreamBody};
use skep_proto::channel;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::server::NamedService;

use crate::actor;
use crate::leader_state::LeaderState;
use crate::peers::Peers;

/// How long a call waits for an election to finish.
const ELECTION_WAIT: Duration = Duration::from_secs(2);
/// Methods that every manager serves itself.
const LOCAL_METHODS: [&str; 3] = [
    "/skep.v1.Control/Events",
    "/skep.v2.Monitoring/GetUsage",
    LOCAL_STATUS,
];
/// Services that every manager serves itself, so that their streams outlive a leader.
const LOCAL_SERVICES: [&str; 2] = ["/skep.v2.History/", "/skep.v2.TaskAccess/"];
/// The method for users who find no leader.
pub(crate) const LOCAL_STATUS: &str = "/skep.v2.Monitoring/GetLocalStatus";
/// Header that marks a call forwarded by another manager.
pub const FORWARDED: &str = "skep-forwarded";
/// Header with the address of the original caller.
pub const FORWARDED_FOR: &str = "skep-forwarded-for";
/// Header with the original caller's node id, from its certificate.
pub const FORWARDED_NODE: &str = "skep-forwarded-node";

/// Wraps a gRPC service so that the leader handles its calls.
#[derive(Clone)]
pub struct Forward<S> {
    inner: S,
    leader_state: watch::Receiver<LeaderState>,
    peers: Peers,
}

impl<S> Forward<S> {
    /// Serves calls with `inner` while this manager is the leader, and forwards them otherwise.
    pub fn new(inner: S, leader_state: watch::Receiver<LeaderState>, peers: Peers) -> Self {
        Self {
            inner,
            leader_state,
            peers,
        }
    }
}

impl<S: NamedService> NamedService for Forward<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Forward<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, !>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // Take the service that was polled ready and leave the clone in its place.
        let clone = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, clone);
        let (mut leader_state, peers) = (self.leader_state.clone(), self.peers.clone());
        let path = request.uri().path();
        if LOCAL_METHODS.contains(&path) || LOCAL_SERVICES.iter().any(|name| path.starts_with(name))
        {
            return Box::pin(inner.call(request));
        }
        Box::pin(async move {
            match settled(&mut leader_state).await {
                LeaderState::Leading { .. } => {
                    let headers = request.headers().clone();
                    actor::with_actor(&headers, inner.call(request)).await
                }
                LeaderState::Following { .. } | LeaderState::Unknown
                    if request.headers().contains_key(FORWARDED) =>
                {
                    Ok(leader_changed().into_http())
                }
                LeaderState::Following { leader } => {
                    let changed = leader_state.wait_for(
                        |now| !matches!(now, LeaderState::Following { leader: now } if *now == leader),
                    );
                    // A dead leader never responds: fail on a leader change, so that the client retries with the new
                    // one.
                    tokio::select! {
                        answer = pass_on(request, leader, &peers) => Ok(answer),
                        _ = changed => Ok(leader_changed().into_http()),
                    }
                }
                LeaderState::Unknown => Ok(no_leader().into_http()),
            }
        })
    }
}

/// Waits until the leader is known, or until the timeout.
async fn settled(leader_state: &mut watch::Receiver<LeaderState>) -> LeaderState {
    let known = leader_state.wait_for(|leader_state| !matches!(leader_state, LeaderState::Unknown));
    match tokio::time::timeout(ELECTION_WAIT, known).await {
        Ok(Ok(leader_state)) => leader_state.clone(),
        Ok(Err(_)) | Err(_) => LeaderState::Unknown,
    }
}

pub(crate) fn leader_changed() -> Status {
    Status::unavailable("the leader has just changed; try again")
}

/// Returns the error that a user sees when there is no leader.
pub fn no_leader() -> Status {
    Status::unavailable(
        "the cluster has no leader: more than half of its managers must be up and able to reach each other; check \
         them with: skep status",
    )
}

/// The empty frame that ends a request is no longer marked as the last once a layer has wrapped the body. The leader's HTTP/2
/// server takes a hundred unmarked ones for a flood, and closes the connection with all its calls.
fn without_empty_frames(body: Body) -> Body {
    let frames = BodyStream::new(body)
        .try_filter(|frame| ready(frame.data_ref().is_none_or(|data| !data.is_empty())));
    Body::new(StreamBody::new(frames))
}

/// Sends a call to the leader, with the caller's address and node in its headers.
pub(crate) async fn pass_on(
    mut request: Request<Body>,
    leader: SocketAddr,
    peers: &Peers,
) -> Response<Body> {
    let from = Peers::caller(request.extensions());
    let headers = request.headers_mut();
    headers.insert(FORWARDED, HeaderValue::from_static("1"));
    for (name, text) in [(FORWARDED_FOR, from.address), (FORWARDED_NODE, from.node)] {
        headers.remove(name);
        if let Some(value) = text.and_then(|text| HeaderValue::from_str(&text).ok()) {
            headers.insert(name, value);
        }
    }
    let mut channel = match peers.manager(leader) {
        Ok(channel) => channel,
        Err(error) => {
            return Status::unavailable(format!("cannot reach the leader at {leader}: {error}"))
                .into_http();
        }
    };
    let sent = match std::future::poll_fn(|context| channel.poll_ready(context)).await {
        Ok(()) => channel.call(request.map(without_empty_frames)).await,
        Err(error) => Err(error),
    };
    sent.unwrap_or_else(|error| {
        peers.forget(leader);
        let reason = channel::innermost(&error);
        Status::unavailable(format!("the leader at {leader} did not answer: {reason}")).into_http()
    })
}
