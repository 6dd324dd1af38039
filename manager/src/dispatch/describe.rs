//! Stores the descriptions that nodes report.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use skep_proto::assignment::TaskData;
use skep_proto::host_problem::HostProblem;
use skep_proto::ids::TaskId;
use skep_proto::ids::{NodeId, RaftId};
use skep_proto::network::{NetworkHealth, WireguardKey};
use skep_proto::node::{Node, NodeDescription, Roots};

use super::Dispatch;
use crate::state::{Change, Entry, State, VolumeOperation};

/// Bytes of reports about mounts in one log entry, which holds 1 MiB.
const MAX_DATA_BYTES: usize = 512 << 10;
/// Those of a task or a mount, apart from names.
const DATA_OVERHEAD: usize = 32;
/// Maximum number of attempts to commit a description while others modify the node.
const MAX_ATTEMPTS: usize = 5;
/// Maximum length in bytes of a stored text about a node's network or disk.
const MAX_HEALTH_TEXT: usize = 1024;
/// Maximum number of stored nodes that one node cannot reach. An isolated node reports all.
const MAX_UNREACHABLE: usize = 32;
/// The smallest MTU of IPv4 hosts. No node can lower the MTU of the cluster's networks further.
const MIN_MTU: u16 = 576;

/// What a node reports about its advertise address when its session opens.
#[derive(Clone, Copy, Debug, Default)]
pub struct AddressReport {
    /// The source address of the session.
    pub from: Option<IpAddr>,
    /// The machine has lacked the address at some time.
    pub moved: bool,
    /// It lacks the address now.
    pub gone: bool,
    /// The interface that had the address has another one, so the machine is no clone.
    pub same_interface: bool,
}

/// A part of a node's description that changes during a session.
pub enum Described {
    /// The worker now uses these root CAs, and has persisted them.
    Roots(Roots),
    /// Why it cannot write to its disk; empty if it can.
    DiskFault(String),
    /// Its engine labels, which name its volume plugins and the problems of its machine.
    Labels(BTreeMap<String, String>),
}

/// Commits a part of a node's description. Returns `false` on failure.
pub(crate) async fn keep_part(dispatch: &Dispatch, node: NodeId, part: Described) -> bool {
    match part {
        Described::Roots(roots) => keep_roots(dispatch, node, roots).await,
        Described::DiskFault(fault) => keep_disk_fault(dispatch, node, &fault).await,
        Described::Labels(labels) => keep_labels(dispatch, node, &labels).await,
    }
}

/// Commits a node's description and address if they have changed. Returns `false` on failure. Volumes arrive later, in a
/// report.
pub async fn describe(
    dispatch: &Dispatch,
    node: NodeId,
    description: NodeDescription,
    report: AddressReport,
) -> bool {
    let state = dispatch.store.stale();
    let is_reached = dispatch.store.voters(&state).reachable.contains(&node);
    let spare = RaftId(rand::random());
    let change = |known: &Node| Node {
        description: NodeDescription {
            volumes: known.description.volumes.clone(),
            disk_fault: known.description.disk_fault.clone(),
            network: NetworkHealth {
                wireguard: description.network.wireguard,
                ..known.description.network.clone()
            },
            ..description.clone()
        },
        ..readdressed(known, report, (!is_reached).then_some(spare))
    };
    rewrite(dispatch, node, change).await
}

/// Returns a node at its current address. A manager that the leader does not reach at its old one gets the Raft id
/// `spare`: it joins the group as a new member, so that no two machines can ever vote under one id.
fn readdressed(known: &Node, report: AddressReport, spare: Option<RaftId>) -> Node {
    let mut node = known.clone();
    let from = report.from.map(|it| it.to_canonical());
    let Some(manager) = &mut node.manager else {
        node.address = from.filter(|_| report.moved).unwrap_or(known.address);
        return node;
    };
    // A manager without its address reaches itself over loopback.
    let from = from.filter(|it| report.gone && !it.is_loopback());
    let old = manager.address.ip();
    node.address = from.unwrap_or(old);
    if let Some(raft) = spare
        && report.same_interface
        && known.manages()
        && node.address != old
    {
        manager.raft = raft;
        manager.address.set_ip(node.address);
    }
    node
}

