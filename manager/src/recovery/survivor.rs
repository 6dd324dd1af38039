//! The state changes that make one manager the only manager. Pure.

use std::net::SocketAddr;
use std::sync::Arc;

use skep_proto::cluster::{Cluster, JoinSecrets};
use skep_proto::drill::{Drill, DrillEnd};
use skep_proto::ids::{NodeId, RaftId};
use skep_proto::image::Image;
use skep_proto::level::KNOWN;
use skep_proto::node::{ManagerStatus, Node, NodeSpec, Role};
use skep_proto::time::WallTime;

use crate::plan::level;
use crate::state::{Change, Entry, State};

/// The only manager after recovery.
#[derive(Clone, Debug)]
pub struct Survivor {
    /// Its node: an existing one, or a new one with version 0.
    pub node: Arc<Node>,
    /// Its id in the new Raft group, never used before.
    pub raft: RaftId,
    /// Its advertised address.
    pub address: SocketAddr,
    /// Its built-in images.
    pub images: Vec<Image>,
    /// The nodes that the cluster is known to have removed after the recovered state.
    pub removed: Vec<NodeId>,
    /// The command that triggered the recovery, for the audit log.
    pub asked: &'static str,
}

impl Survivor {
    /// Returns the entry that makes this the only manager in `state`, or `None` if there is no cluster. All other
    /// managers become workers; the user decides which to promote again.
    ///
    /// Unless this node was the only manager of `state`, the cluster may have revoked tokens since. The access tokens are
    /// then suspended, and `secrets` replace the join tokens.
    pub(super) fn entry(
        &self,
        state: &State,
        wall: WallTime,
        secrets: JoinSecrets,
    ) -> Option<Entry> {
        let cluster = state.cluster()?;
        let may_be_outdated = !state.managers().map(|node| node.id).eq([self.node.id]);
        // The only manager runs this release. Until the state is upgraded, nodes could start tasks on outdated volumes.
        let mut survivor = Node::clone(&self.node);
        survivor.description.level = KNOWN;
        let raised = Cluster {
            feature_level: KNOWN,
            incarnation: incarnation_after(cluster, wall),
            tokens: if may_be_outdated {
                secrets
            } else {
                cluster.tokens.clone()
            },
            ..Cluster::clone(cluster)
        };
        let status = ManagerStatus {
            raft: self.raft,
            address: self.address,
        };
        // The survivor comes first, because the last manager cannot be demoted.
        let mut changes = vec![
            Change::PutCluster(Arc::new(raised)),
            put(&survivor, Some(status)),
        ];
        let others = state.nodes().filter(|node| node.id != self.node.id);
        let managers =
            others.filter(|node| node.manager.is_some() || node.spec.role == Role::Manager);
        changes.extend(managers.map(|node| put(node, None)));
        let images = self.images.iter().cloned().map(Arc::new);
        changes.extend(images.map(Change::PutImage));
        changes.extend(state.drills().filter_map(|it| cancel_drill(it, wall)));
        changes.extend(level::migrations(state));
        changes.extend(state.forget_announcements());
        changes.extend(state.cancel_restores());
        let doubted = state.tokens().filter(|_| may_be_outdated);
        changes.extend(doubted.map(|stored| Change::SetSuspended(stored.token.id, true)));
        Some(self.entry_of(state, wall, changes))
    }

    /// Returns the entry that follows [`Self::entry`], and repeats the later removals of nodes.
    pub(super) fn removals(&self, state: &State, wall: WallTime) -> Entry {
        let nodes = self.removed.iter().filter_map(|id| state.node(*id));
        let changes = nodes.map(|node| Change::DeleteNode {
            node: node.id,
            version: node.version,
        });
        self.entry_of(state, wall, changes.collect())
    }

    fn entry_of(&self, state: &State, wall: WallTime, changes: Vec<Change>) -> Entry {
        Entry {
            time: state.time(),
            wall,
            by: self.asked.to_owned(),
            ..Entry::new(changes)
        }
    }
}

/// Returns the next incarnation, or the current time if that is higher. Two recoveries from the same state, such as a
/// backup restored twice, need different incarnations: otherwise workers of the first would reject the second while its
/// log is shorter.
fn incarnation_after(cluster: &Cluster, wall: WallTime) -> u64 {
    let next = cluster.incarnation.saturating_add(1);
    next.max(wall.unix_millis())
}

/// Stops a drill that was running in the recovered state.
fn cancel_drill(drill: &Drill, wall: WallTime) -> Option<Change> {
    let end = DrillEnd {
        at: wall,
        verdict: "stopped".to_owned(),
        report: String::new(),
    };
    drill.end.is_none().then(|| {
        Change::PutDrill(Arc::new(Drill {
            end: Some(end),
            ..drill.clone()
        }))
    })
}

fn put(node: &Node, manager: Option<ManagerStatus>) -> Change {
    let role = match manager {
        Some(_) => Role::Manager,
        None => Role::Worker,
    };
    let address = manager
        .as_ref()
        .map_or(node.address, |manager| manager.address.ip());
    Change::PutNode(Arc::new(Node {
        spec: NodeSpec {
            role,
            ..node.spec.clone()
        },
        address,
        manager,
        ..node.clone()
    }))
}
