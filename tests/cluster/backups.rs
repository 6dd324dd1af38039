//! Backups with the real restic: the commands, the proofs with databases, and faults at each step.

pub(crate) mod databases;
mod faults;
mod harmless;
mod proofs;
pub(crate) mod site;
mod staging;
mod whole;
mod workflow;
