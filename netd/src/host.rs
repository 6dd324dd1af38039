//! The node's own network stack: diagnosis, IP forwarding, IPv6 egress and removal.

pub mod firewall;
pub mod forwarding;
pub mod ipv6;
pub mod probe;
pub mod teardown;
