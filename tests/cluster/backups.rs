//! Backups with the real restic: the commands, the proofs with databases, and faults at each step.

mod databases;
mod faults;
mod harmless;
mod proofs;
mod site;
mod whole;
mod workflow;
