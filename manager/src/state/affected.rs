//! Finds the nodes that a change may affect, by diffing two states. Pure.
//!
//! Most entries affect few nodes. With one diff for all nodes, the cost is proportional to the changes rather than to
//! nodes times changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use skep_proto::expand::has_templates;
use skep_proto::ids::{NetworkId, NodeId};
use skep_proto::node::Node;
use skep_proto::service::{PortBinding, Service};
use skep_proto::spec::{PortSpec, PublishMode, TaskSpec};

use super::{Holder, State, TaskEntry, uses};

/// The nodes whose assignment or cluster membership may differ after a change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AffectedNodes {
    /// Every node.
    All,
    /// Only these nodes.
    Only(BTreeSet<NodeId>),
}

impl AffectedNodes {
    /// Whether `node` is among them.
    pub fn has(&self, node: NodeId) -> bool {
        match self {
            Self::All => true,
            Self::Only(nodes) => nodes.contains(&node),
        }
    }
}

impl State {
    /// Returns the nodes that may need an update since the earlier state `before`. May include unaffected nodes, but
    /// never omits an affected one.
    pub fn concerned_since(&self, before: &Self) -> AffectedNodes {
        let mut nodes = BTreeSet::new();
        let few = self.settings_alike(before)
            && self.mesh_alike(before)
            && self.volumes.concern_few(&before.volumes, &mut nodes)
            && self.nodes_concern_few(before, &mut nodes)
            && self.services_concern_few(before, &mut nodes)
            && self.networks_concern_few(before, &mut nodes)
            && self.tasks_concern_few(before, &mut nodes);
        self.add_nodes_with_changed_leases(before, &mut nodes);
        if few {
            AffectedNodes::Only(nodes)
        } else {
            AffectedNodes::All
        }
    }

    /// Returns whether all nodes need the ingress network: while a service publishes on it, and until its last address
    /// is released, because only a node that has the network can acknowledge an endpoint's removal.
    pub fn uses_ingress(&self) -> bool {
        let mut ports = self.ports();
        ports.any(|(_, _, _, mode)| mode == PublishMode::Ingress)
            || self
                .ingress()
                .is_some_and(|network| self.index.attached.contains_key(&network.id))
    }

    /// Returns whether the data that all nodes receive or depend on is unchanged.
    fn settings_alike(&self, before: &Self) -> bool {
        let cluster = |state: &Self| state.cluster.as_ref().map(Arc::as_ptr);
        let held_alike = self.index.addresses.ptr_eq(&before.index.addresses)
            && self.index.ports.ptr_eq(&before.index.ports);
        cluster(self) == cluster(before)
            && self.drills.ptr_eq(&before.drills)
            && self.unfiltered_ports.len() == before.unfiltered_ports.len()
            && self.files.ptr_eq(&before.files)
            && self.contents.ptr_eq(&before.contents)
            && (held_alike || self.uses_ingress() == before.uses_ingress())
    }

    /// Returns whether the encryption of all traffic is unchanged. With it, every view has every node and its keys.
    fn mesh_alike(&self, before: &Self) -> bool {
        if self.encryption != before.encryption {
            return false;
        }
        if !self.encryption.stage.has_full_mesh() {
            return true;
        }

        let mut changes = before.nodes.diff(&self.nodes);
        let nodes_alike = changes.all(|change| match change {
            DiffItem::Add(..) | DiffItem::Remove(..) => false,
            DiffItem::Update {
                old: (_, old),
                new: (_, new),
            } => {
                (old.number, old.data_path_addr()) == (new.number, new.data_path_addr())
                    && old.description.network.keys == new.description.network.keys
            }
        });
        nodes_alike && before.gateways.diff(&self.gateways).next().is_none()
    }

    /// A node change affects that node. It affects all nodes if it changes the managers, or the values in the hostname
    /// templates of its tasks, which other nodes resolve.
    fn nodes_concern_few(&self, before: &Self, nodes: &mut BTreeSet<NodeId>) -> bool {
        let fills = |node: &Node| {
            let reported = &node.description;
            (
                reported.hostname.clone(),
                reported.os.clone(),
                reported.arch.clone(),
            )
        };
        let carries = |id| self.tasks_on(id).next().is_some();
        // The only writer of a share gets the addresses of all nodes that can prolong its lease.
        let as_witness = |node: &Node| (node.listen_addr(), node.description.level);
        let witnesses_alike = before.nodes.diff(&self.nodes).all(|change| {
            matches!(change, DiffItem::Update { old, new } if as_witness(old.1) == as_witness(new.1))
        });
        if !witnesses_alike {
            nodes.extend(self.standbys().map(|standby| standby.source));
            nodes.extend(self.leased_tasks().filter_map(|task| self.task(task)?.node));
            let writers = self.services().filter(|service| has_mounts(service));
            let tasks = writers.flat_map(|service| self.tasks_of(service.id));
            nodes.extend(tasks.filter_map(|task| task.node));
        }

        for change in before.nodes.diff(&self.nodes) {
            let (id, few) = match change {
                DiffItem::Add(id, node) | DiffItem::Remove(id, node) => {
                    (*id, !node.manages() && node.manager.is_none())
                }
                DiffItem::Update {
                    old: (id, old),
                    new: (_, new),
                } => {
                    let manages_alike =
                        old.manages() == new.manages() && old.manager == new.manager;
                    (
                        *id,
                        manages_alike && (fills(old) == fills(new) || !carries(*id)),
                    )
                }
            };
            if !few {
                return false;
            }
            nodes.insert(id);
        }
        let mut gateways = before.gateways.diff(&self.gateways);
        gateways.all(|change| match change {
            DiffItem::Add(id, _) | DiffItem::Remove(id, _) => !carries(*id),
            DiffItem::Update { .. } => false,
        })
    }

