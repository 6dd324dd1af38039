//! Standalone containers on overlays: who gets which address, what the views show, and when the address is freed.

use std::net::Ipv4Addr;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use skep_harness::{builders, check};
use skep_manager::dispatch::assign::view;
use skep_manager::plan::SessionState;
use skep_manager::plan::containers::{AttachError, AttachRequest, attach, detach, find};
use skep_manager::raft::Replicated;
use skep_manager::record::{decode_entry, encode_entry};
use skep_manager::state::{Change, Entry, State};
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::network::NetworkSpec;
use skep_proto::view::EndpointState;

use crate::fixture::{Bench, NET, WEB, attached, two};

/// Two nodes and a network with the addresses 2 to 6. A VIP and a task on node 1 have the first two.
fn bench() -> Bench {
    let mut bench = two();
    bench.network_as(NetworkSpec {
        attachable: true,
        subnet: Some("10.200.0.0/29".parse().unwrap()),
        ..builders::network_spec("front")
    });
    let mut spec = builders::service_spec("web", 1, builders::task_spec());
    attached(&mut spec);
    bench.put(Change::PutService(
        builders::service(WEB.bits(), spec).into(),
    ));
    bench.converge();
    bench
}

fn address(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 200, 0, last)
}

fn ids(node: u128, container: u128) -> (NodeId, TaskId) {
    (NodeId::new(node), TaskId::standalone(container))
}

impl Bench {
    fn attachment(
        &self,
        node: u128,
        number: u128,
        fixed: Option<u8>,
    ) -> Result<Vec<Change>, AttachError> {
        let (node, container) = ids(node, number);
        let request = AttachRequest {
            node,
            container,
            name: format!("c{number}"),
            hostname: None,
            aliases: vec!["shell".to_owned()],
            address: fixed.map(address),
        };
        attach(&self.state, self.state.network(NET).unwrap(), request)
    }

    /// Returns the last byte of the address.
    fn attach(&mut self, node: u128, number: u128, fixed: Option<u8>) -> Result<u8, AttachError> {
        for change in self.attachment(node, number, fixed)? {
            self.put(change);
        }
        let (node, container) = ids(node, number);
        Ok(find(&self.state, NET, node, container)
            .unwrap()
            .address
            .octets()[3])
    }

    fn detach(&mut self, node: u128, number: u128) {
        let change = detach(
            &self.state,
            NET,
            ids(node, number),
            self.state.revision(NET),
        );
        self.put(change.unwrap());
    }

    fn is_held(&mut self, last: u8) -> bool {
        self.settle();
        self.state.holder(NET, address(last)).is_some()
    }

    /// Returns the state of the first container in a node's view.
    fn shown_to(&self, node: u128) -> Option<EndpointState> {
        let view = view(&self.state, NodeId::new(node));
        let mut all = view.networks.iter().flat_map(|it| &it.endpoints);
        all.find(|it| it.task.is_standalone()).map(|it| it.state)
    }
}

#[test]
fn a_container_brings_the_network_to_its_node_and_uses_it() {
    let mut bench = bench();
    assert!(view(&bench.state, NodeId::new(2)).networks.is_empty());
    assert_eq!(bench.attach(2, 1, None), Ok(4));
    for node in [1, 2] {
        let view = view(&bench.state, NodeId::new(node));
        let names = view.networks[0]
            .services
            .iter()
            .map(|it| (&*it.name, it.aliases.len()));
        assert_eq!(Vec::from_iter(names), [("web", 0), ("c1", 1)]);
        assert_eq!(
            (view.nodes.len(), bench.shown_to(node)),
            (2, Some(EndpointState::Live))
        );
    }
    bench.remove(WEB);
    for _ in 0..3 {
        bench.converge();
        bench.acknowledge();
    }
    bench.refuses(bench.no_network(), "container \"c1\"");
    bench.detach(2, 1);
    bench.put(bench.no_network());
    assert_eq!(bench.state.addresses(NET).count(), 0);
}

