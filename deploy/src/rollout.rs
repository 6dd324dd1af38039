//! Rollouts as a client sees them: exit codes for outcomes, and outcomes where a manager is too old to send them. Pure.
//!
//! The outcome itself is decided by [`skep_proto::rollout::outcome`].

mod exit;
mod fallback;

#[doc(hidden)]
pub use crate::compat::in_rollout::*;
#[doc(hidden)]
pub use crate::compat::{Goal, Standing, verdict};
pub use exit::{RolloutResult, held, worst};
pub use fallback::{Fallback, RolloutSnapshot, placement_timeout};
pub use skep_proto::rollout::Until;
