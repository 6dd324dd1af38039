//! Tests of the whole store, and what they share with those of its parts.

mod archive;
mod commit;
pub(crate) mod crash;
mod fetch;
mod full_disk;
mod power_loss;
pub(crate) mod samples;
mod store;
