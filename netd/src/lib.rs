//! Netd makes the network stack of one node match a view computed by the managers.
//!
//! It allocates no addresses, names or networks, runs no external programs, and touches only what it created. All
//! decisions (`plan`, `rules`, `backends`, `names`) are pure; all side effects go through [`kernel::Kernel`].

mod attach;
mod backends;
mod compat;
pub mod descriptors;
mod detach;
mod dns;
mod error;
pub mod kernel;
pub mod metrics;
pub mod names;
pub mod nft;
mod plan;
mod publish;
mod reconcile;
mod record;
mod relay;
mod rules;
mod serve;
pub mod step;

#[doc(hidden)]
pub use crate::compat::in_root::*;
pub use attach::HostPort;
pub use error::NetError;
pub use kernel::{FakeKernel, Kernel, KernelError, LinuxKernel, Partition};
pub use reconcile::{Acks, Config, Netd};