#[test]
fn an_address_is_freed_once_the_other_nodes_know() {
    let mut bench = bench();
    bench.attach(2, 1, None).unwrap();
    let shown = bench.state.revision(NET);
    assert_eq!(bench.attach(2, 1, None), Ok(4), "a repeated request");
    assert_eq!(
        detach(&bench.state, NET, ids(2, 1), shown),
        None,
        "a delayed request"
    );
    assert_eq!(
        detach(&bench.state, NET, ids(1, 1), u64::MAX),
        None,
        "another node"
    );
    bench.detach(2, 1);
    assert!(bench.shown_to(1).is_none() && bench.is_held(4));
    bench.acknowledge();
    assert!(!bench.is_held(4));
}

#[test]
fn a_lost_node_keeps_its_addresses_until_it_is_removed_or_orphaned() {
    let mut bench = bench();
    bench.attach(2, 1, None).unwrap();
    bench.session(2, SessionState::Silent);
    bench.settle();
    let states = [1, 2].map(|node| bench.shown_to(node));
    assert_eq!(
        states,
        [Some(EndpointState::Draining), Some(EndpointState::Live)]
    );
    let mut removed = bench.clone();
    removed.remove_node(2);
    removed.acknowledge();
    assert!(!removed.is_held(4));
    for (now, held) in [(86_399_999, true), (86_400_000, false)] {
        bench.at(now);
        bench.acknowledge();
        assert_eq!(bench.is_held(4), held);
    }
}

#[test]
fn what_cannot_be_given_is_refused() {
    let (mut bench, name) = (bench(), || "front".to_owned());
    assert_eq!(bench.attach(1, 1, Some(6)), Ok(6));
    for last in [2, 3, 6] {
        assert_eq!(
            bench.attach(2, 2, Some(last)),
            Err(AttachError::Taken(name(), address(last)))
        );
    }
    for last in [0, 1, 7, 9] {
        assert_eq!(
            bench.attach(2, 2, Some(last)),
            Err(AttachError::Outside(name(), address(last)))
        );
    }
    bench.detach(1, 1);
    let given = [(2, Some(6)), (3, None), (4, None), (5, None)]
        .map(|(number, fixed)| bench.attach(2, number, fixed));
    assert_eq!(given, [Ok(6), Ok(4), Ok(5), Err(AttachError::Full(name()))]);
    let mut plain = two();
    plain.network();
    assert_eq!(
        plain.attach(1, 1, None),
        Err(AttachError::NotAttachable(name()))
    );
}

/// Changes are computed from one state and applied to a later one, as after a change of leader.
#[test]
fn stale_requests_never_share_an_address() {
    for seed in 0..20 {
        let (mut bench, mut random) = (bench(), StdRng::seed_from_u64(seed));
        let mut delayed: Vec<Vec<Change>> = Vec::new();
        for _ in 0..60 {
            let (node, number) = (random.random_range(1..=2), random.random_range(1..=4));
            let fixed = random.random_bool(0.3).then(|| random.random_range(2..=6));
            match random.random_range(0..6) {
                0 | 1 => delayed.extend(bench.attachment(node, number, fixed).ok()),
                2 => delayed.push(Vec::from_iter(detach(
                    &bench.state,
                    NET,
                    ids(node, number),
                    u64::MAX,
                ))),
                3 => {
                    bench.scale(random.random_range(0..3));
                    bench.acknowledge();
                    bench.settle();
                }
                _ if delayed.is_empty() => {}
                _ => apply(
                    &mut bench.state,
                    delayed.swap_remove(random.random_range(0..delayed.len())),
                ),
            }
            check::nothing_is_held_twice(&bench.state).unwrap();
        }
        let mut snapshot = Vec::new();
        bench.state.encode_snapshot(&mut snapshot).unwrap();
        let stored = State::decode_snapshot(&mut snapshot.as_slice()).unwrap();
        assert_eq!(stored, bench.state, "seed {seed}");
    }
}

/// Also checks that every node whose view changes is told.
fn apply(state: &mut State, changes: Vec<Change>) {
    let entry = Entry {
        changes,
        atomic: true,
        ..Entry::default()
    };
    let before = state.clone();
    state.apply(
        before.applied() + 1,
        &decode_entry(&encode_entry(&entry)).unwrap(),
    );
    for node in [1, 2].map(NodeId::new) {
        assert!(
            view(state, node) == view(&before, node) || state.concerned_since(&before).has(node)
        );
    }
}
