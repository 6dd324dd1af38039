//! Rollouts as a client sees them: following one to its end, and exit codes for outcomes.
//!
//! The outcome itself is decided by [`skep_proto::rollout::outcome`].

mod exit;
mod explain;
mod follow;
#[cfg(test)]
mod tests;

pub use exit::{RolloutResult, held, worst};
pub use explain::explain;
pub use follow::{OnSnapshot, SlotProgress, Snapshot, follow, result_of_error};
pub use skep_proto::rollout::Until;
