//! Authorizes gRPC calls from nodes: the certificate identifies the caller, and `State` gives its role.
//!
//! A demoted or removed node is rejected at its next call, whatever its certificate claims. Raft messages are an
//! exception: a member is accepted until the group has removed it, and a manager whose log lags cannot know the current
//! managers yet.
//!
//! The rejection tells a removed node that it was removed, as opposed to merely unknown here.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use skep_proto::channel::{self, Connection, Peer, Stamp};
use skep_proto::ids::{NodeId, RaftId};
use skep_proto::node::Role;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Extensions, Request, Response};
use tonic::server::NamedService;

use crate::raft_store::RaftStore;
use crate::state::State;

/// Which callers are allowed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AllowedCallers {
    /// Managers of this cluster.
    Managers,
    /// Members of the Raft group, and managers whose certificate is newer than this manager's applied state: it must
    /// accept their messages to learn about them.
    Members,
    /// All nodes of this cluster.
    Nodes,
}

/// A gRPC service wrapped in an authorization check.
#[derive(Clone)]
pub struct Admit<S> {
    inner: S,
    store: RaftStore,
    admitted: AllowedCallers,
}

impl<S> Admit<S> {
    /// Wraps `inner`, allowing only the `admitted` callers.
    pub fn new(inner: S, store: RaftStore, admitted: AllowedCallers) -> Self {
        Self {
            inner,
            store,
            admitted,
        }
    }

    fn check(&self, extensions: &Extensions) -> Result<(), Status> {
        let connection = extensions.get::<Connection>();
        let Some((peer, stamp)) = connection.and_then(|it| Some((it.peer?, it.stamp))) else {
            return Err(Status::unauthenticated(
                "this call needs a certificate issued by the cluster",
            ));
        };
        let state = self.store.stale();
        let role_in_state = state.node(peer.node).map(|node| node.spec.role);
        let member = |raft| self.store.is_member(raft);
        let may = match self.admitted {
            AllowedCallers::Members => accepts_raft_peer(&state, &peer, stamp, member),
            AllowedCallers::Managers => role_in_state == Some(Role::Manager),
            AllowedCallers::Nodes => role_in_state.is_some(),
        };
        match role_in_state {
            _ if may => Ok(()),
            None => Err(Status::permission_denied(format!(
                "node {} is not a member of the cluster; to join again, run on that machine: skep swarm leave \
                 --force, then skep swarm join",
                peer.node
            ))),
            Some(_) => Err(Status::permission_denied(format!(
                "node {} is not a manager",
                peer.node
            ))),
        }
    }
}

/// Returns whether Raft messages from a peer are accepted. Its Raft id is valid while `State` or the group has it,
/// since its vote may be needed to remove it. Otherwise the newer of the local state and the certificate decides.
fn accepts_raft_peer(
    state: &State,
    peer: &Peer,
    stamp: Option<Stamp>,
    member: impl Fn(RaftId) -> bool,
) -> bool {
    let known = state.node(peer.node);
    if known.is_some_and(|node| node.manager.is_some()) {
        return true;
    }
    let incarnation = state.cluster().map_or(0, |cluster| cluster.incarnation);
    peer.role == Role::Manager
        && match stamp {
            Some(stamp) => {
                stamp.raft.is_some_and(member) || stamp.is_later_than(incarnation, state.applied())
            }
            // Releases that did not stamp certificates did not support demotion either.
            None => known.is_none(),
        }
}

/// Returns the incarnation of the cluster that a node was removed from. The node stops its containers in response, so
/// this is confirmed by a quorum read rather than taken from local state alone.
async fn removed_from(store: &RaftStore, node: Option<NodeId>) -> Option<u64> {
    let node = node.filter(|node| store.stale().was_removed(*node))?;
    let state = store.read().await.ok()?;
    let cluster = state.cluster().filter(|_| state.was_removed(node))?;
    Some(cluster.incarnation)
}

impl<S: NamedService> NamedService for Admit<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Admit<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = !> + Send + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, !>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), !>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Err(mut refusal) = self.check(request.extensions()) else {
            return Box::pin(self.inner.call(request));
        };
        let connection = request.extensions().get::<Connection>();
        let peer = connection.and_then(|it| it.peer);
        let node = peer.filter(|_| self.admitted == AllowedCallers::Nodes);
        let (node, store) = (node.map(|peer| peer.node), self.store.clone());
        Box::pin(async move {
            if let Some(incarnation) = removed_from(&store, node).await {
                let metadata = refusal.metadata_mut();
                metadata.insert(channel::REMOVED, incarnation.into());
            }
            Ok(refusal.into_http())
        })
    }
}

#[cfg(test)]
mod tests;
