//! Authenticates Docker's clients. Their token holds the digest of a certificate in place of that of a secret.
//!
//! A certificate is public, but cannot be presented as a bearer token: a secret has exactly 32 bytes.

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::task::Poll;
use std::time::{Duration, SystemTime};

use rustls::ServerConfig;
use skep_proto::ids::TokenId;
use skep_proto::time::WallTime;
use skep_proto::token::{TokenRole, secret_digest};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::authenticate::check_validity;
use super::revocation::{refused, until_invalid};
use crate::actor;
use crate::raft_store::RaftStore;

/// How often an open connection needs a quorum: a manager that is cut off would not learn of a revocation.
const QUORUM_INTERVAL: Duration = Duration::from_secs(30);
/// The reads in a row that may fail, so that an election closes no connection.
const QUORUM_ATTEMPTS: u32 = 2;

/// Checks client certificates against the tokens of a manager.
pub struct CertificateAuth {
    pub(crate) store: RaftStore,
    pub(crate) stop: CancellationToken,
}

/// A client whose certificate is that of a valid token.
#[derive(Debug)]
pub struct CertifiedClient {
    /// Its name in events.
    pub actor: String,
    /// Whether it has full access.
    pub is_admin: bool,
    /// Whether it may act only in certain stacks.
    pub is_for_stacks: bool,
    token: TokenId,
}

impl CertificateAuth {
    /// Returns the TLS settings for a server with these host names and addresses. They accept any client certificate, so
    /// [`Self::authenticate`] must follow the handshake.
    ///
    /// # Errors
    /// Fails if this manager has no usable root CA yet.
    pub fn server_config(&self, names: Vec<String>, now: SystemTime) -> io::Result<ServerConfig> {
        let state = self.store.stale();
        let cluster = state
            .cluster()
            .ok_or_else(|| io::Error::other("this manager has no cluster state yet"))?;
        super::tls::server_config(&cluster.authority, names, now)
    }

    /// Finds the token of `certificate` (DER) with a linearizable read.
    ///
    /// # Errors
    /// Fails without a quorum or a valid token.
    pub async fn authenticate(
        &self,
        certificate: &[u8],
        from: IpAddr,
    ) -> Result<CertifiedClient, Status> {
        let state = self.store.read().await;
        let state = state.map_err(|error| {
            Status::unavailable(format!("cannot check the client certificate: {error}"))
        })?;
        let digest = secret_digest(certificate);
        let Some(stored) = state.tokens().find(|it| it.digest == digest) else {
            return Err(Status::unauthenticated(
                "the client certificate was revoked, or is not of this cluster; create one on a manager with: \
                 skep token create --docker-certs DIR NAME",
            ));
        };
        check_validity(&state, stored, WallTime::now()).map_err(|error| refused(&error))?;
        let token = &stored.token;
        let is_for_stacks = state.grant(token.id).is_some();
        let is_admin = match token.spec.role {
            TokenRole::Admin => true,
            TokenRole::Read => false,
            TokenRole::Deploy(_) if is_for_stacks => false,
            TokenRole::Deploy(_) => {
                return Err(Status::permission_denied(
                    "a deploy token cannot use the Docker Engine API",
                ));
            }
        };
        Ok(CertifiedClient {
            actor: actor::of_token(&token.spec.name, &from.to_string()),
            is_admin,
            is_for_stacks,
            token: token.id,
        })
    }

    /// Waits until the client's token is revoked or expires, or this manager can no longer tell.
    pub async fn until_invalid(&self, client: &CertifiedClient) {
        let cut_off = async {
            let mut failures = 0;
            while failures < QUORUM_ATTEMPTS {
                tokio::time::sleep(QUORUM_INTERVAL).await;
                failures = self.store.read().await.map_or(failures + 1, |_| 0);
            }
        };
        // The connections of a client are woken one by one. Without this check at each poll, one could still serve a request
        // after another was cut, and `docker exec` would take its cut session for a success.
        let has_ended = poll_fn(|_| {
            let is_valid = self.store.peek(|state| {
                state
                    .token(client.token)
                    .is_some_and(|stored| !stored.token.expired(WallTime::now()))
            });
            if is_valid {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        });
        tokio::select! {
            () = has_ended => {}
            _ = until_invalid(self.store.clone(), client.token) => {}
            () = cut_off => {}
            () = self.stop.cancelled() => {}
        }
    }
}
