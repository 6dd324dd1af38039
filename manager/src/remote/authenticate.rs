//! Verifies that a presented token belongs to this cluster. Pure.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::channel::{AccessError, AccessToken, root_digest};
use skep_proto::time::WallTime;
use skep_proto::token::{StoredToken, secret_digest};
use skep_proto::unit;
use subtle::ConstantTimeEq;

use crate::state::State;

/// Why a remote caller fails authentication.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AuthError {
    /// Neither certificate nor token.
    #[error(
        "this call needs a certificate of the cluster or a token; create a token on a manager with: skep token create"
    )]
    Nothing,
    /// The token is malformed.
    #[error(transparent)]
    Malformed(#[from] AccessError),
    /// The token names another cluster's root CA.
    #[error(
        "the token belongs to another cluster; create one on a manager of this cluster with: skep token create"
    )]
    OtherCluster,
    /// The token was removed.
    #[error(
        "the token was revoked: this cluster no longer has a token with the id {0}; create another on a manager \
         with: skep token create"
    )]
    Revoked(String),
    /// The id is known, but the secret does not match.
    #[error("the token's secret is not the one that the cluster knows; copy the whole token again")]
    Secret,
    /// A recovery has brought the token back.
    #[error(
        "token \"{0}\" is suspended since the cluster was recovered, because it may have been revoked; an administrator \
         can let it work again with: skep token readmit {0}"
    )]
    Suspended(String),
    /// The token has expired.
    #[error(
        "token \"{name}\" has expired ({ago} ago); renew it on a manager with: skep token update {name} --expires DURATION"
    )]
    Expired {
        /// Its name.
        name: String,
        /// The time since it expired.
        ago: String,
    },
}

/// Verifies `shown` and returns the stored token. The secret is compared in constant time.
///
/// # Errors
/// Fails with the reason why the token is invalid.
pub(crate) fn verify_token(
    state: &State,
    shown: &AccessToken,
    now: WallTime,
) -> Result<Arc<StoredToken>, AuthError> {
    let digest = secret_digest(&shown.secret);
    let Some(stored) = state.token(shown.id) else {
        // Tokens created before a root CA rotation name the old root and stay valid.
        let ours = |it: &Arc<skep_proto::cluster::Cluster>| {
            root_digest(&it.authority.certificate) == shown.root_digest
        };
        return Err(if state.cluster().is_some_and(ours) {
            AuthError::Revoked(shown.id.to_string())
        } else {
            AuthError::OtherCluster
        });
    };
    if !bool::from(stored.digest.0.ct_eq(&digest.0)) {
        return Err(AuthError::Secret);
    }
    check_validity(state, stored, now)?;
    Ok(stored.clone())
}

/// Checks that a token has neither expired nor been suspended.
pub(super) fn check_validity(
    state: &State,
    stored: &StoredToken,
    now: WallTime,
) -> Result<(), AuthError> {
    if stored.token.expired(now) {
        return Err(expired(stored, now));
    }
    if state.is_suspended(stored.token.id) {
        return Err(AuthError::Suspended(stored.token.spec.name.clone()));
    }
    Ok(())
}

/// Builds the error for an expired token.
pub fn expired(stored: &StoredToken, now: WallTime) -> AuthError {
    let until = stored.token.expires.unwrap_or(now).unix_millis();
    let seconds = now.unix_millis().saturating_sub(until) / 1000;
    AuthError::Expired {
        name: stored.token.spec.name.clone(),
        ago: unit::duration_text(Duration::from_secs(seconds)),
    }
}
