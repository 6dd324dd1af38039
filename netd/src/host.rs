//! The node's own network stack: IP forwarding and removal.

pub mod forwarding;
pub mod teardown;
