//! Applies token changes. A token's name, role and secret never change, because both its holder and its issuer rely on them. Pure.

use std::sync::Arc;

use skep_proto::ids::TokenId;
use skep_proto::level::Feature;
use skep_proto::token::{MAX_TOKENS, StoredToken, Token};

use super::check_version;
use crate::state::{ApplyError, State};

impl State {
    pub(super) fn put_token(&mut self, stored: &Arc<StoredToken>) -> Result<(), ApplyError> {
        let token = &stored.token;
        let old = self.token(token.id).map(|old| old.token.version);
        check_version(|| name(token), token.version, old)?;
        if let Some(old) = self.token(token.id).cloned() {
            return self.renew_token(&old, stored);
        }
        if self.token_named(&token.spec.name).is_some() {
            return Err(ApplyError::NameTaken {
                kind: "token",
                name: token.spec.name.clone(),
            });
        }
        if self.tokens().count() >= MAX_TOKENS {
            return Err(ApplyError::TooMany {
                what: "tokens",
                most: MAX_TOKENS,
            });
        }
        let mut new = StoredToken::clone(stored);
        new.token.version = self.meta.index;
        self.index_token(new.token.id, Some(Arc::new(new)));
        Ok(())
    }

    /// Keeps its rights, and a suspension.
    fn renew_token(&mut self, old: &StoredToken, new: &StoredToken) -> Result<(), ApplyError> {
        let mut renewed = old.clone();
        renewed.token.expires = new.token.expires;
        if renewed != *new || !self.has(Feature::TokenUpdates) {
            return Err(ApplyError::SetOnce {
                object: name(&new.token),
                what: "the spec",
            });
        }
        renewed.token.version = self.meta.index;
        self.tokens.insert(renewed.token.id, Arc::new(renewed));
        Ok(())
    }

    pub(super) fn delete_token(&mut self, id: TokenId, version: u64) -> Result<(), ApplyError> {
        let Some(stored) = self.token(id).cloned() else {
            return Err(ApplyError::Missing {
                object: format!("token {id}"),
            });
        };
        let token = &stored.token;
        check_version(|| name(token), version, Some(token.version))?;
        self.index_token(id, None);
        Ok(())
    }
}

fn name(token: &Token) -> String {
    format!("token \"{}\"", token.spec.name)
}
