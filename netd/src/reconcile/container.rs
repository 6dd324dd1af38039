//! The network namespace of a container: its interfaces and its rules.

pub mod attach;
pub mod detach;
pub mod interfaces;
pub mod standalone;
pub mod task_rules;
pub mod usage;
