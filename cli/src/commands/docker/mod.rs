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

use std::time::Duration;

use serde_json::{Value, json};
use skep_proto::time::WallTime;

pub use container::{image, propagation, signal};
pub use network::network;
pub use node::node;
pub use running::{condition, running, state_name};
pub use service::service;
pub use task::task;

use super::rows;
#[doc(hidden)]
pub use crate::compat::in_commands_docker::*;

fn nanos(duration: Duration) -> Value {
    u64::try_from(duration.as_nanos())
        .unwrap_or(u64::MAX)
        .into()
}

fn version(index: u64) -> Value {
    json!({ "Index": index })
}

pub(super) fn time(at: WallTime) -> Value {
    rows::time(at).into()
}

/// Formats each item in its command-line syntax.
fn texts<T: ToString>(items: impl IntoIterator<Item = T>) -> Value {
    items.into_iter().map(|item| item.to_string()).collect()
}
