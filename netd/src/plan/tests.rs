use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use skep_proto::ids::{NetworkId, NodeId, ServiceId, TaskId};
use skep_proto::view::{EndpointState, EndpointView, NetworkView, NodeView, View};

use super::host::egress_pool;
use super::{entry_steps, network_goal, network_steps};
use crate::names::{BRIDGE, Mac, VXLAN};
use crate::step::{Forwarding, LinkKind, LinkState, NamespaceSnapshot, Step};

pub(crate) const ME: NodeId = NodeId::new(1);
pub(crate) const OTHER: NodeId = NodeId::new(2);

pub(crate) fn view() -> View {
    let node = |id, last| NodeView {
        id,
        address: IpAddr::V4(Ipv4Addr::new(192, 0, 2, last)),
        number: u16::from(last),
        ingress: None,
        keys: Vec::new(),
    };
    let endpoint = |task: u8, node| EndpointView {
        task: TaskId::new(u128::from(task)),
        service: ServiceId::new(1),
        name: format!("c.{task}"),
        address: Ipv4Addr::new(10, 0, 1, task),
        node,
        state: EndpointState::Live,
        hostname: None,
        targets: Vec::new(),
    };
    let network = NetworkView {
        id: NetworkId::new(1),
        name: "front".to_owned(),
        revision: 1,
        vni: 4096,
        subnet: "10.0.1.0/24".parse().unwrap(),
        gateway: Ipv4Addr::new(10, 0, 1, 1),
        mtu: 1450,
        internal: false,
        ingress: false,
        encrypted: false,
        endpoints: vec![endpoint(3, ME), endpoint(4, OTHER)],
        services: Vec::new(),
    };
    View {
        data_path_port: 4789,
        nodes: vec![node(ME, 1), node(OTHER, 2)],
        networks: vec![network],
        ports: Vec::new(),
    }
}

/// Returns the snapshot after applying a plan's steps, as far as it reflects them.
fn after(steps: Vec<Step>, mut snapshot: NamespaceSnapshot) -> NamespaceSnapshot {
    let link = |kind, mtu, bridge| LinkState {
        kind,
        up: true,
        mtu,
        mac: None,
        bridge,
    };
    for step in steps {
        match step {
            Step::AddBridge { name, mtu, .. } => {
                snapshot
                    .links
                    .insert(name, link(LinkKind::Bridge, mtu, None));
            }
            Step::AddVxlan {
                name,
                bridge,
                tunnel,
                mtu,
                ..
            } => {
                snapshot
                    .links
                    .insert(name, link(LinkKind::Vxlan(tunnel), mtu, Some(bridge)));
            }
            Step::SetMtu { name, mtu } => snapshot.links.get_mut(&name).unwrap().mtu = mtu,
            Step::DeleteLink { name } => {
                snapshot.links.remove(&name);
                snapshot.forwarding.retain(|entry| entry.dev != name);
                snapshot.neighbours.retain(|entry| entry.dev != name);
            }
            Step::PutForwarding(entry) => {
                snapshot.bridged.insert((entry.dev.clone(), entry.mac));
                snapshot.forwarding.insert(entry);
            }
            Step::DropForwarding(entry) => drop(snapshot.forwarding.remove(&entry)),
            Step::PutNeighbour(entry) => drop(snapshot.neighbours.insert(entry)),
            Step::DropNeighbour(entry) => drop(snapshot.neighbours.remove(&entry)),
            _ => {}
        }
    }
    snapshot
}

fn plan(view: &View, snapshot: &NamespaceSnapshot) -> Vec<Step> {
    network_steps(
        &network_goal(view, &view.networks[0], ME).unwrap(),
        snapshot,
    )
}

#[test]
fn an_applied_plan_leaves_nothing_to_do() {
    let view = view();
    let done = after(
        plan(&view, &NamespaceSnapshot::default()),
        NamespaceSnapshot::default(),
    );
    assert_eq!(plan(&view, &done), []);
    let far = done.forwarding.first().unwrap();
    assert_eq!(far.mac, Mac::of_address(Ipv4Addr::new(10, 0, 1, 4)));
    assert_eq!((done.forwarding.len(), done.neighbours.len()), (1, 1));
}

#[test]
fn a_moved_address_is_deleted_before_it_is_added() {
    let mut view = view();
    let done = after(
        plan(&view, &NamespaceSnapshot::default()),
        NamespaceSnapshot::default(),
    );
    view.nodes[1].address = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 9));
    let steps = plan(&view, &done);
    assert!(matches!(
        &steps[..],
        [
            Step::DropForwarding(_),
            Step::PutForwarding(Forwarding {
                remote: Some(_),
                ..
            })
        ]
    ));
}

