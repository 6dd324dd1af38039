//! Completes a root CA rotation once no node needs the old root. Pure.
//!
//! Until then all nodes trust the current root, and certificates signed by the new root chain to it through a
//! cross-signed certificate. Afterwards every node's certificate is signed by the new root, so each node can switch to
//! trusting only that at any time. A node that is down may return with its old certificate, so it is waited for until
//! it is removed.

use std::sync::Arc;

use skep_proto::cluster::{Cluster, Rotation};

use super::draft::Draft;
use crate::state::{Change, State};

pub(super) fn end(draft: &mut Draft<'_>) {
    let Some(cluster) = draft.state.cluster().cloned() else {
        return;
    };
    let Some(Rotation::Begun {
        next,
        cross,
        tokens,
    }) = &cluster.rotation
    else {
        return;
    };
    if !is_settled(&draft.state, &cluster) {
        return;
    }
    draft.change(Change::PutCluster(Arc::new(Cluster {
        authority: next.clone(),
        tokens: tokens.clone(),
        rotation: Some(Rotation::Over {
            former: cluster.authority.certificate.clone(),
            cross: cross.clone(),
        }),
        ..Cluster::clone(&cluster)
    })));
}

/// Whether every node has the roots that the current phase requires.
pub fn is_settled(state: &State, cluster: &Cluster) -> bool {
    let wanted = Some(cluster.roots());
    state.nodes().all(|node| node.description.roots == wanted)
}
