//! Kernel objects, their names and the operations on them, as plain values.

pub(crate) mod input_rules;
pub mod ipv6;
pub mod names;
pub mod nft;
pub mod ruleset;
pub mod step;
pub mod wireguard;
