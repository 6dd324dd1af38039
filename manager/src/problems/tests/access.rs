//! The problems of firewalls and of suspended tokens.

use std::sync::Arc;

use skep_proto::cluster::Cluster;
use skep_proto::firewall::{FirewallProgram, InputFilter, PortSet};
use skep_proto::ids::{NodeId, TokenId};
use skep_proto::level::MINIMUM;
use skep_proto::spec::{PortSpec, Protocol, PublishMode};

use super::world::{World, spec};
use super::{Case, DAY_MS, case, put_token};
use crate::plan::firewall;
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

fn enable_ufw(world: &mut World) {
    let mut filter = InputFilter {
        program: FirewallProgram::Ufw,
        ..InputFilter::default()
    };
    filter.tcp.blocked = PortSet::of([(5000, 6000)]);
    filter.tcp.restricted = filter.tcp.blocked.clone();
    world.facts.firewalls = [(NodeId::new(1), Arc::new(filter))].into();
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
