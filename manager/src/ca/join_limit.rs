//! Limits concurrent join requests, which anyone who can reach the port may send without a certificate.
//!
//! A request is buffered in memory until it is complete, and needs a quorum read before its secret is checked. So only
//! a few are handled at a time, and the rest wait. An incomplete request holds no permit and blocks no other. Callers
//! with a node certificate bypass the limit.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use parking_lot::Mutex;
use skep_proto::channel::{Connection, limit_key};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;

/// Maximum size of a join request; most of it is the node's labels.
pub(crate) const MAX_JOIN_REQUEST_BYTES: usize = 64 << 10;
/// Length of the gRPC message header.
const PREFIX: usize = 5;
/// Maximum number of requests handled concurrently.
const MAX_CONCURRENT: usize = 32;
/// Maximum number of requests being read or waiting for a permit; they use at most 32 MiB.
const MAX_WAITING: usize = 512;
/// Timeout of a request, including its wait for a permit. An election plus a commit take less.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// A gRPC service that limits the concurrency of callers without a certificate.
#[derive(Clone)]
pub struct JoinLimiter<S> {
    inner: S,
    waiting: WaitQueue,
    turns: Arc<Semaphore>,
}

impl<S> JoinLimiter<S> {
    /// Wraps `inner`.
    pub fn new(inner: S) -> Self {
        Self {
            inner,
            waiting: WaitQueue::default(),
            turns: Arc::new(Semaphore::new(MAX_CONCURRENT)),
        }
    }
}

/// A waiting request's source address, and a channel that closes when it stops waiting.
type Waiter = (IpAddr, oneshot::Sender<!>);

/// The requests that have no permit yet, oldest first.
#[derive(Clone, Default)]
struct WaitQueue(Arc<Mutex<VecDeque<Waiter>>>);

impl WaitQueue {
    /// Queues a request for as long as it holds the returned receiver, which resolves if the request is evicted.
    ///
    /// If the queue is full, the oldest request of the address with the most requests is evicted, so a flood displaces
    /// only itself.
    fn enter(&self, from: IpAddr) -> oneshot::Receiver<!> {
        let from = limit_key(from);
        let mut all = self.0.lock();
        all.retain(|(_, held)| !held.is_closed());
        if all.len() >= MAX_WAITING {
            let mut of = BTreeMap::<IpAddr, usize>::new();
            for (from, _) in all.iter() {
                *of.entry(*from).or_default() += 1;
            }
            let max = of.values().max();
            let oldest = all.iter().position(|(from, _)| of.get(from) == max);
            drop(oldest.and_then(|at| all.remove(at)));
        }
        let (held, place) = oneshot::channel();
        all.push_back((from, held));
        place
    }
}

/// Reads the whole request body into memory.
async fn read_body(request: Request<Body>) -> Result<Request<Body>, Status> {
    let (head, body) = request.into_parts();
    let collected = Limited::new(body, PREFIX + MAX_JOIN_REQUEST_BYTES)
        .collect()
        .await;
    let invalid = |error| format!("a request to join is too large or was interrupted: {error}");
    let collected = collected.map_err(|error| Status::out_of_range(invalid(error)))?;
    Ok(Request::from_parts(head, Body::new(collected)))
}

fn busy() -> Status {
    Status::unavailable(
        "this manager is handling too many join requests; try again, or try another manager",
    )
}

