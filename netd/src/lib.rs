//! Netd makes the network stack of one node match a view computed by the managers.
//!
//! It allocates no addresses, names or networks, runs no external programs, and touches only what it created. All
//! decisions (`plan`, `rules`, `backends`, `names`) are pure; all side effects go through [`kernel::Kernel`].

mod config;
mod current_view;
mod dns;
mod error;
mod host;
pub mod kernel;
mod load_balancing;
pub mod metrics;
mod model;
mod peers;
mod plan;
mod ports;
mod reconcile;
mod record;
mod rules;
pub mod standby;

pub use config::Config;
pub use error::NetError;
pub use host::teardown;
pub use kernel::firewall;
pub use kernel::{Changes, FakeKernel, Kernel, KernelError, LinuxKernel, Partition};
pub use model::{ipv6, names, nft, ruleset, step, wireguard};
pub use ports::descriptors;
pub use reconcile::container::attach::InterfaceOptions;
pub use reconcile::container::interfaces::{InterfaceChange, Interfaces};
pub use reconcile::probe::{ProbePlan, ProbeResults};
pub use reconcile::repair::{Limits, Repairs};
pub use reconcile::{Acks, Netd};
pub use record::HostPort;
