//! The problems of public names.

use std::sync::Arc;

use skep_proto::node::NodeState;

use super::world::World;
use super::{Case, HOST, case};
use crate::plan::routes::dns::ADDRESS_LABEL;
use crate::state::routes::Settings;

fn configure(world: &mut World, name: &str, text: &str) {
    let texts = [
        ("dns-provider", "exec"),
        ("dns-domain", "example.com"),
        (name, text),
    ];
    let texts = texts.map(|(name, text)| (name.to_owned(), text.to_owned()));
    let settings = Settings::default().with(&texts.into()).unwrap();
    world.change(world.state.put_route_settings(settings));
}

fn give_address(world: &mut World) {
    world.edit_node(2, |node| {
        node.spec
            .labels
            .insert(ADDRESS_LABEL.into(), "192.0.2.2".into());
    });
}

pub(super) const CASES: &[Case] = &[
    case(
        "dns-paused",
        "skep route config --dns-paused off",
        |world| configure(world, "dns-paused", "on"),
        |world| configure(world, "dns-paused", "off"),
    ),
    case(
        "dns-failing",
        "skep route config",
        |world| configure(world, "dns-records", "on"),
        give_address,
    ),
    case(
        "name-at-down-node",
        "",
        |world| {
            give_address(world);
            let resolved = [([192, 0, 2, 2].into(), vec![HOST.to_owned()])];
            world.facts.dns.resolved = Arc::new(resolved.into());
            world.turn(2, NodeState::Down);
        },
        |world| world.turn(2, NodeState::Up),
    ),
];
