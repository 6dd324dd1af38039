//! Gives the audit log the names behind tokens and IDs. It grants nothing.

use std::net::IpAddr;

use skep_proto::channel::AccessToken;
use skep_proto::token::secret_digest;
use subtle::ConstantTimeEq;

use super::tasks;
use crate::actor;
use crate::raft_store::RaftStore;

/// Looks names up in a manager's own state.
#[derive(Clone)]
pub struct Names(pub(crate) RaftStore);

impl Names {
    /// Returns who has sent this `authorization` header, also if the token has expired.
    pub fn of_bearer(&self, header: &str, from: IpAddr) -> Option<String> {
        let shown: AccessToken = header.strip_prefix("Bearer ")?.parse().ok()?;
        let stored = self.0.stale().token(shown.id)?.clone();
        let is_genuine = bool::from(stored.digest.0.ct_eq(&secret_digest(&shown.secret).0));
        is_genuine.then(|| actor::of_token(&stored.token.spec.name, &from.to_string()))
    }

    /// Returns the name of the object with this whole ID.
    pub fn of_id(&self, id: &str) -> Option<String> {
        let as_task = id.parse::<skep_proto::ids::TaskId>().ok()?;
        let state = self.0.stale();
        let task = state
            .task(as_task)
            .map(|task| format!("{}.{id}", tasks::name(&state, task)));
        task.or_else(|| Some(state.service(id.parse().ok()?)?.spec.name.clone()))
            .or_else(|| Some(state.node(id.parse().ok()?)?.description.hostname.clone()))
            .or_else(|| Some(state.network(id.parse().ok()?)?.spec.name.clone()))
            .or_else(|| {
                Some(
                    state
                        .files()
                        .find(|file| file.id.to_string() == id)?
                        .spec
                        .name
                        .clone(),
                )
            })
    }
}
