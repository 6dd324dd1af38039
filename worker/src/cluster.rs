//! This node's identity, and the clients that call managers and other nodes.

pub(crate) mod connect;
pub mod dial;
pub(crate) mod holders;
pub mod identity;
pub mod images;
pub(crate) mod info;
pub(crate) mod members;
pub(crate) mod network;
pub(crate) mod overlay_client;
pub(crate) mod peers;
pub mod report;
