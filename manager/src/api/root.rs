//! The cluster's root CA and its rotation.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skep_proto::cluster::{Cluster, ClusterSpec, Rotation};
use skep_proto::level::MINIMUM_VERSION;
use skep_proto::node::{Node, NodeState, Roots};
use skep_proto::wire;
use tonic::Status;

use super::rpc::request_id;
use super::{Control, retry_on_conflict, settings};
use crate::ca::{make_next_root, new_secrets};
use crate::plan::rotation::is_settled;
use crate::state::{Answer, Change, State};

/// Maximum number of nodes listed in a response or an error.
const MAX_LISTED_NODES: usize = 10;

impl Control {
    /// Starts a root CA rotation if requested, and returns the progress of the nodes.
    pub(super) async fn root(
        &self,
        message: wire::SwarmRootRequest,
    ) -> Result<wire::SwarmRootAnswer, Status> {
        if message.rotate {
            let request = request_id(&message.request)?;
            let expiry = message.certificate_expiry_ms.map(Duration::from_millis);
            retry_on_conflict(|| async {
                let state = self.read().await?;
                if state.answered(request).is_some() {
                    return Ok(());
                }
                let old = self.cluster(&state)?;
                ready(&state, &old)?;
                let mut new = start_rotation(&old, expiry)?;
                new.spec.force_rotate = message.force_rotate.unwrap_or(old.spec.force_rotate);
                let changes = vec![Change::PutCluster(Arc::new(new))];
                let response = Answer::Cluster(old.id);
                self.commit(request, response, changes).await.map(drop)
            })
            .await?;
        }
        let state = self.read().await?;
        let cluster = self.cluster(&state)?;
        Ok(progress(&state, &cluster))
    }
}

/// Rejects a rotation that some nodes could not follow.
fn ready(state: &State, cluster: &Cluster) -> Result<(), Status> {
    let refused = |why: String| Err(Status::failed_precondition(why));
    let old = state
        .nodes()
        .filter(|node| !node.description.is_supported());
    let old = names(old);
    if !old.is_empty() {
        return refused(format!(
            "these nodes run a release older than {MINIMUM_VERSION}, or have not reported yet: {old}; upgrade them to \
             this release, or remove them with: skep node rm --force"
        ));
    }
    let wanted = Some(cluster.roots());
    let behind = names(state.nodes().filter(|it| it.description.roots != wanted));
    match &cluster.rotation {
        Some(Rotation::Begun { .. }) => refused(format!(
            "a rotation of the root CA is in progress and is waiting for: {behind}; it completes when each has a \
             new certificate: restart the nodes that are down, or remove them with: skep node rm"
        )),
        Some(Rotation::Over { .. }) if !is_settled(state, cluster) => refused(format!(
            "these nodes do not yet trust only the current root CA, and another rotation would lock them out: \
             {behind}; restart the nodes that are down, or remove them with: skep node rm"
        )),
        Some(Rotation::Over { .. }) | None => Ok(()),
    }
}

/// Returns the cluster with a rotation to a new root CA started.
fn start_rotation(old: &Cluster, expiry: Option<Duration>) -> Result<Cluster, Status> {
    let spec = ClusterSpec {
        certificate_expiry: expiry.unwrap_or(old.spec.certificate_expiry),
        ..old.spec.clone()
    };
    if spec != old.spec {
        settings::checked(&spec)?;
    }
    let made = make_next_root(&old.authority, old.id, SystemTime::now());
    let (next, cross) = made.map_err(|error| Status::internal(error.to_string()))?;
    Ok(Cluster {
        spec,
        rotation: Some(Rotation::Begun {
            next,
            cross,
            tokens: new_secrets(rand::random()),
        }),
        ..old.clone()
    })
}

/// Returns the progress of the nodes towards the newest root CA.
fn progress(state: &State, cluster: &Cluster) -> wire::SwarmRootAnswer {
    let newest = cluster.roots().issuer;
    let count = |holds: fn(&Roots) -> &[u8; 32]| {
        let roots = state.nodes().filter_map(|it| it.description.roots);
        let holding = roots.filter(|roots| *holds(roots) == newest).count();
        u32::try_from(holding).unwrap_or(u32::MAX)
    };
    let whole = Roots {
        issuer: newest,
        trusted: newest,
    };
    let behind = state
        .nodes()
        .filter(|it| it.description.roots != Some(whole));
    let mut behind: Vec<&Arc<Node>> = behind.collect();
    behind.sort_by_key(|node| node.status.state == NodeState::Down);
    wire::SwarmRootAnswer {
        root: cluster.authority.certificate.clone(),
        next: match &cluster.rotation {
            Some(Rotation::Begun { next, .. }) => Some(next.certificate.clone()),
            Some(Rotation::Over { .. }) | None => None,
        },
        nodes: u32::try_from(state.nodes().count()).unwrap_or(u32::MAX),
        issued: count(|roots| &roots.issuer),
        trusting: count(|roots| &roots.trusted),
        settled: behind.is_empty(),
        waiting: behind
            .into_iter()
            .take(MAX_LISTED_NODES)
            .map(|it| name(it))
            .collect(),
    }
}

fn names<'a>(nodes: impl Iterator<Item = &'a Arc<Node>>) -> String {
    let mut nodes = nodes.peekable();
    let named: Vec<String> = nodes
        .by_ref()
        .take(MAX_LISTED_NODES)
        .map(|it| name(it))
        .collect();
    let more = nodes.count();
    let more = if more > 0 {
        format!(" and {more} more")
    } else {
        String::new()
    };
    format!("{}{more}", named.join(", "))
}

fn name(node: &Node) -> String {
    let down = match node.status.state {
        NodeState::Down => " (down)",
        NodeState::Up | NodeState::Unknown => "",
    };
    format!("{}{down}", node.description.hostname)
}
