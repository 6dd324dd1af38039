//! The daemon's life cycle: creating, joining and leaving a cluster.

pub(crate) mod builds;
mod engine_host;
mod expired;
mod fencing;
mod gauges;
mod images;
mod leave;
mod leftovers;
mod lifecycle;
mod local_images;
mod locked;
mod machine;
mod manager_state;
mod memory;
mod problems;
mod reconnect;
mod recovery;
mod registry;
mod role_change;
mod state;
mod volumes;

pub use images::StoredImages;
pub use local_images::ImageRemoval;
pub use registry::Pull;
pub use state::{InitOutcome, Node};
