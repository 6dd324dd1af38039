//! Volumes: their life cycle, moves, plugins and failover.

pub mod failover;
pub mod kinds;
pub mod lifecycle;
pub mod moves;
pub mod ownership;
pub mod plugins;
mod postgres_ha;
pub mod shared_disk;
mod stack_data;
mod standby;
pub mod writers;
