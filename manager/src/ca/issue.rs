//! Issues node certificates: signed by the current issuer, with the chain to the trusted root.

use std::time::{Duration, SystemTime};

use skep_proto::channel::{Peer, Stamp};
use skep_proto::cluster::Cluster;
use skep_proto::node::{Node, Role};

use super::sign::{CaError, sign};
use crate::state::State;

/// Issues the certificate chain of `node` in `role` for the key in `csr`, based on `state`. It is valid for `life` from
/// `now`.
pub(super) fn issue(
    state: &State,
    cluster: &Cluster,
    csr: &[u8],
    (node, role): (&Node, Role),
    (life, now): (Duration, SystemTime),
) -> Result<Vec<Vec<u8>>, CaError> {
    let peer = Peer {
        node: node.id,
        role,
        cluster: cluster.id,
    };
    let stamp = Stamp {
        incarnation: cluster.incarnation,
        index: state.applied(),
        raft: node.place().raft,
    };
    let own = sign(cluster.issuer(), csr, (&peer, Some(stamp)), life, now)?;
    let mut chain = vec![own];
    chain.extend(cluster.bridge());
    Ok(chain)
}
