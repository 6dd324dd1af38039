//! Nodes: installation, membership, upgrades, and faults of their daemons and disks.

pub mod cloned_nodes;
pub mod data_files;
pub mod full_disk;
pub mod hung_daemons;
pub mod maintenance;
pub mod membership;
pub mod release;
pub mod servers;
pub mod state_files;