impl<S: NamedService> NamedService for JoinLimiter<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for JoinLimiter<S>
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
        let connection = request.extensions().get::<Connection>();
        if connection.is_some_and(|it| it.peer.is_some()) {
            return Box::pin(self.inner.call(request));
        }
        // Use the instance that was polled ready, and leave the clone in its place.
        let clone = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, clone);
        let from = connection.map_or(Ipv4Addr::UNSPECIFIED.into(), |it| it.remote.ip());
        let (place, turns) = (self.waiting.enter(from), self.turns.clone());
        Box::pin(async move {
            let response = async {
                let waits = async {
                    let request = read_body(request).await?;
                    Ok((request, turns.acquire().await))
                };
                let its_turn = tokio::select! {
                    its_turn = waits => its_turn,
                    _ = place => Err(busy()),
                };
                match its_turn {
                    Ok((request, _turn)) => inner.call(request).await,
                    Err(refused) => Ok(refused.into_http()),
                }
            };
            let response = timeout(JOIN_TIMEOUT, response).await;
            response.unwrap_or_else(|_| Ok(busy().into_http()))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::stream;
    use http_body::Frame;
    use http_body_util::StreamBody;
    use skep_proto::channel::Peer;
    use skep_proto::ids::{ClusterId, NodeId};
    use skep_proto::node::Role;
    use tokio::task::{JoinSet, yield_now};

    use super::*;

    /// Counts calls and never responds.
    #[derive(Clone, Default)]
    struct NeverResponds(Arc<AtomicUsize>);

    impl Service<Request<Body>> for NeverResponds {
        type Response = Response<Body>;
        type Error = !;
        type Future = std::future::Pending<Result<Response<Body>, !>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Request<Body>) -> Self::Future {
            self.0.fetch_add(1, Ordering::Relaxed);
            std::future::pending()
        }
    }

    fn from(peer: Option<Peer>) -> Request<Body> {
        saying(Body::empty(), peer)
    }

    /// Begins to say something, and never ends.
    fn stalled() -> Request<Body> {
        let silence = stream::pending::<Result<Frame<bytes::Bytes>, !>>();
        saying(Body::new(StreamBody::new(silence)), None)
    }

    fn saying(body: Body, peer: Option<Peer>) -> Request<Body> {
        let mut request = Request::new(body);
        request.extensions_mut().insert(Connection {
            remote: ([192, 0, 2, 1], 1).into(),
            peer,
            stamp: None,
        });
        request
    }

    #[tokio::test]
    async fn joins_within_the_limit_are_all_answered_at_once() {
        let deaf = NeverResponds::default();
        let mut limiter = JoinLimiter::new(deaf.clone());
        let mut calls = JoinSet::new();
        for _ in 0..2 * MAX_CONCURRENT {
            calls.spawn(limiter.call(from(None)));
        }
        for _ in 0..100 {
            yield_now().await;
        }
        assert_eq!(deaf.0.load(Ordering::Relaxed), MAX_CONCURRENT);
        let node = Peer {
            node: NodeId::new(1),
            role: Role::Worker,
            cluster: ClusterId::new(1),
        };
        calls.spawn(limiter.call(from(Some(node))));
        assert_eq!(deaf.0.load(Ordering::Relaxed), MAX_CONCURRENT + 1);
    }

    #[tokio::test]
    async fn a_stalled_join_does_not_block_others() {
        let deaf = NeverResponds::default();
        let mut limiter = JoinLimiter::new(deaf.clone());
        let mut calls = JoinSet::new();
        for _ in 0..2 * MAX_WAITING {
            calls.spawn(limiter.call(stalled()));
        }
        calls.spawn(limiter.call(from(None)));
        for _ in 0..100 {
            yield_now().await;
        }
        assert_eq!(deaf.0.load(Ordering::Relaxed), 1);
        let gave_way = std::iter::from_fn(|| calls.try_join_next()).count();
        assert_eq!(gave_way, MAX_WAITING + 1);
    }

    #[test]
    fn a_flood_of_joins_does_not_evict_an_earlier_caller() {
        let waiting = WaitQueue::default();
        let [alone, crowd, last] = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
        let mut alone = waiting.enter(alone);
        let mut crowd: Vec<_> = (1..MAX_WAITING).map(|_| waiting.enter(crowd)).collect();
        let mut last = waiting.enter(last);
        let waits = |place: &mut oneshot::Receiver<!>| {
            place.try_recv() == Err(oneshot::error::TryRecvError::Empty)
        };
        assert!(waits(&mut alone) && waits(&mut last));
        assert!(!waits(&mut crowd[0]) && waits(&mut crowd[1]));
    }
}