/// Records the volumes that the first list of a daemon lacks. Returns `false` on failure.
pub(super) async fn keep_vanished(dispatch: &Dispatch, node: NodeId, volumes: &[String]) -> bool {
    let state = dispatch.store.stale();
    let listed = BTreeSet::from_iter(volumes);
    let names = Vec::from_iter(
        state
            .volumes_on(node)
            .filter(|name| !listed.contains(name) && !skep_proto::backup::is_bind(name))
            .cloned(),
    );
    if names.is_empty() {
        return true;
    }

    let operations = vec![VolumeOperation::Vanished { node, names }.into()];
    let outcome = dispatch.store.propose(Entry::new(operations)).await;
    outcome.is_ok_and(|outcome| outcome.is_fully_applied())
}

/// Commits what a node says about the mounts of its own tasks. Returns `false` on failure.
pub(super) async fn keep_task_data(
    dispatch: &Dispatch,
    node: NodeId,
    reported: Vec<(TaskId, TaskData)>,
) -> bool {
    let state = dispatch.store.stale();
    let mut batches: Vec<Vec<Change>> = Vec::new();
    let mut bytes = 0;
    for (id, mut data) in reported {
        data.mounts.retain(|mount| {
            let is_name = || skep_proto::validate::volume_name("source", &mount.source).is_ok();
            mount.target.is_none() || is_name()
        });
        let sizes = data.mounts.iter().map(|mount| {
            mount.source.len() + mount.target.as_ref().map_or(0, String::len) + DATA_OVERHEAD
        });
        let lease = data.lease.as_deref().map_or(0, size_of_val) * 2;
        let size = sizes.sum::<usize>() + lease + DATA_OVERHEAD;
        let task = state.task(id).filter(|task| task.node == Some(node));
        if size > MAX_DATA_BYTES || !task.is_some_and(|task| state.is_news(task, &data)) {
            continue;
        }

        let operation = VolumeOperation::TaskData(id, data).into();
        bytes += size;
        match batches.last_mut().filter(|_| bytes <= MAX_DATA_BYTES) {
            Some(batch) => batch.push(operation),
            None => {
                batches.push(vec![operation]);
                bytes = size;
            }
        }
    }
    drop(state);

    for operations in batches {
        if dispatch
            .store
            .propose(Entry::new(operations))
            .await
            .is_err()
        {
            return false;
        }
    }
    true
}

/// Commits the list of a node's volumes.
pub(crate) async fn keep_volumes(dispatch: &Dispatch, node: NodeId, volumes: &[String]) -> bool {
    // Nodes create no volumes past the limit, but an operator can copy some in. The node's task reports must go on.
    if let Err(error) = skep_proto::validate::node_volumes(volumes) {
        tracing::warn!(node.id = %node, %error, "keeping the previous volume list of a node");
        return true;
    }
    let change = |known: &NodeDescription| NodeDescription {
        volumes: volumes.to_vec(),
        ..known.clone()
    };
    redescribe(dispatch, node, change).await
}

/// Commits the state of a node's network stack.
pub(crate) async fn keep_network_health(
    dispatch: &Dispatch,
    node: NodeId,
    health: &NetworkHealth,
) -> bool {
    let keys = usable_keys(&dispatch.store.stale(), node, &health.keys);
    let short = |text: &str| text[..text.floor_char_boundary(MAX_HEALTH_TEXT)].to_owned();
    let change = |known: &NodeDescription| {
        // A restarted daemon has made no repair yet.
        let last = if health.repaired.is_empty() {
            &known.network
        } else {
            health
        };
        let network = NetworkHealth {
            fault: short(&health.fault),
            repaired: short(&last.repaired),
            repaired_at: last.repaired_at,
            mtu: health.mtu.map(|mtu| mtu.max(MIN_MTU)),
            wireguard: health.wireguard,
            keys: keys.clone(),
            unreachable: health
                .unreachable
                .iter()
                .copied()
                .take(MAX_UNREACHABLE)
                .collect(),
        };
        NodeDescription {
            network,
            ..known.clone()
        }
    };
    redescribe(dispatch, node, change).await
}

