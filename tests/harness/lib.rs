//! The test harness: builders, the simulated world, invariant checks and an in-process manager.

pub mod builders;
pub mod check;
pub mod cluster;
pub mod docker;
pub mod ended;
pub mod examples;
pub mod fuzz;
pub mod gate;
pub mod images;
pub mod in_process;
pub mod interface;
pub mod ipv6;
pub mod linear;
pub mod load;
pub mod packages;
pub mod programs;
pub mod recorded_log;
pub mod registry;
pub mod releases;
pub mod skip;
pub mod stacks;
pub mod turn;
pub mod workstation;
pub mod world;
