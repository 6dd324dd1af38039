//! Updates and rollbacks of services.

pub mod bad_versions;
pub mod before_update;
pub mod canaries;
pub mod ci_job;
pub mod interruptions;
pub mod outcomes;
pub mod routed;
mod stack_releases;
pub mod updates;
