//! Encrypted networks: which nodes get their tasks, and what the views of those nodes contain. Also the encryption of all
//! traffic, in worlds with faults.

use skep_harness::builders;
use skep_harness::check::Invariant;
use skep_harness::world::encryption::{EncryptionBug, simulate_with_encryption};
use skep_manager::dispatch::assign::view;
use skep_manager::state::Change;
use skep_proto::ids::NodeId;
use skep_proto::network::{KeySlot, NetworkSpec, WireguardKey};
use skep_proto::spec::Mode;

use crate::fixture::{Bench, WEB, attached};
use crate::seeds::Seeds;

const FIRST: NodeId = NodeId::new(1);
/// The worlds of the quick tier.
pub const SEEDS: u64 = 4;

/// A global service on an encrypted network. Nodes 1 and 2 have WireGuard, 3 lacks it, and 4 runs an older release.
fn bench() -> Bench {
    let mut bench = Bench::new((1..=4).map(builders::up_node).collect());
    for number in [1, 2] {
        bench.edit_node(number, |node| node.description.network.wireguard = true);
    }
    bench.edit_node(4, |node| node.description.level = 5);
    bench.network_as(NetworkSpec {
        encrypted: true,
        ..builders::network_spec("front")
    });
    let mut spec = builders::service_spec("web", 1, builders::task_spec());
    spec.mode = Mode::Global;
    attached(&mut spec);
    bench.put(Change::PutService(
        builders::service(WEB.bits(), spec).into(),
    ));
    bench.converge();
    bench
}

#[test]
fn tasks_run_only_on_nodes_that_can_encrypt() {
    let mut bench = bench();
    let waiting = bench.tasks(|task| task.node.is_none());
    let mut reasons: Vec<&str> = waiting
        .iter()
        .map(|task| task.status.error.as_str())
        .collect();
    reasons.sort_unstable();
    let expected = [
        "no suitable node (kernel lacks WireGuard for encrypted networks on 1 node)",
        "no suitable node (upgrade to skep 0.4.0 or later needed on 1 node)",
    ];
    assert_eq!(reasons, expected);
    bench.edit_node(3, |node| node.description.network.wireguard = true);
    bench.converge();
    assert_eq!(bench.tasks(|task| task.node.is_some()).len(), 3);
}

#[test]
fn keys_reach_the_peers_and_leave_with_their_node() {
    let mut bench = bench();
    let network = &view(&bench.state, FIRST).networks[0];
    assert_eq!((network.encrypted, network.mtu), (true, 1390));
    let keys = vec![WireguardKey {
        public: [2; 32],
        slot: KeySlot::First,
    }];
    let before = bench.state.clone();
    bench.edit_node(2, |node| node.description.network.keys.clone_from(&keys));
    let affected = bench.state.concerned_since(&before);
    assert!(affected.has(FIRST) && !affected.has(NodeId::new(3)));
    assert_eq!(view(&bench.state, FIRST).nodes[1].keys, keys);
    bench.remove_node(2);
    assert_eq!(view(&bench.state, FIRST).nodes.len(), 1);
}

#[test]
fn a_node_that_returns_to_an_older_release_loses_the_network() {
    let mut bench = bench();
    bench.edit_node(1, |node| node.description.level = 5);
    assert_eq!(view(&bench.state, FIRST).networks, []);
}

#[test]
fn invariants_hold_while_encryption_is_turned_on_and_off() {
    check_encryption(&Seeds::first(SEEDS));
}

pub fn check_encryption(seeds: &Seeds) {
    let (mut turned_on, mut turned_off, mut mixed) = (0, 0, 0);
    for seed in seeds.iter() {
        let summary = simulate_with_encryption(seed, None)
            .unwrap_or_else(|broken| panic!("seed {seed}: {broken:?}"));
        turned_on += summary.turned_on;
        turned_off += summary.turned_off;
        mixed += summary.mixed;
    }
    println!(
        "turned on {turned_on} times and off {turned_off} times; {mixed} ticks with mixed stages"
    );
    assert!(seeds.is_replay() || ![turned_on, turned_off, mixed].contains(&0));
}

#[test]
fn a_stage_that_is_confirmed_too_early_is_caught() {
    let bug = Some(EncryptionBug::ConfirmsEarly);
    let mut broken = (1..30)
        .filter_map(|seed| simulate_with_encryption(seed, bug).err())
        .flatten();
    assert!(broken.any(|violation| violation.invariant == Invariant(32)));
}
