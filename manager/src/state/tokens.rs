//! The token table and its queries. Pure.

use std::sync::Arc;

use skep_proto::ids::TokenId;
use skep_proto::token::StoredToken;

use super::{ApplyError, State};

impl State {
    /// Returns a token, even an expired one.
    pub fn token(&self, id: TokenId) -> Option<&Arc<StoredToken>> {
        self.tokens.get(&id)
    }

    /// All tokens, ascending by id.
    pub fn tokens(&self) -> impl Iterator<Item = &Arc<StoredToken>> {
        self.tokens.values()
    }

    /// The token of this name.
    pub(crate) fn token_named(&self, name: &str) -> Option<&Arc<StoredToken>> {
        let id = self.index.token_names.get(name)?;
        self.tokens.get(id)
    }

    /// Whether a deploy token may read the last output of failed tasks.
    pub(crate) fn reads_failure_logs(&self, id: TokenId) -> bool {
        self.failure_log_tokens.contains(&id)
    }

    pub(super) fn allow_failure_logs(&mut self, id: TokenId) -> Result<(), ApplyError> {
        if self.token(id).is_none() {
            let object = format!("token {id}");
            return Err(ApplyError::Missing { object });
        }
        self.failure_log_tokens.insert(id);
        Ok(())
    }

    /// The tokens that do not work until an administrator readmits them.
    pub(crate) fn suspended_tokens(&self) -> impl Iterator<Item = TokenId> {
        self.suspended_tokens.iter().copied()
    }

    pub(crate) fn is_suspended(&self, id: TokenId) -> bool {
        self.suspended_tokens.contains(&id)
    }

    pub(super) fn set_suspended(&mut self, id: TokenId, suspended: bool) -> Result<(), ApplyError> {
        if self.token(id).is_none() {
            let object = format!("token {id}");
            return Err(ApplyError::Missing { object });
        }
        if suspended {
            self.suspended_tokens.insert(id);
        } else {
            self.suspended_tokens.remove(&id);
        }
        Ok(())
    }

    pub(super) fn index_token(&mut self, id: TokenId, new: Option<Arc<StoredToken>>) {
        if let Some(old) = self.tokens.remove(&id) {
            self.index.token_names.remove(&old.token.spec.name);
            self.failure_log_tokens.remove(&id);
            self.suspended_tokens.remove(&id);
            self.stacks.grants.remove(&id);
        }
        if let Some(stored) = new {
            let name = stored.token.spec.name.clone();
            self.index.token_names.insert(name, id);
            self.tokens.insert(id, stored);
        }
    }
}
