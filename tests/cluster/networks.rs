//! Node addresses, overlay networks, published ports and routes.

pub mod addresses;
pub mod ipv6;
pub mod overlay;
pub mod published;
pub mod routes;
pub mod unreachable;
