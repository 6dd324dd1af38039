//! Notifications: tells webhooks when problems start and end.
//!
//! `decide` commits each message to its webhook's queue before `calls` sends it, and removes it only after the receiver has
//! accepted it, or refused it for good. So a new leader loses no message, and may repeat one.

pub(crate) mod calls;
mod decide;
mod payload;
mod response;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use decide::{Memory, decide};
