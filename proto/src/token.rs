//! API tokens as stored in the cluster state: they grant and limit remote access. Pure.
//!
//! The cluster stores only the digest of a token's secret. Each call is authorized against the committed state, so a
//! removed or expired token is rejected on its next call.

mod pattern;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use crate::ids::TokenId;
use crate::image::Digest;
use crate::time::WallTime;

pub(crate) use pattern::MAX_PATTERN_BYTES;
pub use pattern::{ImagePattern, PatternError};

/// The default lifetime of a token.
pub const DEFAULT_LIFETIME: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// Maximum number of services per token.
pub const MAX_SERVICES: usize = 100;
/// Maximum number of image patterns per token.
pub const MAX_IMAGES: usize = 20;
/// Maximum number of tokens per cluster.
pub const MAX_TOKENS: usize = 1_000;

/// A token, without its secret.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Token {
    /// Also part of the token string.
    pub id: TokenId,
    /// Log index of the last change.
    pub version: u64,
    /// When it was created.
    pub created: WallTime,
    /// Who created it, as `user@host`.
    pub by: String,
    /// When it expires; `None` means never.
    pub expires: Option<WallTime>,
    /// Its name and role.
    pub spec: TokenSpec,
}

/// A token as stored by managers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredToken {
    /// The token.
    pub token: Token,
    /// SHA-256 of its secret.
    pub digest: Digest,
}

/// The name and role of a token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TokenSpec {
    /// Unique in the cluster; actions taken with the token are attributed to this name.
    pub name: String,
    /// What its bearer may do.
    pub role: TokenRole,
}

/// What the bearer of a token may do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TokenRole {
    /// Everything that a local user on a manager may do, except node-local operations.
    Admin,
    /// Read everything except secrets.
    Read,
    /// Roll out new versions of specific services, within limits.
    Deploy(DeployScope),
}

/// What a deploy token may change.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DeployScope {
    /// Names of the services that it may update.
    pub services: BTreeSet<String>,
    /// Patterns of the allowed images; if empty, the image cannot be changed.
    pub images: Vec<ImagePattern>,
    /// The allowed replica counts; if `None`, the count cannot be changed.
    pub replicas: Option<ReplicaRange>,
    /// Allows pre-update jobs: any command, in an allowed image, with the same access as the service's containers.
    pub jobs: bool,
}

/// An inclusive range of replica counts, from `least` to `most`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaRange {
    /// The minimum.
    pub least: u32,
    /// The maximum.
    pub most: u32,
}

impl ReplicaRange {
    /// Returns whether the range contains `replicas`.
    pub fn has(self, replicas: u32) -> bool {
        (self.least..=self.most).contains(&replicas)
    }
}

impl fmt::Display for ReplicaRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..{}", self.least, self.most)
    }
}

impl TokenRole {
    /// Returns the role name as users write it.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Read => "read",
            Self::Deploy(_) => "deploy",
        }
    }
}

impl Token {
    /// Returns whether the token has expired at `now`.
    pub fn expired(&self, now: WallTime) -> bool {
        self.expires.is_some_and(|expires| now >= expires)
    }
}

/// Returns the digest that the cluster stores in place of a secret.
pub fn secret_digest(secret: &[u8]) -> Digest {
    Digest(Sha256::digest(secret).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_inclusive() {
        let range = ReplicaRange { least: 2, most: 4 };
        let within: Vec<u32> = (0..=6).filter(|number| range.has(*number)).collect();
        assert_eq!(within, [2, 3, 4]);
        assert_eq!(range.to_string(), "2..4");
    }

    #[test]
    fn a_token_expires_at_its_expiry_time() {
        let at = WallTime::from_unix_millis;
        let token = |expires| Token {
            id: TokenId::new(1),
            version: 1,
            created: at(0),
            by: String::new(),
            expires,
            spec: TokenSpec {
                name: "ci".into(),
                role: TokenRole::Read,
            },
        };
        assert!(!token(Some(at(5))).expired(at(4)));
        assert!(token(Some(at(5))).expired(at(5)));
        assert!(!token(None).expired(at(u64::MAX)));
    }
}