#[test]
fn a_change_of_entries_has_the_same_steps_without_a_snapshot() {
    let goal = |view: &View| network_goal(view, &view.networks[0], ME).unwrap();
    let empty = NamespaceSnapshot::default();
    let done = after(plan(&view(), &empty), empty);
    let check = |change: fn(&mut View), only_entries: bool| {
        let mut next = view();
        change(&mut next);
        let expected = only_entries.then(|| plan(&next, &done));
        assert_eq!(entry_steps(&goal(&view()), &goal(&next)), expected);
    };
    check(|view| view.nodes[1].address = [192, 0, 2, 9].into(), true);
    check(|view| view.networks[0].endpoints[1].node = ME, true);
    check(
        |view| view.networks[0].endpoints[1].address = [10, 0, 1, 9].into(),
        true,
    );
    check(|view| view.networks[0].mtu = 1400, false);
    check(|view| view.networks[0].encrypted = true, false);
}

#[test]
fn a_mismatched_or_incomplete_tunnel_is_recreated() {
    let view = view();
    let done = after(
        plan(&view, &NamespaceSnapshot::default()),
        NamespaceSnapshot::default(),
    );
    let check = |change: fn(&mut LinkState)| {
        let mut seen = done.clone();
        change(seen.links.get_mut(VXLAN).unwrap());
        let steps = plan(&view, &seen);
        assert_eq!(
            steps[0],
            Step::DeleteLink {
                name: VXLAN.to_owned()
            }
        );
        assert!(matches!(steps[1], Step::AddVxlan { .. }));
        assert_eq!(plan(&view, &after(steps, seen)), []);
    };
    check(|link| link.up = false);
    check(|link| link.bridge = None);
    check(|link| link.kind = LinkKind::Other);
    let mut other = view.clone();
    other.networks[0].vni = 4097;
    assert!(plan(&other, &done).contains(&Step::DeleteLink {
        name: VXLAN.to_owned()
    }));
}

#[test]
fn traffic_moves_to_the_other_tunnel_without_a_gap() {
    let mut view = view();
    let with_both = |view: &View, seen: &NamespaceSnapshot| {
        let goal = network_goal(view, &view.networks[0], ME).unwrap();
        network_steps(&goal.with_standby(view.data_path_port), seen)
    };
    let empty = NamespaceSnapshot::default();
    let receiving = after(with_both(&view, &empty), empty);

    view.networks[0].encrypted = true;
    let steps = with_both(&view, &receiving);
    let [
        Step::PutNeighbour(_),
        Step::PutForwarding(new),
        Step::DropForwarding(old),
        Step::DropNeighbour(_),
    ] = &steps[..]
    else {
        panic!("{steps:?}");
    };
    assert_eq!((&*old.dev, &*new.dev), ("vxlan0", "vxlan1"));

    let sending = after(steps, receiving);
    assert_eq!(with_both(&view, &sending), []);
    assert_eq!(plan(&view, &sending), [super::delete_link(VXLAN)]);
}

#[test]
fn a_changed_mtu_is_the_only_step() {
    let mut view = view();
    let done = after(
        plan(&view, &NamespaceSnapshot::default()),
        NamespaceSnapshot::default(),
    );
    view.networks[0].mtu = 1400;
    let set = |name: &str| Step::SetMtu {
        name: name.to_owned(),
        mtu: 1400,
    };
    assert_eq!(plan(&view, &done), [set(BRIDGE), set(VXLAN)]);
}

#[test]
fn a_node_missing_from_the_view_has_no_desired_state() {
    let view = view();
    assert_eq!(network_goal(&view, &view.networks[0], NodeId::new(7)), None);
}

#[test]
fn the_egress_subnet_avoids_node_routes() {
    let pools: Vec<Ipv4Net> = ["10.213.0.0/16", "10.214.0.0/16"]
        .iter()
        .map(|pool| pool.parse().unwrap())
        .collect();
    let check = |route: &str, expected: Option<usize>| {
        let mut seen = NamespaceSnapshot::default();
        seen.routes.insert(route.parse().unwrap());
        assert_eq!(
            egress_pool(&pools, &seen),
            expected.map(|place| pools[place]),
            "{route}"
        );
    };
    check("192.168.0.0/16", Some(0));
    check("10.213.7.0/24", Some(1));
    check("10.0.0.0/8", None);
}

#[test]
fn learned_entries_stay_while_missing_ones_are_repaired() {
    let view = view();
    let goal = network_goal(&view, &view.networks[0], ME).unwrap();
    let programmed = |goal| {
        after(
            network_steps(goal, &NamespaceSnapshot::default()),
            NamespaceSnapshot::default(),
        )
    };
    let mut learned = goal.clone();
    learned.forwarding.clear();
    for host in [4, 9] {
        let address = Ipv4Addr::new(10, 0, 1, host);
        learned.far(address, Mac::of_address(address), &view.nodes[0]);
    }

    let mut seen = programmed(&learned);
    assert_eq!(network_steps(&goal.with_learned(&seen), &seen), []);
    let lost = seen.neighbours.pop_first().unwrap();
    assert_eq!(
        network_steps(&goal.with_learned(&seen), &seen),
        [Step::PutNeighbour(lost)]
    );
    assert_eq!(
        after(network_steps(&goal, &seen), seen).forwarding,
        programmed(&goal).forwarding
    );
}
