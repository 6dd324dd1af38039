//! Decides whether all traffic between nodes may be encrypted, and when the nodes go to the next stage. Pure.
//!
//! A stage that accepts both kinds of traffic ends only when every node has confirmed it. So two nodes that stay up are
//! never more than one stage apart, and each accepts what the other sends.

use std::collections::BTreeMap;
use std::net::IpAddr;

use skep_proto::encryption::{EncryptionReport, EncryptionStage, is_public};
use skep_proto::ids::NodeId;
use skep_proto::level::KNOWN;
use skep_proto::network::KeySlot;
use skep_proto::node::Node;
use skep_proto::spec::Protocol;

use crate::state::legacy::Release;
use crate::state::{Change, EncryptionSetting, State};

/// The number of nodes that a message names.
const MAX_NAMED: usize = 5;

/// The last report of each node.
pub(crate) type EncryptionReports = BTreeMap<NodeId, EncryptionReport>;

/// Why a node cannot encrypt all its traffic.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum CannotEncrypt {
    #[error("its release is too old; upgrade it")]
    Release,
    #[error("its kernel lacks WireGuard; install the module wireguard")]
    Kernel,
}

impl CannotEncrypt {
    /// A node that has never had a session has not said what it can do.
    pub(crate) fn of_node(node: &Node) -> Option<Self> {
        if node.description.os.is_empty() {
            return None;
        }
        if !Release::of(node).encrypts_all_traffic() {
            return Some(Self::Release);
        }
        (!node.description.network.wireguard).then_some(Self::Kernel)
    }
}

/// Why the setting cannot be changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("cannot encrypt the traffic between nodes, because not every node can:\n  {}", .0.join("\n  "))]
    Nodes(Vec<String>),
    #[error(
        "cannot encrypt the traffic between nodes: WireGuard needs {port}/udp, which service {service} publishes; \
         publish another port"
    )]
    Port { port: u16, service: String },
}

/// Returns the change that stores a user's request, or `None` if the setting has that value. A request for
/// cleartext is stored also in a cluster that has never been encrypted.
pub(crate) fn request(state: &State, enabled: bool) -> Result<Option<Change>, Refusal> {
    let setting = state.encryption();
    if setting.enabled == enabled && setting.version > 0 {
        return Ok(None);
    }

    if enabled {
        check_nodes(state)?;
        check_ports(state)?;
    }
    let setting = EncryptionSetting { enabled, ..setting };
    Ok(Some(Change::SetEncryption(setting)))
}

/// Whether the traffic between the nodes has to be encrypted, once a node at `joining` has joined them.
pub(crate) fn is_needed(state: &State, joining: Option<IpAddr>) -> bool {
    let mut addresses = state
        .nodes()
        .map(|node| node.data_path_addr())
        .chain(joining);
    let has_peers = joining.is_some() || state.nodes().nth(1).is_some();
    has_peers && !state.encryption().allows_cleartext() && addresses.any(is_public)
}

/// Returns the change that turns encryption on for nodes that have got public addresses otherwise than by a join: under
/// an earlier release, or by a change of address. It waits for the upgrade of the managers, which restarts daemons.
fn turn_on(state: &State) -> Option<Change> {
    let is_upgraded = state.cluster()?.feature_level >= KNOWN;
    if state.encryption().enabled || !is_upgraded || !is_needed(state, None) {
        return None;
    }
    request(state, true).ok()?
}

fn check_nodes(state: &State) -> Result<(), Refusal> {
    let unable = state.nodes().filter_map(|node| {
        let reason = CannotEncrypt::of_node(node)?;
        Some(format!("{}: {reason}", node.description.hostname))
    });
    let unable = first_few(unable);
    if unable.is_empty() {
        Ok(())
    } else {
        Err(Refusal::Nodes(unable))
    }
}

fn check_ports(state: &State) -> Result<(), Refusal> {
    for port in wireguard_ports(state) {
        let mut holders = state.port_holders(Protocol::Udp, port);
        if let Some(service) = holders.find_map(|(id, _)| state.service(id)) {
            let service = service.spec.name.clone();
            return Err(Refusal::Port { port, service });
        }
    }
    Ok(())
}

fn wireguard_ports(state: &State) -> [u16; 2] {
    let cluster = state.cluster();
    let data_path_port = cluster.map_or(0, |cluster| cluster.spec.data_path_port);
    KeySlot::ALL.map(|slot| slot.port(data_path_port))
}

fn first_few(mut texts: impl Iterator<Item = String>) -> Vec<String> {
    let mut named = Vec::from_iter(texts.by_ref().take(MAX_NAMED));
    let more = texts.count();
    named.extend((more > 0).then(|| format!("{more} more")));
    named
}

/// Returns the change that starts the next stage, once that is safe.
pub(crate) fn advance(state: &State, reports: &EncryptionReports) -> Option<Change> {
    let setting = state.encryption();
    let Some(stage) = setting.next_stage() else {
        return turn_on(state);
    };
    let is_safe = obstacles(state, reports).next().is_none();
    is_safe.then_some(Change::SetEncryption(EncryptionSetting {
        stage,
        ..setting
    }))
}

/// Returns what the next stage waits for, for the user.
pub(crate) fn waits_for(state: &State, reports: &EncryptionReports) -> Vec<String> {
    first_few(obstacles(state, reports))
}

/// Whether a change of stage waits for a node. One that is down catches up when it returns, unless its containers still
/// have traffic.
fn takes_part(state: &State, node: NodeId) -> bool {
    state.node(node).is_some() && (!state.is_down(node) || state.serving_since(node).is_some())
}

fn obstacles<'a>(
    state: &'a State,
    reports: &'a EncryptionReports,
) -> impl Iterator<Item = String> + 'a {
    // From the first or the last stage, the next is where any node that lags behind already is.
    let must_wait = state.encryption().stage.accepts_both();
    let nodes = state.nodes().take_while(move |_| must_wait);
    nodes
        .filter(move |node| takes_part(state, node.id))
        .filter_map(move |node| {
            let reason = obstacle(state, node, reports.get(&node.id))?;
            Some(format!("{}: {reason}", node.description.hostname))
        })
}

fn obstacle(state: &State, node: &Node, report: Option<&EncryptionReport>) -> Option<String> {
    let setting = state.encryption();
    // A node that cannot encrypt must not keep the cluster from turning encryption off.
    if let Some(reason) = CannotEncrypt::of_node(node) {
        return setting.enabled.then(|| reason.to_string());
    }
    let Some(report) = report.filter(|report| report.version == setting.version) else {
        return Some("its daemon has not confirmed the change".to_owned());
    };
    if !setting.enabled {
        return None;
    }
    if !report.error.is_empty() {
        return Some(report.error.clone());
    }

    // No traffic moves to a path that has not been shown to work.
    if setting.stage != EncryptionStage::Receiving {
        return None;
    }
    let mut awaited = report.awaited.iter().copied();
    let peer = state.host(awaited.find(|peer| takes_part(state, *peer))?);
    let [first, second] = wireguard_ports(state);
    Some(format!(
        "it has no WireGuard handshake with {peer}; allow {first}/udp and {second}/udp between them"
    ))
}

#[cfg(test)]
mod tests;
