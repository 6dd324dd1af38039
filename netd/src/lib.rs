//! Netd makes the network stack of one node match a view computed by the managers.
//!
//! It allocates no addresses, names or networks, runs no external programs, and touches only what it created. All
//! decisions (`plan`, `rules`, `backends`, `names`) are pure; all side effects go through [`kernel::Kernel`].

mod container;
mod dns;
mod error;
mod host;
pub mod kernel;
mod load_balancing;
pub mod metrics;
mod model;
mod network;
mod peers;
mod plan;
mod ports;
mod reconcile;
mod repair;
mod rules;
pub mod standby;

pub use container::attach::InterfaceOptions;
pub use container::interfaces::{InterfaceChange, Interfaces};
pub use container::record::HostPort;
pub use error::NetError;
pub use host::probe::{ProbePlan, ProbeResults};
pub use host::{firewall, teardown};
pub use kernel::{Changes, FakeKernel, Kernel, KernelError, LinuxKernel, Partition};
pub use model::{ipv6, names, nft, ruleset, step, wireguard};
pub use ports::descriptors;
pub use reconcile::{Acks, Config, Netd};
pub use repair::{Limits, Repairs};
