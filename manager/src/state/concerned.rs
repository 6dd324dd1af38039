//! Which nodes a change may be told to, found from what two states do not share. Pure.
//!
//! Most entries concern few nodes. Looked at once for all of them, a change costs what it changed and not nodes times changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use skep_proto::expand::has_templates;
use skep_proto::ids::{NetworkId, NodeId};
use skep_proto::node::Node;
use skep_proto::service::{PortBinding, Service};
use skep_proto::spec::{PortSpec, PublishMode, TaskSpec};

use super::{Holder, State, Timed, uses};

/// Nodes whose assignment, or place in the cluster, may be another one after a change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Concerned {
    /// Every node.
    All,
    /// These.
    Only(BTreeSet<NodeId>),
}

impl Concerned {
    /// Whether `node` is among them.
    pub fn has(&self, node: NodeId) -> bool {
        match self {
            Self::All => true,
            Self::Only(nodes) => nodes.contains(&node),
        }
    }
}

impl State {
    /// Who may have to be told something since `before`, a state that this one came from. A node too many is possible, one too
    /// few is not.
    pub fn concerned_since(&self, before: &Self) -> Concerned {
        let mut nodes = BTreeSet::new();
        let few = self.settings_alike(before)
            && self.nodes_concern_few(before, &mut nodes)
            && self.services_concern_few(before, &mut nodes)
            && self.networks_concern_few(before, &mut nodes)
            && self.tasks_concern_few(before, &mut nodes);
        if few {
            Concerned::Only(nodes)
        } else {
            Concerned::All
        }
    }

    /// Ingress is on every node while some service publishes there, and until the last address on it is free: only who shows a
    /// network can acknowledge that something of it is gone.
    pub fn uses_ingress(&self) -> bool {
        let mut ports = self.ports();
        ports.any(|(_, _, _, mode)| mode == PublishMode::Ingress)
            || self
                .ingress()
                .is_some_and(|network| self.index.attached.contains_key(&network.id))
    }

    /// What is told to all nodes, or looked at by all.
    fn settings_alike(&self, before: &Self) -> bool {
        let cluster = |state: &Self| state.cluster.as_ref().map(Arc::as_ptr);
        let held_alike = self.index.addresses.ptr_eq(&before.index.addresses)
            && self.index.ports.ptr_eq(&before.index.ports);
        cluster(self) == cluster(before)
            && self.drills.ptr_eq(&before.drills)
            && self.files.ptr_eq(&before.files)
            && self.contents.ptr_eq(&before.contents)
            && (held_alike || self.uses_ingress() == before.uses_ingress())
    }

    /// A node learns its own place. Who the managers are concerns all, and what fills in the host names of its tasks whoever
    /// finds them.
    fn nodes_concern_few(&self, before: &Self, nodes: &mut BTreeSet<NodeId>) -> bool {
        let fills = |node: &Node| {
            let said = &node.description;
            (said.hostname.clone(), said.os.clone(), said.arch.clone())
        };
        let carries = |id| self.tasks_on(id).next().is_some();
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

    /// A service concerns nodes with tasks of it, and all where it publishes otherwise or its texts are filled in.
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
                    if published(old) != published(new) || may_be_filled(new) {
                        return false;
                    }
                    if !is_told_alike(old, new) {
                        nodes.extend(self.tasks_of(*id).filter_map(|task| task.node));
                    }
                }
            }
        }
        true
    }

    /// What shows on a network concerns nodes with tasks there, and on ingress all.
    fn networks_concern_few(&self, before: &Self, nodes: &mut BTreeSet<NodeId>) -> bool {
        let ingress = self.ingress().map(|network| network.id);
        for change in before.revisions.diff(&self.revisions) {
            let network = match change {
                DiffItem::Add(id, _) | DiffItem::Update { new: (id, _), .. } => *id,
                DiffItem::Remove(..) => return false,
            };
            if ingress != Some(network) {
                nodes.extend(self.nodes_on(network));
            } else if self.uses_ingress() {
                return false;
            }
        }
        true
    }

    fn nodes_on(&self, network: NetworkId) -> impl Iterator<Item = NodeId> {
        let held = self.addresses(network);
        held.filter_map(|(_, holder)| match holder {
            Holder::Task(id) => self.task(id)?.node,
            Holder::Vip(_) | Holder::Node(_) => None,
        })
    }

    /// A task concerns its node. How one shows that was lost follows from whether a later one of its slot has run, which nobody
    /// knows once that is forgotten.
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
                    if told(old) != told(new) {
                        nodes.extend(old.task.node);
                        nodes.extend(new.task.node);
                    }
                }
            }
        }
        true
    }
}

/// What its node is told of a task, besides what service and networks say.
fn told(timed: &Timed) -> impl PartialEq {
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

/// Whether two versions of a service say the same to the nodes that have tasks of it, besides what they publish.
fn is_told_alike(old: &Service, new: &Service) -> bool {
    old.spec.name == new.spec.name && old.templates == new.templates && old.logins == new.logins
}

/// `None` for a service that holds no port.
fn published(service: &Service) -> Option<(&[PortSpec], &[PortBinding])> {
    let (named, given) = (&service.spec.ports, &service.ports);
    let holds = service.removed.is_none() && !(named.is_empty() && given.is_empty());
    holds.then_some((named, given))
}

/// Whether its tasks are told its labels, also those of earlier revisions.
fn may_be_filled(service: &Service) -> bool {
    let may_be =
        |spec: &Arc<TaskSpec>| has_templates(&spec.container) || uses(spec).next().is_some();
    service.templates.values().any(may_be)
}
