//! Deploy: from a description to a running release, on the user's side.
//!
//! It holds stacks, which are services read from compose files or written from a Swarm, rollouts as they are watched,
//! drills as they are measured and told, and the lab: a whole cluster on one machine.
//! It prints nothing and calls no cluster; the command line does.

mod compat;
pub mod drill;
pub mod import;
pub mod lab;
pub mod rollout;
pub mod stack;
