//! Services and stacks: modes, health, placement and scaling.

pub mod health;
pub mod hooks;
pub mod modes;
pub mod one_node;
pub mod programs;
pub mod rebalance_autoscale;
pub mod scheduling;
pub mod stack_commands;
pub mod stack_order;
pub mod stacks;
pub mod templates;
