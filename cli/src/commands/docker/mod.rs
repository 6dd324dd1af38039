//! Objects in the format of Docker's API, for the templates of `inspect`.
//!
//! Fields keep Docker's names, units and defaults; durations are in nanoseconds. skep-specific data is under skep's own
//! keys, next to these.

mod container;
mod network;
mod node;
mod running;
mod service;
mod task;
#[cfg(test)]
mod tests;
mod values;

pub use container::{image, propagation, signal};
pub use network::network;
pub use node::node;
pub use running::{condition, running, state_name};
pub use service::service;
pub use task::task;
pub(super) use values::time;

#[doc(hidden)]
pub use crate::compat::in_commands_docker::*;
