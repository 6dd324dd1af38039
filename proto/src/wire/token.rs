//! Wire conversions for tokens. Their digests are sent only to managers.

use super::field::{digest, id, message, optional};
use super::{WireError, WireId};
use crate::time::WallTime;
use crate::token::{
    DeployScope, ImagePattern, ReplicaRange, StoredToken, Token, TokenRole, TokenSpec,
};
use crate::wire;

impl From<&Token> for wire::Token {
    fn from(token: &Token) -> Self {
        Self {
            id: token.id.to_bytes(),
            version: token.version,
            created_ms: token.created.unix_millis(),
            by: token.by.clone(),
            expires_ms: token.expires.map(WallTime::unix_millis),
            spec: Some((&token.spec).into()),
        }
    }
}

impl TryFrom<wire::Token> for Token {
    type Error = WireError;

    fn try_from(from: wire::Token) -> Result<Self, WireError> {
        Ok(Self {
            id: id(&from.id, "id")?,
            version: from.version,
            created: WallTime::from_unix_millis(from.created_ms),
            by: from.by,
            expires: from.expires_ms.map(WallTime::from_unix_millis),
            spec: message(from.spec, "spec")?,
        })
    }
}

impl From<&StoredToken> for wire::StoredToken {
    fn from(stored: &StoredToken) -> Self {
        Self {
            token: Some((&stored.token).into()),
            digest: stored.digest.0.to_vec(),
        }
    }
}

impl TryFrom<wire::StoredToken> for StoredToken {
    type Error = WireError;

    fn try_from(from: wire::StoredToken) -> Result<Self, WireError> {
        Ok(Self {
            token: message(from.token, "token")?,
            digest: digest(&from.digest, "digest")?,
        })
    }
}

impl From<&TokenSpec> for wire::TokenSpec {
    fn from(spec: &TokenSpec) -> Self {
        use wire::token_spec::Role;
        Self {
            name: spec.name.clone(),
            role: Some(match &spec.role {
                TokenRole::Admin => Role::Admin(wire::AdminRole {}),
                TokenRole::Read => Role::Read(wire::ReadRole {}),
                TokenRole::Deploy(bounds) => Role::Deploy(bounds.into()),
            }),
        }
    }
}

impl TryFrom<wire::TokenSpec> for TokenSpec {
    type Error = WireError;

    fn try_from(from: wire::TokenSpec) -> Result<Self, WireError> {
        use wire::token_spec::Role;
        Ok(Self {
            name: from.name,
            role: match from.role.ok_or_else(|| WireError::missing("role"))? {
                Role::Admin(wire::AdminRole {}) => TokenRole::Admin,
                Role::Read(wire::ReadRole {}) => TokenRole::Read,
                Role::Deploy(bounds) => TokenRole::Deploy(message(Some(bounds), "role.deploy")?),
            },
        })
    }
}

impl From<&DeployScope> for wire::DeployRole {
    fn from(bounds: &DeployScope) -> Self {
        Self {
            services: bounds.services.iter().cloned().collect(),
            images: bounds.images.iter().map(ToString::to_string).collect(),
            replicas: bounds.replicas.map(|range| wire::ReplicaRange {
                least: range.least,
                most: range.most,
            }),
            jobs: bounds.jobs,
        }
    }
}

impl TryFrom<wire::DeployRole> for DeployScope {
    type Error = WireError;

    fn try_from(from: wire::DeployRole) -> Result<Self, WireError> {
        let pattern = |text: String| {
            text.parse::<ImagePattern>()
                .map_err(|error| WireError::new("images", error.to_string()))
        };
        Ok(Self {
            services: from.services.into_iter().collect(),
            images: from
                .images
                .into_iter()
                .map(pattern)
                .collect::<Result<_, _>>()?,
            replicas: optional(from.replicas, "replicas")?,
            jobs: from.jobs,
        })
    }
}

impl TryFrom<wire::ReplicaRange> for ReplicaRange {
    type Error = WireError;

    fn try_from(from: wire::ReplicaRange) -> Result<Self, WireError> {
        let (least, max) = (from.least, from.most);
        if least > max {
            let reason = format!("{least} is more than {max}");
            return Err(WireError::new("least", reason));
        }
        Ok(Self { least, most: max })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::TokenId;
    use crate::image::Digest;

    #[test]
    fn every_role_reads_back() {
        let bounds = |images: &[&str], replicas| DeployScope {
            services: ["api".into(), "web".into()].into(),
            images: images.iter().filter_map(|text| text.parse().ok()).collect(),
            replicas,
            jobs: !images.is_empty(),
        };
        let range = Some(ReplicaRange { least: 1, most: 5 });
        for (role, expires) in [
            (TokenRole::Admin, None),
            (TokenRole::Read, Some(WallTime::from_unix_millis(9))),
            (
                TokenRole::Deploy(bounds(&["r.io/web", "nginx:1.*"], range)),
                None,
            ),
            (TokenRole::Deploy(bounds(&[], None)), None),
        ] {
            let name = "ci".into();
            let stored = StoredToken {
                token: Token {
                    id: TokenId::new(7),
                    version: 3,
                    created: WallTime::from_unix_millis(5),
                    by: "anna@host".into(),
                    expires,
                    spec: TokenSpec { name, role },
                },
                digest: Digest([4; 32]),
            };
            assert_eq!(
                StoredToken::try_from(wire::StoredToken::from(&stored)),
                Ok(stored)
            );
        }
    }

    #[test]
    fn an_unknown_role_is_refused() {
        let message = wire::TokenSpec {
            name: "ci".into(),
            role: None,
        };
        assert!(TokenSpec::try_from(message).is_err());
    }
}
