//! A manager's next certificate where nobody may be left who could give it one.
//!
//! Managers whose certificates have all run out refuse each other, so none of them leads, and without a leader no
//! certificate is made. But each of them has in its state what signs certificates. It signs for itself alone, once the one it
//! has does not hold any more, and as the node that its state says it is. Pure but for the key that it draws.

use std::time::SystemTime;

use skep_proto::channel::{BACKDATED, Credentials, IdentityError, csr, validity};
use skep_proto::ids::RaftId;
use skep_proto::node::Role;

use super::issue::issue;
use super::join::former_peer;
use super::sign::{CaError, LONGEST_LIFE};
use crate::state::State;

/// Why a manager cannot sign for itself.
#[derive(Debug, thiserror::Error)]
pub enum NotItself {
    /// It has been away for long, or is not what it was.
    #[error(
        "by what it has of the cluster's state, it is no manager of it, or its certificate is of another root"
    )]
    Unknown,
    /// No certificate holds both now and then.
    #[error("its certificate begins years from now: look at this machine's clock")]
    Clock,
    /// What it has cannot be read.
    #[error(transparent)]
    Held(#[from] IdentityError),
    /// No key.
    #[error(transparent)]
    Key(#[from] csr::RequestError),
    /// The authority.
    #[error(transparent)]
    Sign(#[from] CaError),
}

/// The next credentials of the manager with the number `raft`, made from `state`, in place of those in `held`, which do not
/// hold at `now`.
///
/// # Errors
/// When `state` does not have it as a manager, or knows less than who signed its last certificate.
pub fn sign_itself(
    state: &State,
    raft: RaftId,
    held: &Credentials,
    now: SystemTime,
) -> Result<Credentials, NotItself> {
    let cluster = state.cluster().ok_or(NotItself::Unknown)?;
    let former = held.chain.first().ok_or(IdentityError::Empty)?;
    let peer = former_peer(cluster, former).ok_or(NotItself::Unknown)?;
    let node = state.node(peer.node).filter(|node| {
        let manager = node.manager.as_ref();
        manager.is_some_and(|manager| manager.raft == raft)
    });
    let node = node.ok_or(NotItself::Unknown)?;
    // It holds from when the last one did: if it is this machine's clock that is ahead, what it signs goes on to hold once that
    // is put right.
    let expiry = cluster.spec.certificate_expiry.min(LONGEST_LIFE);
    let (begins, ends) = validity(former)?;
    let signed = (begins + BACKDATED).clamp(now + expiry - LONGEST_LIFE, now);
    let life = expiry + now.duration_since(signed).unwrap_or_default();
    // And for as long as the last one does, for a clock that is behind.
    let life = life.max(ends.duration_since(signed).unwrap_or_default());
    if life > LONGEST_LIFE {
        return Err(NotItself::Clock);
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
