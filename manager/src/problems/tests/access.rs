//! The problems of firewalls and of suspended tokens.

use std::sync::Arc;

use skep_proto::cluster::Cluster;
use skep_proto::firewall::{Firewall, FirewallProgram, InputFilter, PortSet};
use skep_proto::ids::{NodeId, TokenId};
use skep_proto::level::MINIMUM;
use skep_proto::node::Node;
use skep_proto::spec::{PortSpec, Protocol, PublishMode};

use super::world::{World, spec};
use super::{Case, DAY_MS, case, put_token};
use crate::plan::firewall;
use crate::plan::routes::dns::ADDRESS_LABEL;
use crate::state::Change;

fn publish(world: &mut World, name: &str, port: u16) {
    let mut service = spec(name, "web");
    service.ports.push(PortSpec {
        protocol: Protocol::Tcp,
        target: 80,
        published: Some(port),
        mode: PublishMode::Ingress,
        address: None,
    });
    world.create(service);
    world.run(2);
}

fn blocking(program: FirewallProgram, ports: PortSet) -> InputFilter {
    let mut filter = InputFilter {
        program,
        ..InputFilter::default()
    };
    filter.tcp.restricted = ports.clone();
    filter.tcp.blocked = ports;
    filter
}

fn enable_ufw(world: &mut World) {
    let firewall = Firewall {
        ipv4: blocking(FirewallProgram::Ufw, PortSet::of([(5000, 6000)])),
        ..Firewall::default()
    };
    world.facts.firewalls = [(NodeId::new(1), Arc::new(firewall))].into();
}

/// Publishes a port, and then has the leader raise the cluster's level.
fn upgrade_with_port(world: &mut World) {
    publish(world, "old", 5432);
    let level = world.state.cluster().unwrap().feature_level;
    for feature_level in [MINIMUM, level] {
        let cluster = Cluster {
            feature_level,
            ..Cluster::clone(world.state.cluster().unwrap())
        };
        world.change(Change::PutCluster(Arc::new(cluster)));
    }
    enable_ufw(world);
}

pub(super) const CASES: &[Case] = &[
    case(
        "port-blocked",
        "ufw allow 5432/tcp",
        |world| {
            enable_ufw(world);
            publish(world, "web", 8080);
            publish(world, "db", 5432);
        },
        |world| world.facts.firewalls.clear(),
    ),
    case(
        "port-unfiltered",
        "skep swarm update --host-firewall",
        upgrade_with_port,
        |world| world.facts.firewalls.clear(),
    ),
    case(
        "token-suspended",
        "skep token readmit ci",
        |world| {
            put_token(world, 30 * DAY_MS, 30 * DAY_MS);
            world.change(Change::SetSuspended(TokenId::new(1), true));
        },
        |world| world.change(Change::SetSuspended(TokenId::new(1), false)),
    ),
];

#[test]
fn an_upgrade_leaves_only_its_own_ports_open_until_a_user_closes_them() {
    let mut world = World::new();
    upgrade_with_port(&mut world);
    publish(&mut world, "new", 5433);
    let warnings = |world: &World, name| {
        firewall::warnings(
            &world.state,
            &world.facts.firewalls,
            &world.facts.dns.resolved,
            &world.service(name).spec,
        )
    };
    assert_eq!(warnings(&world, "old"), [""; 0]);
    assert_eq!(
        warnings(&world, "new"),
        [
            "the firewall of node-1 blocks 5433/tcp of new; to open that, run there: ufw allow 5433/tcp"
        ]
    );

    world.change(Change::FilterAllPorts);
    world.tick();
    assert_eq!(world.names(), ["port-blocked"]);
    assert_eq!(warnings(&world, "old").len(), 1);
}

#[test]
fn a_record_of_the_user_shows_that_a_node_has_ipv6_visitors() {
    for label in [None, Some("203.0.113.1")] {
        for (record, is_blocked) in [("2001:db8::1", true), ("2001:db8::99", false)] {
            let mut world = World::new();
            publish(&mut world, "web", 8080);
            let mut node = Node::clone(world.state.node(NodeId::new(1)).unwrap());
            let labels = label.map(|label| (ADDRESS_LABEL.to_owned(), label.to_owned()));
            node.spec.labels.extend(labels);
            let own = "203.0.113.1,2001:db8::1".to_owned();
            let key = skep_proto::node::ADDRESSES_LABEL.to_owned();
            node.description.labels.insert(key, own);
            world.change(Change::PutNode(Arc::new(node)));
            let firewall = Firewall {
                ipv6: blocking(FirewallProgram::LegacyIp6tables, PortSet::all()),
                ..Firewall::default()
            };
            world.facts.firewalls = [(NodeId::new(1), Arc::new(firewall))].into();
            let resolved = [(record.parse().unwrap(), vec!["shop.example.com".into()])];
            world.facts.dns.resolved = Arc::new(resolved.into());
            world.tick();

            assert_eq!(world.names() == ["port-blocked"], is_blocked, "{record}");
        }
    }
}

#[test]
fn a_port_that_is_closed_to_ipv6_is_blocked_where_visitors_are_meant_to_use_that() {
    let [some, all] = [PortSet::of([(23, u16::MAX)]), PortSet::all()];
    let both = Some("203.0.113.1,2001:db8::1");
    for (closed, label, is_private, is_ipv6_only, is_blocked) in [
        (&some, None, false, false, true),
        (&some, Some("203.0.113.1"), false, false, false),
        (&some, both, true, false, false),
        (&all, None, false, false, false),
        (&all, both, false, false, true),
        (&all, None, true, true, true),
    ] {
        let mut world = World::new();
        publish(&mut world, "web", 8080);
        let mut node = Node::clone(world.state.node(NodeId::new(1)).unwrap());
        let labels = label.map(|label| (ADDRESS_LABEL.to_owned(), label.to_owned()));
        node.spec.labels.extend(labels);
        world.change(Change::PutNode(Arc::new(node)));
        let mut firewall = Firewall {
            ipv6: blocking(FirewallProgram::Ip6tables, closed.clone()),
            is_ipv6_only,
            ..Firewall::default()
        };
        firewall.ipv4.tcp.restricted = PortSet::of(is_private.then_some((8080, 8080)));
        world.facts.firewalls = [(NodeId::new(1), Arc::new(firewall))].into();
        world.tick();

        let case = format!("{closed:?} {label:?} {is_private} {is_ipv6_only}");
        let spec = &world.service("web").spec;
        let warnings = firewall::warnings(
            &world.state,
            &world.facts.firewalls,
            &world.facts.dns.resolved,
            spec,
        );
        let warning = "the firewall of node-1 blocks 8080/tcp (IPv6) of web; to open that, run there: \
                       ip6tables -I INPUT -p tcp --dport 8080 -j ACCEPT";
        assert_eq!(
            warnings,
            Vec::from_iter(is_blocked.then_some(warning)),
            "{case}"
        );
        assert_eq!(world.names() == ["port-blocked"], is_blocked, "{case}");
    }
}
