use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use skep_proto::node::{Availability, Node, NodeDescription, NodeSpec, NodeStatus, Role};

use super::*;
use crate::plan::NodeLiveness;
use crate::state::{Change, Entry};

const IMAGE: Digest = Digest([1; 32]);
const BUILT_IN: Digest = Digest([2; 32]);

fn node(number: u8, state: NodeState) -> Change {
    Change::PutNode(Arc::new(Node {
        id: NodeId::new(number.into()),
        version: 0,
        created: Default::default(),
        spec: NodeSpec {
            name: String::new(),
            labels: BTreeMap::new(),
            role: Role::Worker,
            availability: Availability::Active,
        },
        description: NodeDescription {
            hostname: format!("node-{number}"),
            listen_port: Some(2377),
            ..NodeDescription::default()
        },
        address: IpAddr::from([192, 168, 0, number]),
        status: NodeStatus {
            state,
            since: Default::default(),
            message: String::new(),
            paced: false,
        },
        number: 0,
        manager: None,
    }))
}

fn check(third: NodeState, images: Option<BTreeSet<Digest>>, expected: Option<HolderState>) {
    let mut state = State::default();
    let changes = vec![node(1, NodeState::Up), node(3, third)];
    let entry = Entry {
        changes,
        ..Entry::default()
    };
    state.apply(1, &entry);
    let mut seen = Liveness::default();
    let entry = |images| NodeLiveness {
        images: Arc::new(images),
        ..NodeLiveness::default()
    };
    let mine = BTreeSet::from([IMAGE, BUILT_IN]);
    seen.nodes.insert(NodeId::new(1), entry(mine));
    if let Some(images) = images {
        seen.nodes.insert(NodeId::new(3), entry(images));
    }
    let expected: Vec<Holder> = expected
        .map(|state| Holder {
            name: "node-3".into(),
            address: Some("192.168.0.3:2377".parse().unwrap()),
            state,
        })
        .into_iter()
        .collect();
    assert_eq!(holders(&state, &seen, IMAGE, NodeId::new(1)), expected);
}

#[test]
fn a_ready_holder_is_listed_with_its_address() {
    let images = BTreeSet::from([IMAGE, BUILT_IN]);
    check(NodeState::Up, Some(images), Some(HolderState::Up));
    check(NodeState::Up, Some(BTreeSet::from([BUILT_IN])), None);
}

#[test]
fn a_down_holder_is_distinguished_from_a_down_non_holder() {
    let images = BTreeSet::from([IMAGE, BUILT_IN]);
    check(NodeState::Down, Some(images), Some(HolderState::Down));
    check(NodeState::Down, Some(BTreeSet::from([BUILT_IN])), None);
}

#[test]
fn a_node_that_has_not_reported_to_a_new_leader_may_be_a_holder() {
    check(NodeState::Down, None, Some(HolderState::Unheard));
    let nothing = Some(BTreeSet::new());
    check(NodeState::Down, nothing, Some(HolderState::Unheard));
}

#[test]
fn a_holder_that_keeps_going_down_is_the_last_resort() {
    let mut world = crate::problems::tests::world::World::new();
    world.flap(3);
    let mut seen = Liveness::default();
    for number in [3, 2] {
        seen.nodes.entry(NodeId::new(number)).or_default().images = Arc::new([IMAGE].into());
        let found = holders(&world.state, &seen, IMAGE, NodeId::new(1));
        assert_eq!(found.len(), seen.nodes.len());
        assert_eq!(
            Vec::from_iter(
                found
                    .into_iter()
                    .filter(|holder| holder.state == HolderState::Up)
                    .map(|holder| holder.name)
            ),
            [format!("node-{number}")]
        );
    }
}
