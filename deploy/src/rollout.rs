//! Rollouts as a client sees them: exit codes for outcomes, and outcomes where a manager is too old to send them. Pure.
//!
//! The outcome itself is decided by [`skep_proto::rollout::outcome`].

mod end;
mod fallback;

#[doc(hidden)]
pub use crate::compat::{Goal, Standing, verdict};
pub use end::{End, held, worst};
pub use fallback::{Fallback, Picture, finds_place_within};
pub use skep_proto::rollout::Until;
