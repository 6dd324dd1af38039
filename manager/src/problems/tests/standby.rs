//! The problems of a service with a standby copy.

use skep_proto::node::NodeState;

use super::{Case, case};
use crate::volumes::standby::tests::{refresh, set_up};

pub(super) const CASES: &[Case] = &[
    case(
        "standby-available",
        "skep volume ls --cluster",
        |world| {
            set_up(world, |_| {});
            world.turn(1, NodeState::Down);
        },
        |world| world.turn(1, NodeState::Up),
    ),
    case(
        "standby-stale",
        "skep volume ls --cluster",
        |world| set_up(world, |_| {}),
        |world| refresh(world, 1),
    )
    .after(130),
];
