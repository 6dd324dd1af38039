//! Takes a node with the fake kernel through the stages.

use std::net::Ipv4Addr;
use std::sync::Arc;

use skep_proto::encryption::EncryptionStage::{Off, On, Receiving, Sending};
use skep_proto::network::{KeySlot, WireguardKey};

use super::*;
use crate::config::Config;
use crate::kernel::FakeKernel;
use crate::names::wireguard_ns;
use crate::plan::tests::{ME, OTHER, view};
use crate::step::{LinkKind, NamespaceSnapshot};

const NETWORK: NetworkId = NetworkId::new(1);
const CLEARTEXT: u16 = 4789;
const ENCRYPTED: u16 = plan::wireguard::VXLAN_PORT;

struct Node {
    kernel: Arc<FakeKernel>,
    netd: Netd<FakeKernel>,
    dir: tempfile::TempDir,
}

fn policy(stage: EncryptionStage) -> EncryptionPolicy {
    let changing = stage.accepts_both().then_some(NETWORK);
    EncryptionPolicy {
        version: 7,
        stage,
        changing: changing.into_iter().collect(),
    }
}

fn view_in(stage: EncryptionStage) -> View {
    let mut view = view();
    view.networks[0].encrypted = stage.sends_encrypted();
    for (node, byte) in view.nodes.iter_mut().zip(1..) {
        let key = WireguardKey {
            public: [byte; 32],
            slot: KeySlot::First,
        };
        node.keys.extend(stage.has_full_mesh().then_some(key));
    }
    view
}

impl Node {
    async fn start(kernel: Arc<FakeKernel>, dir: tempfile::TempDir) -> Self {
        let config = Config::new(dir.path().to_owned());
        let netd = Netd::open(Arc::clone(&kernel), config).await.unwrap();
        Self { kernel, netd, dir }
    }

    async fn new() -> Self {
        Self::start(Arc::new(FakeKernel::new()), tempfile::tempdir().unwrap()).await
    }

    async fn apply(&self, view: View) {
        let failures = self.netd.apply(ME, Arc::new(view)).await.failures;
        assert!(failures.is_empty(), "{failures:?}");
    }

    async fn enter(&self, stage: EncryptionStage) {
        self.netd.set_encryption_policy(policy(stage));
        self.apply(view_in(stage)).await;
    }

    async fn overlay(&self) -> NamespaceSnapshot {
        let ns = network_ns(&NETWORK.to_string());
        self.kernel.look(&ns).await.unwrap()
    }

    /// Returns the name and the port of each tunnel, and whether it has the forwarding entries.
    async fn tunnels(&self) -> Vec<(String, u16, bool)> {
        let seen = self.overlay().await;
        let tunnels = seen.links.iter().filter_map(|(name, link)| {
            let LinkKind::Vxlan(tunnel) = link.kind else {
                return None;
            };
            let sends = seen.forwarding.iter().any(|entry| entry.dev == *name);
            let has_neighbours = seen.neighbours.iter().any(|entry| entry.dev == *name);
            assert_eq!(sends, has_neighbours, "{name}");
            Some((name.clone(), tunnel.port, sends))
        });
        tunnels.collect()
    }
}

#[tokio::test]
async fn each_stage_keeps_the_tunnel_that_the_one_before_sends_to() {
    let node = Node::new().await;
    let plain = |sends| ("vxlan0".to_owned(), CLEARTEXT, sends);
    let encrypted = |sends| ("vxlan1".to_owned(), ENCRYPTED, sends);
    for (stage, expected) in [
        (Off, vec![plain(true)]),
        (Receiving, vec![plain(true), encrypted(false)]),
        (Sending, vec![plain(false), encrypted(true)]),
        (On, vec![encrypted(true)]),
        (Sending, vec![plain(false), encrypted(true)]),
        (Receiving, vec![plain(true), encrypted(false)]),
        (Off, vec![plain(true)]),
    ] {
        node.enter(stage).await;
        assert_eq!(node.tunnels().await, expected, "{stage:?}");

        let has_wireguard = node.kernel.look(&wireguard_ns()).await.is_ok();
        assert_eq!(has_wireguard, stage != Off, "{stage:?}");
        let is_confirmed = node.netd.encryption_report().is_some();
        assert_eq!(is_confirmed, stage.accepts_both(), "{stage:?}");
    }
}

#[tokio::test]
async fn a_node_that_missed_the_change_catches_up_at_once() {
    let node = Node::new().await;
    for (stage, port, remote) in [
        (Off, CLEARTEXT, [192, 0, 2, 2]),
        (On, ENCRYPTED, [10, 0, 0, 2]),
        (Off, CLEARTEXT, [192, 0, 2, 2]),
    ] {
        node.enter(stage).await;
        assert_eq!(node.tunnels().await, [("vxlan0".to_owned(), port, true)]);
        let entry = node.overlay().await.forwarding.pop_first().unwrap();
        assert_eq!(entry.remote, Some(Ipv4Addr::from(remote).into()));
    }
}

#[tokio::test]
async fn a_stage_is_confirmed_only_with_its_view_and_names_peers_without_a_handshake() {
    let node = Node::new().await;
    for (stage, earlier) in [(Receiving, Off), (Sending, Receiving)] {
        node.netd.set_encryption_policy(policy(stage));
        node.apply(view_in(earlier)).await;
        assert_eq!(node.netd.encryption_report(), None, "{stage:?}");

        node.apply(view_in(stage)).await;
        let report = node.netd.encryption_report().unwrap();
        assert_eq!((report.version, report.awaited), (7, [OTHER].into()));
    }
}

#[tokio::test]
async fn a_restarted_daemon_keeps_both_tunnels() {
    let node = Node::new().await;
    node.enter(Sending).await;
    let before = node.tunnels().await;
    assert_eq!(before.len(), 2);

    let node = Node::start(node.kernel, node.dir).await;
    node.apply(view_in(Sending)).await;
    assert_eq!(node.tunnels().await, before);
}

#[tokio::test]
async fn a_network_with_its_own_encryption_gets_no_cleartext_tunnel() {
    let node = Node::new().await;
    let mut policy = policy(Sending);
    policy.changing.clear();
    node.netd.set_encryption_policy(policy);
    node.apply(view_in(Sending)).await;
    let expected = [("vxlan0".to_owned(), ENCRYPTED, true)];
    assert_eq!(node.tunnels().await, expected);
}

#[tokio::test]
async fn nodes_without_a_network_are_peers_until_they_leave() {
    let node = Node::new().await;
    node.netd.set_encryption_policy(policy(On));
    let mut view = view_in(On);
    view.networks.clear();
    node.apply(view).await;
    let seen = node.kernel.look(&wireguard_ns()).await.unwrap();
    assert!(seen.wireguard["wg0"].peers.contains_key(&[2; 32]));

    node.netd.withdraw().await;
    assert!(node.kernel.namespaces().await.unwrap().is_empty());
    assert_eq!(load(node.dir.path()), EncryptionPolicy::default());
}

#[tokio::test]
async fn a_network_that_cannot_be_programmed_loses_its_cleartext_tunnel() {
    let node = Node::new().await;
    node.enter(Off).await;
    node.netd.set_encryption_policy(policy(On));

    // The file of the keys cannot be replaced.
    fs::create_dir(node.dir.path().join("wireguard.keys")).unwrap();
    let acks = node.netd.apply(ME, Arc::new(view_in(On))).await;
    assert!(matches!(acks.failures[..], [NetError::Wireguard { .. }]));
    assert_eq!(node.tunnels().await, []);
}
