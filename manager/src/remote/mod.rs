//! Remote access for users: a caller without a certificate presents a token, and may do what its role allows.
//!
//! A token is checked with a linearizable read, so revocation takes effect immediately, and no token is accepted
//! without a quorum. Calls not listed for a role are denied (`permissions`), and every message of a deploy token is inspected
//! (`scope`). The handlers confine a stack token (`access`). Nodes are not handled here: they present a
//! certificate, which `admit` checks.

mod authenticate;
mod certificate;
mod denial_log;
mod deploy_scope;
mod lookup_limit;
mod permissions;
mod revocation;
mod scope;
mod spec_diff;
mod tls;

#[cfg(test)]
mod tests;

use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use skep_proto::channel::{AccessToken, Connection};
use skep_proto::time::WallTime;
use skep_proto::token::{StoredToken, TokenRole};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::server::NamedService;

pub use crate::access::BuildAccess;
use crate::actor;
use crate::raft_store::RaftStore;
use crate::rpc::forward::{FORWARDED, FORWARDED_FOR, FORWARDED_NODE};
use authenticate::{AuthError, verify_token};
pub use certificate::{CertificateAuth, CertifiedClient};
use denial_log::DenialLog;
use lookup_limit::LookupLimit;
use revocation::{guard_request, guard_response, refused};
use scope::Bearer;
pub use tls::ClientCertificate;

/// The header that carries the token, after the word `Bearer`.
const AUTHORIZATION: &str = "authorization";

/// Wraps the service `N` for admitted nodes and for users with a token.
pub struct RemoteAuth<N, A, U> {
    store: RaftStore,
    nodes: A,
    users: U,
    lookups: LookupLimit,
    refusals: DenialLog,
    name: PhantomData<fn() -> N>,
}

impl<N, A: Clone, U: Clone> Clone for RemoteAuth<N, A, U> {
    fn clone(&self) -> Self {
        Self {
            store: self.store.clone(),
            nodes: self.nodes.clone(),
            users: self.users.clone(),
            lookups: self.lookups.clone(),
            refusals: self.refusals.clone(),
            name: PhantomData,
        }
    }
}

impl<N, A, U> RemoteAuth<N, A, U> {
    /// Serves nodes with `nodes`, and users with a valid token with `users`.
    pub fn new(store: RaftStore, nodes: A, users: U) -> Self {
        Self {
            store,
            nodes,
            users,
            lookups: LookupLimit::default(),
            refusals: DenialLog::default(),
            name: PhantomData,
        }
    }
}

impl<N: NamedService, A, U> NamedService for RemoteAuth<N, A, U> {
    const NAME: &'static str = N::NAME;
}

type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response<Body>, !>> + Send>>;

impl<N, A, U> Service<Request<Body>> for RemoteAuth<N, A, U>
where
    A: Service<Request<Body>, Response = Response<Body>, Error = !>,
    A::Future: Send + 'static,
    U: Service<Request<Body>, Response = Response<Body>, Error = !> + Clone + Send + 'static,
    U::Future: Send,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), !>> {
        match self.nodes.poll_ready(context) {
            Poll::Ready(Ok(())) => self.users.poll_ready(context),
            other => other,
        }
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let connection = request.extensions().get::<Connection>();
        if connection.is_some_and(|it| it.peer.is_some()) {
            return Box::pin(self.nodes.call(request));
        }
        // Take the service that was polled ready and leave the clone in its place.
        let clone = self.users.clone();
        let mut users = std::mem::replace(&mut self.users, clone);
        let (store, lookups) = (self.store.clone(), self.lookups.clone());
        let from = connection.map(|it| it.remote);
        let refusals = self.refusals.clone();
        let only_reads = permissions::only_reads(request.uri().path());
        Box::pin(async move {
            match authorize(&store, &lookups, request).await {
                Ok((request, stored)) => {
                    let response = users.call(request).await?;
                    Ok(guard_response(store, stored.token.id, response))
                }
                Err(status) => {
                    refusals.record(from, &status, only_reads);
                    Ok(status.into_http())
                }
            }
        })
    }
}

/// Authenticates and authorizes a call. Returns the request to pass on and its token.
async fn authorize(
    store: &RaftStore,
    lookups: &LookupLimit,
    mut request: Request<Body>,
) -> Result<(Request<Body>, Arc<StoredToken>), Status> {
    let shown = take_token(request.headers_mut()).map_err(|unknown| refused(&unknown))?;
    // A token that is known locally does not compete with unknown ones for a permit.
    let place = match verify_token(&store.stale(), &shown, WallTime::now()) {
        Ok(_) => None,
        Err(_) => Some(lookups.place()?),
    };
    let state = match store.read().await {
        Ok(state) => state,
        // This call exists for a cluster without a quorum, so the manager's last state has to do.
        Err(_) if request.uri().path() == crate::rpc::forward::LOCAL_STATUS => store.stale(),
        Err(error) => return Err(Status::unavailable(error.to_string())),
    };
    let stored =
        verify_token(&state, &shown, WallTime::now()).map_err(|unknown| refused(&unknown))?;
    drop(place);
    let spec = &stored.token.spec;
    let call = request.uri().path();
    let is_for_stacks = state.grant(stored.token.id).is_some();
    let (role, is_permitted) = if is_for_stacks {
        ("stack", permissions::STACK_CALLS.contains(&call))
    } else {
        (spec.role.word(), permissions::may(&spec.role, call))
    };
    if !is_permitted {
        return Err(Status::permission_denied(format!(
            "token \"{}\" has the role {}, which may not do \"{}\"",
            spec.name,
            role,
            permissions::words(call)
        )));
    }
    name(&mut request, &spec.name);
    let (there, id) = (store.clone(), stored.token.id);
    let mut request = request.map(|body| guard_request(there, id, body));
    if let TokenRole::Deploy(bounds) = &spec.role
        && !is_for_stacks
    {
        let bearer = Bearer {
            name: &spec.name,
            bounds,
            state: &state,
        };
        request = bearer.looked_at(request).await?;
    }
    Ok((request, stored))
}

/// Removes the token from the headers and parses it, so that the inner services never see it.
fn take_token(headers: &mut HeaderMap) -> Result<AccessToken, AuthError> {
    let shown = headers.remove(AUTHORIZATION).ok_or(AuthError::Nothing)?;
    let text = shown.to_str().ok();
    let text = text.and_then(|text| text.strip_prefix("Bearer "));
    Ok(text.unwrap_or_default().parse()?)
}

/// Sets the caller identity header, and drops any that the caller supplied.
fn name(request: &mut Request<Body>, token: &str) {
    let connection = request.extensions().get::<Connection>();
    let from = connection.map_or_else(String::new, |it| it.remote.ip().to_string());
    let headers = request.headers_mut();
    for header in [actor::HEADER, FORWARDED, FORWARDED_FOR, FORWARDED_NODE] {
        headers.remove(header);
    }
    // Token names are always valid header values.
    if let Ok(value) = HeaderValue::from_str(&actor::of_token(token, &from)) {
        headers.insert(actor::HEADER, value);
    }
}
