//! This machine: its resources, features, clocks, metrics and probes.

pub(crate) mod clock;
pub mod features;
pub mod metrics;
pub mod resources;

pub use skep_machine::probe;
