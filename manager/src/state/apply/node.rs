//! Applies node changes. Pure.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use skep_proto::ids::{NetworkId, NodeId};
use skep_proto::node::{Node, NodeState, NodeStatus};
use skep_proto::time::ClusterTime;

use super::check_version;
use crate::state::{ApplyError, Mark, NodeCondition, State};

impl State {
    pub(super) fn put_node(&mut self, node: &Arc<Node>) -> Result<(), ApplyError> {
        let old = self.nodes.get(&node.id).cloned();
        check_version(
            || name(node.id),
            node.version,
            old.as_ref().map(|old| old.version),
        )?;
        if node.number != 0
            && self
                .node_numbered(node.number)
                .is_some_and(|id| id != node.id)
        {
            let number = u64::from(node.number);
            return Err(ApplyError::NumberTaken {
                kind: "node number",
                number,
            });
        }
        if old.as_ref().is_some_and(|old| old.manages()) && !node.manages() {
            self.check_another_manages(node.id)?;
        }
        let mut node = Node::clone(node);
        node.version = self.meta.index;
        self.meta.last_number = match old.as_ref() {
            Some(old) if old.number == node.number => self.meta.last_number,
            _ if node.number == 0 => self.meta.last_number,
            _ => node.number,
        };
        self.replace_node(old.as_deref(), node);
        Ok(())
    }

    pub(super) fn turn_node(&mut self, id: NodeId, status: &NodeStatus) -> Result<(), ApplyError> {
        let old = self.nodes.get(&id).cloned();
        let old = old.ok_or_else(|| ApplyError::Missing { object: name(id) })?;
        let mut node = Node::clone(&old);
        node.version = self.meta.index;
        node.status = status.clone();
        self.replace_node(Some(&old), node);
        Ok(())
    }

    pub(in crate::state) fn replace_node(&mut self, old: Option<&Node>, node: Node) {
        let shown = |node: &Node| {
            (
                node.status.state == NodeState::Up,
                node.status.state == NodeState::Down && !node.description.disk_fault.is_empty(),
                node.data_path_addr(),
                node.number,
            )
        };
        let id = node.id;
        let same = old.is_some_and(|old| shown(old) == shown(&node));
        if old.and_then(|old| old.description.network.mtu) != node.description.network.mtu {
            self.touch_all_networks();
        }
        if old.is_some_and(|old| old.description.network.keys != node.description.network.keys) {
            for network in self.networks_of(id) {
                if self.is_encrypted(network) {
                    self.touch(network);
                }
            }
            if self.encryption.stage.has_full_mesh() {
                self.touch_networks_of(id);
            }
        }
        let lists_others =
            old.is_none_or(|old| old.description.volumes != node.description.volumes);
        self.index_node(id, Some(Arc::new(node)));
        if lists_others {
            self.track_volume_list(id);
        }
        self.mark(Mark::Node(id));
        if !same {
            self.touch_networks_of(id);
        }
    }

    pub(in crate::state) fn set_serving(
        &mut self,
        id: NodeId,
        since: Option<ClusterTime>,
    ) -> Result<(), ApplyError> {
        if !self.nodes.contains_key(&id) {
            return Err(ApplyError::Missing { object: name(id) });
        }
        match since {
            Some(since) => self.serving.insert(id, since),
            None => self.serving.remove(&id),
        };

        self.mark(Mark::Node(id));
        if self.is_down(id) {
            self.touch_networks_of(id);
        }
        Ok(())
    }

    pub(in crate::state) fn set_condition(
        &mut self,
        id: NodeId,
        condition: &Arc<NodeCondition>,
    ) -> Result<(), ApplyError> {
        if !self.nodes.contains_key(&id) {
            return Err(ApplyError::Missing { object: name(id) });
        }
        // A node that is merely late must not cost all others a new view.
        let mut comparable = self.condition(id).cloned().unwrap_or_default();
        comparable.open.clone_from(&condition.open);
        let changes_views = self.is_down(id) || comparable != **condition;

        if **condition == NodeCondition::default() {
            self.conditions.remove(&id);
        } else {
            self.conditions.insert(id, condition.clone());
        }

        self.mark(Mark::Node(id));
        if changes_views {
            self.touch_networks_of(id);
        }
        Ok(())
    }

    pub(super) fn delete_node(&mut self, id: NodeId, version: u64) -> Result<(), ApplyError> {
        let current = self.nodes.get(&id).cloned();
        let current = current.ok_or_else(|| ApplyError::Missing { object: name(id) })?;
        check_version(|| name(id), version, Some(current.version))?;
        if current.manages() {
            self.check_another_manages(id)?;
        }
        self.touch_networks_of(id);
        if current.description.network.mtu.is_some() {
            self.touch_all_networks();
        }
        self.serving.remove(&id);
        self.conditions.remove(&id);
        self.forget_turn(id);
        self.end_containers_of(id);
        self.track_node_removal(id);
        self.index_gateway(id, None);
        self.index_node(id, None);
        let failed = self.failures.keys().filter(|(_, node)| *node == id);
        let failed: Vec<_> = failed.copied().collect();
        for key in failed {
            self.failures.remove(&key);
        }
        self.note_removal(id);
        self.mark(Mark::Node(id));
        Ok(())
    }

    pub(super) fn give_ingress(&mut self, id: NodeId, at: Ipv4Addr) -> Result<(), ApplyError> {
        if !self.nodes.contains_key(&id) {
            return Err(ApplyError::Missing { object: name(id) });
        }
        let ingress = self.ingress().cloned();
        let ingress = ingress.ok_or_else(|| ApplyError::Missing {
            object: "ingress".into(),
        })?;
        if self.gateways.contains_key(&id) {
            return Err(ApplyError::SetOnce {
                object: name(id),
                what: "the ingress address",
            });
        }
        self.check_address(ingress.id, at, None)?;
        self.index_gateway(id, Some(at));
        self.note_given(ingress.id, at);
        self.touch(ingress.id);
        self.mark(Mark::Node(id));
        Ok(())
    }

    fn check_another_manages(&self, node: NodeId) -> Result<(), ApplyError> {
        if self.managers().any(|other| other.id != node) {
            Ok(())
        } else {
            Err(ApplyError::LastManager { node })
        }
    }

    /// Returns the networks on which this node has an endpoint.
    fn networks_of(&self, id: NodeId) -> BTreeSet<NetworkId> {
        let on = self.tasks_on(id).filter(|task| !task.status.state.ended());
        let attached = on.flat_map(|task| task.attachments.iter().map(|at| at.network));
        let containers = self.containers_of(id).map(|it| it.network);
        attached.chain(containers).collect()
    }

    /// Bumps the revision of every network on which this node has an endpoint.
    pub(in crate::state) fn touch_networks_of(&mut self, id: NodeId) {
        let mut networks = self.networks_of(id);
        networks.extend(self.ingress().map(|network| network.id));
        for network in networks {
            self.touch(network);
        }
    }
}

fn name(id: NodeId) -> String {
    format!("node {id}")
}
