//! Tests with real containers. They need root and leave nothing behind.

mod base_mounts;
mod exec_process;
mod exec_timeout;
mod isolation;
mod lifecycle;
mod memory;
mod old_kernel;
mod options;
mod outlive;
mod rig;

use super::*;
