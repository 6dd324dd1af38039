//! Lets a manager renew its own certificate when there may be no leader to do it.
//!
//! Managers whose certificates have all expired reject each other, so there is no leader to issue new ones. But each
//! has the CA key in its state. A manager signs only for itself, only once its certificate is invalid, and only as the
//! node that its state records. Pure, except for generating a key.

use std::time::SystemTime;

use skep_proto::channel::{BACKDATED, Credentials, IdentityError, csr, validity};
use skep_proto::ids::RaftId;
use skep_proto::node::Role;

use super::issue::issue;
use super::join::former_peer;
use super::sign::{CaError, MAX_LIFETIME};
use crate::state::State;

/// Why a manager cannot renew its own certificate.
#[derive(Debug, thiserror::Error)]
pub enum SelfRenewalError {
    /// Its state is too old, or it is no longer that manager.
    #[error(
        "its local cluster state does not list it as a manager, or its certificate was issued by a different root CA"
    )]
    Unknown,
    /// No certificate can be valid both now and during the old certificate's validity.
    #[error("its certificate is not valid until years from now: check this machine's clock")]
    Clock,
    /// Its current credentials cannot be read.
    #[error(transparent)]
    Held(#[from] IdentityError),
    /// Generating the key failed.
    #[error(transparent)]
    Key(#[from] csr::RequestError),
    /// Signing failed.
    #[error(transparent)]
    Sign(#[from] CaError),
}

/// Issues new credentials for the manager with the Raft id `raft`, based on `state`, to replace `credentials`, which are
/// invalid at `now`.
///
/// # Errors
/// Fails if `state` does not list it as a manager, or does not know the root that signed its last certificate.
pub(crate) fn renew_own_certificate(
    state: &State,
    raft: RaftId,
    credentials: &Credentials,
    now: SystemTime,
) -> Result<Credentials, SelfRenewalError> {
    let cluster = state.cluster().ok_or(SelfRenewalError::Unknown)?;
    let former = credentials.chain.first().ok_or(IdentityError::Empty)?;
    let peer = former_peer(cluster, former).ok_or(SelfRenewalError::Unknown)?;
    let node = state.node(peer.node).filter(|node| {
        let manager = node.manager.as_ref();
        manager.is_some_and(|manager| manager.raft == raft)
    });
    let node = node.ok_or(SelfRenewalError::Unknown)?;
    // Start when the old certificate did: if this machine's clock is ahead, the new one stays valid after the clock is
    // corrected.
    let expiry = cluster.spec.certificate_expiry.min(MAX_LIFETIME);
    let (begins, ends) = validity(former)?;
    let signed = (begins + BACKDATED).clamp(now + expiry - MAX_LIFETIME, now);
    let life = expiry + now.duration_since(signed).unwrap_or_default();
    // And end no earlier than the old one, in case the clock is behind.
    let life = life.max(ends.duration_since(signed).unwrap_or_default());
    if life > MAX_LIFETIME {
        return Err(SelfRenewalError::Clock);
    }
    let request = csr::request()?;
    Ok(Credentials {
        chain: issue(
            state,
            cluster,
            &request.csr,
            (node, Role::Manager),
            (life, signed),
        )?,
        key: request.key,
        root: cluster.authority.certificate.clone(),
    })
}