    fn add_nodes_with_changed_leases(&self, before: &Self, nodes: &mut BTreeSet<NodeId>) {
        for change in before.leases.diff(&self.leases) {
            let (DiffItem::Add(task, _)
            | DiffItem::Remove(task, _)
            | DiffItem::Update { new: (task, _), .. }) = change;
            nodes.extend(self.task(*task).and_then(|task| task.node));
        }
    }

    /// A service change affects the nodes that run its tasks, or all nodes if its published ports change or it may use
    /// templates.
    fn services_concern_few(&self, before: &Self, nodes: &mut BTreeSet<NodeId>) -> bool {
        for change in before.services.diff(&self.services) {
            match change {
                DiffItem::Add(_, service) | DiffItem::Remove(_, service) => {
                    if published(service).is_some() {
                        return false;
                    }
                }
                DiffItem::Update {
                    old: (id, old),
                    new: (_, new),
                } => {
                    if published(old) != published(new) || may_use_templates(new) {
                        return false;
                    }
                    if !same_assignment(old, new) {
                        nodes.extend(self.tasks_of(*id).filter_map(|task| task.node));
                    }
                }
            }
        }
        true
    }

    /// A change to a network's view affects the nodes with tasks on it, or all nodes for ingress.
    fn networks_concern_few(&self, before: &Self, nodes: &mut BTreeSet<NodeId>) -> bool {
        let ingress = self.ingress().map(|network| network.id);
        for change in before.revisions.diff(&self.revisions) {
            let network = match change {
                DiffItem::Add(id, _) | DiffItem::Update { new: (id, _), .. } => *id,
                DiffItem::Remove(..) => return false,
            };
            if ingress != Some(network) {
                nodes.extend(self.nodes_on(network));
                // A node whose last container has left loses the network.
                nodes.extend(before.containers_on(network).map(|it| it.node));
            } else if self.uses_ingress() {
                return false;
            }
        }
        true
    }

    fn nodes_on(&self, network: NetworkId) -> impl Iterator<Item = NodeId> {
        let held = self.addresses(network);
        held.filter_map(move |(address, holder)| match holder {
            Holder::Task(id) => self.task(id)?.node,
            Holder::Container => self.container_at(network, address).map(|it| it.node),
            Holder::Vip(_) | Holder::Node(_) => None,
        })
    }

    /// A task change affects its node. Deleting a task that ran may affect all nodes, because the endpoint of a lost
    /// task depends on whether a later task of its slot has run.
    fn tasks_concern_few(&self, before: &Self, nodes: &mut BTreeSet<NodeId>) -> bool {
        for change in before.tasks.diff(&self.tasks) {
            match change {
                DiffItem::Add(_, new) => nodes.extend(new.task.node),
                DiffItem::Remove(_, old) => {
                    let task = &old.task;
                    let mut others = self.tasks_in(task.service, task.slot);
                    let ran = old.times().running.is_some();
                    if ran && others.any(|other| !other.status.state.ended()) {
                        return false;
                    }
                    nodes.extend(task.node);
                }
                DiffItem::Update {
                    old: (_, old),
                    new: (_, new),
                } => {
                    if assigned_fields(old) != assigned_fields(new) {
                        nodes.extend(old.task.node);
                        nodes.extend(new.task.node);
                    }
                }
            }
        }
        true
    }
}

/// Returns the fields of a task that its node receives, apart from service and network data.
fn assigned_fields(timed: &TaskEntry) -> impl PartialEq {
    let task = &timed.task;
    let ended = task.status.state.ended();
    (
        task.node,
        (task.template, task.slot),
        task.desired,
        ended,
        timed.times().drained,
        &task.attachments,
    )
}

/// Returns whether two versions of a service give the same assignments to its nodes, apart from published ports.
fn same_assignment(old: &Service, new: &Service) -> bool {
    old.spec.name == new.spec.name
        && old.templates == new.templates
        && old.logins == new.logins
        && old.spec.options().volume_writers == new.spec.options().volume_writers
        && old.spec.options().on_volume_loss == new.spec.options().on_volume_loss
        && (old.spec.mode == new.spec.mode || !has_mounts(new))
}

fn has_mounts(service: &Service) -> bool {
    let mut templates = service.templates.values();
    templates.any(|spec| !spec.container.mounts.is_empty())
}

/// Returns the requested and allocated ports, or `None` if the service holds none.
fn published(service: &Service) -> Option<(&[PortSpec], &[PortBinding])> {
    let (named, given) = (&service.spec.ports, &service.ports);
    let holds = service.removed.is_none() && !(named.is_empty() && given.is_empty());
    holds.then_some((named, given))
}

/// Returns whether its tasks, including those of earlier revisions, receive its labels for template expansion.
fn may_use_templates(service: &Service) -> bool {
    let may_be =
        |spec: &Arc<TaskSpec>| has_templates(&spec.container) || uses(spec).next().is_some();
    service.templates.values().any(may_be)
}
