//! The advertise and listen address flags, in Docker's syntax.

#[doc(hidden)]
pub use crate::compat::in_commands_swarm_listen_args::*;
pub use skep_machine::listen_addr::{AddressArgs, Host, HostPort, host_port};
