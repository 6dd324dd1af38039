//! Client-side deployment logic, from a compose file to a running release.
//!
//! It covers stacks (read from compose files or imported from a Swarm), rollouts and drills. It prints nothing and
//! handles no signals: progress goes to a trait that the caller implements.

pub mod clock;
pub mod drill;
pub mod import;
pub mod query;
pub mod rollout;
pub mod stack;
