//! What differs between the feature levels up to 9. Pure.
//!
//! A log replays to the state that its own release reached, so `apply` follows the [`Rules`] of the level that the cluster
//! had at each entry. The levels in this file are a stored format, and never change.

use skep_proto::cluster::Cluster;
use skep_proto::ids::NodeId;
use skep_proto::level::Feature;
use skep_proto::node::Node;

use super::State;

/// The rules of `apply` at a cluster's feature level. All of them hold from level 9 on.
#[derive(Clone, Copy)]
pub(super) struct Rules(u32);

impl State {
    /// Whether the cluster's level allows `feature`.
    pub fn has(&self, feature: Feature) -> bool {
        feature.is_at(self.rules().0)
    }

    /// Returns the rules for the next change. Without a cluster, none holds.
    pub(super) fn rules(&self) -> Rules {
        self.cluster()
            .map_or(Rules(0), |cluster| Rules::of(cluster))
    }
}

impl Rules {
    pub(super) fn of(cluster: &Cluster) -> Self {
        Self(cluster.feature_level)
    }

    /// A network that only finished tasks used can be removed.
    pub(super) fn frees_networks_of_finished_tasks(self) -> bool {
        self.0 >= 4
    }

    /// The IDs of removed nodes are kept.
    pub(super) fn records_removals(self) -> bool {
        self.0 >= 5
    }

    /// The addresses of nodes do not keep the ingress network from being removed.
    pub(super) fn frees_gateways(self) -> bool {
        self.0 >= 6
    }

    /// A task that a drill kills does not count as a failure.
    pub(super) fn excuses_drill_kills(self) -> bool {
        self.0 >= 6
    }

    /// A problem of a node's machine causes an event.
    pub(super) fn has_host_problem_events(self) -> bool {
        self.0 >= 7
    }

    /// A secret that sets a variable keeps its content until the task is replaced.
    pub(super) fn has_secret_variables(self) -> bool {
        self.0 >= 7
    }

    /// The labels of services define routes, whose secrets cannot be removed.
    pub(super) fn has_routes(self) -> bool {
        self.0 >= 7
    }

    /// A task whose node returns before a replacement has run keeps its slot.
    pub(super) fn lets_lost_tasks_return(self) -> bool {
        self.0 >= 8
    }

    /// An update never puts two tasks on one volume.
    pub(super) fn limits_volume_writers(self) -> bool {
        self.0 >= 8
    }

    /// A machine that was removed and joins again brings its copies of volumes back.
    pub(super) fn has_rejoined_copies(self) -> bool {
        self.0 >= 8
    }

    /// A task that is being removed from a down node has no endpoint.
    pub(super) fn drops_endpoints_of_removed_tasks(self) -> bool {
        self.0 >= 9
    }

    /// A node is asked to note a copy that was chosen after a task had started on it.
    pub(super) fn notes_late_choices(self) -> bool {
        self.0 >= 9
    }

    /// A removed service does not make the copy of a rejoined machine outdated.
    pub(super) fn forgets_removed_volume_users(self) -> bool {
        self.0 >= 9
    }

    /// Of the orphaned tasks of a slot on one node, only the first counts as started.
    pub(super) fn binds_to_first_orphan(self) -> bool {
        self.0 >= 9
    }

    /// A slot that goes on without what its task has written causes an event.
    pub(super) fn reports_lost_writes(self) -> bool {
        self.0 >= 9
    }
}

/// The feature level of a node's release.
///
/// An outdated worker keeps its session and its tasks. It must not be sent what it would turn into a security hole, nor
/// be waited for where it cannot respond.
#[derive(Clone, Copy)]
pub(crate) struct Release(u32);

impl Release {
    pub(crate) fn of(node: &Node) -> Self {
        Self(node.description.level)
    }

    /// An unknown node can do nothing.
    pub(crate) fn of_node(state: &State, id: NodeId) -> Self {
        state.node(id).map_or(Self(0), |node| Self::of(node))
    }

    /// It sends the traffic of an encrypted network through WireGuard.
    pub(crate) fn encrypts_networks(self) -> bool {
        self.0 >= 6
    }

    /// It opens a port that is published on one host address only there.
    pub(crate) fn binds_ports_to_addresses(self) -> bool {
        self.0 >= 6
    }

    /// It reports the details of its volumes, and can set one aside. `apply` depends on this.
    pub(crate) fn reports_volumes(self) -> bool {
        self.0 >= 7
    }

    /// It follows `swarm update --encrypt`.
    pub(crate) fn encrypts_all_traffic(self) -> bool {
        self.0 >= 8
    }
}
