//! End-to-end tests of user workflows on real daemons in a lab.

mod backups;
mod cli;
mod docker;
mod drills;
mod images;
mod managers;
mod manual;
mod monitoring;
mod networks;
mod nodes;
mod rollouts;
mod security;
mod services;
mod support;
mod volumes;

/// The binary that the lab's nodes run.
const SKEP: &str = env!("CARGO_BIN_EXE_skep-tested");
