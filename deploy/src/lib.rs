//! Client-side deployment logic, from a compose file to a running release.
//!
//! It covers stacks (read from compose files or imported from a Swarm), watching rollouts, measuring and reporting
//! drills, and the lab: a whole cluster on one machine. It prints nothing and never calls a cluster; the CLI does both.

mod compat;
pub mod drill;
pub mod import;
pub mod rollout;
pub mod stack;
#[doc(hidden)]
pub use crate::compat::in_root::*;