/// Commits why a node cannot write to its disk.
async fn keep_disk_fault(dispatch: &Dispatch, node: NodeId, fault: &str) -> bool {
    let change = |known: &NodeDescription| NodeDescription {
        disk_fault: fault[..fault.floor_char_boundary(MAX_HEALTH_TEXT)].to_owned(),
        ..known.clone()
    };
    redescribe(dispatch, node, change).await
}

/// Commits a node's engine labels.
async fn keep_labels(dispatch: &Dispatch, node: NodeId, labels: &BTreeMap<String, String>) -> bool {
    let mut problems = HostProblem::read(labels);
    for found in problems.values_mut() {
        found.truncate(found.floor_char_boundary(MAX_HEALTH_TEXT));
    }
    let change = |known: &NodeDescription| NodeDescription {
        labels: HostProblem::written(labels, &problems),
        ..known.clone()
    };
    redescribe(dispatch, node, change).await
}

/// Returns at most one key for each slot, and none that another node has: WireGuard identifies a peer by its key, so a
/// copy would divert that node's traffic.
fn usable_keys(state: &State, node: NodeId, reported: &[WireguardKey]) -> Vec<WireguardKey> {
    let mut keys: Vec<WireguardKey> = Vec::new();
    for key in reported.iter().take(2) {
        let others = state.nodes().filter(|other| other.id != node);
        let mut taken = others
            .flat_map(|other| &other.description.network.keys)
            .chain(&keys);
        if !taken.any(|it| it.public == key.public) && keys.iter().all(|it| it.slot != key.slot) {
            keys.push(*key);
        }
    }
    keys
}

/// Commits the root CAs that a node's certificate chains to and that it trusts.
async fn keep_roots(dispatch: &Dispatch, node: NodeId, roots: Roots) -> bool {
    let change = |known: &NodeDescription| NodeDescription {
        roots: Some(roots),
        ..known.clone()
    };
    redescribe(dispatch, node, change).await
}

async fn redescribe(
    dispatch: &Dispatch,
    node: NodeId,
    change: impl Fn(&NodeDescription) -> NodeDescription,
) -> bool {
    let new = move |known: &Node| Node {
        description: change(&known.description),
        ..known.clone()
    };
    rewrite(dispatch, node, new).await
}

async fn rewrite(dispatch: &Dispatch, node: NodeId, change: impl Fn(&Node) -> Node) -> bool {
    for _ in 0..MAX_ATTEMPTS {
        let Some(known) = dispatch.store.stale().node(node).cloned() else {
            return false;
        };
        let new = change(&known);
        if *known == new {
            return true;
        }
        let entry = Entry {
            changes: vec![Change::PutNode(Arc::new(new))],
            ..Entry::default()
        };
        match dispatch.store.propose(entry).await {
            Ok(outcome) if outcome.is_fully_applied() => return true,
            // The node was modified concurrently: retry with the current version.
            Ok(_) => {}
            Err(_) => return false,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use skep_proto::network::KeySlot::{First, Second};

    use super::*;

    #[test]
    fn a_node_gets_one_key_for_each_slot_and_none_of_another_node() {
        let key = |byte, slot| WireguardKey {
            public: [byte; 32],
            slot,
        };
        let mut other = crate::builders::node(NodeId::new(1));
        other.description.network.keys = vec![key(1, First)];
        let mut state = State::default();
        let changes = vec![Change::PutNode(Arc::new(other))];
        state.apply(
            1,
            &Entry {
                changes,
                ..Entry::default()
            },
        );
        for (node, reported, kept) in [
            (1, [key(1, First), key(2, Second)], 0..2),
            (2, [key(1, First), key(2, Second)], 1..2),
            (2, [key(2, First), key(3, First)], 0..1),
            (2, [key(2, First), key(2, Second)], 0..1),
        ] {
            assert_eq!(
                usable_keys(&state, NodeId::new(node), &reported),
                reported[kept]
            );
        }
    }
}
