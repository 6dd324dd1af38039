//! What a leader does with the state of an old release: it learns the managers' levels, and raises the cluster's.
//!
//! These are the only writes until then. The leader's other tasks start afterwards, so that the nodes get their full time to
//! open a session, and none is taken for lost.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::level::KNOWN;
use skep_proto::node::{Node, Role};

use crate::plan::level;
use crate::raft_store::RaftStore;
use crate::state::{Change, Entry};

/// Delay before the next attempt if no entry is applied meanwhile.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns once this release may change the state. `leader` is this manager's node.
pub(super) async fn run(store: &RaftStore, leader: NodeId) {
    let mut changes = store.watch();
    let mut logged = None;
    loop {
        let state = changes.borrow_and_update().state.clone();
        let Err(pending) = level::check(&state) else {
            return;
        };

        // The leader needs no session to know its own level.
        if let Some(own) = state
            .node(leader)
            .filter(|own| own.description.level != KNOWN)
        {
            record_release(store, own, KNOWN, env!("CARGO_PKG_VERSION")).await;
        } else if let Some(entry) = level::upgrade(&state) {
            commit(store, entry).await;
        } else if logged.as_ref() != Some(&pending) {
            tracing::warn!("{pending}");
            logged = Some(pending);
        }

        tokio::select! {
            Ok(()) = changes.changed() => {}
            () = tokio::time::sleep(RETRY_DELAY) => {}
        }
    }
}

/// Stores the level and the version of a manager. Every release reads these two fields; the rest of its description waits.
pub(crate) async fn record_release(store: &RaftStore, known: &Node, level: u32, version: &str) {
    let mut node = known.clone();
    node.description.level = level;
    version.clone_into(&mut node.description.engine);

    let applies_log = node.spec.role == Role::Manager || node.manager.is_some();
    if applies_log && node != *known {
        let entry = Entry {
            changes: vec![Change::PutNode(Arc::new(node))],
            ..Entry::default()
        };
        commit(store, entry).await;
    }
}

/// A failure needs no handling: the loop tries again, and so does a node that got no session.
async fn commit(store: &RaftStore, entry: Entry) {
    if let Err(error) = store.propose_unchecked(entry).await {
        tracing::debug!(%error, "cannot upgrade the state yet");
    }
}

#[cfg(test)]
mod tests;
