//! `skep network`.

use std::net::Ipv4Addr;

use clap::{Args, Subcommand};
use ipnet::Ipv4Net;

use crate::args::objects::{InspectArgs, ListArgs};
#[doc(hidden)]
pub use crate::compat::in_commands_network_args::*;

/// Subcommands of `skep network`.
#[derive(Subcommand, Debug)]
pub enum NetworkCommand {
    /// Create an overlay network.
    Create(CreateArgs),
    /// List networks.
    #[command(alias = "list")]
    Ls(ListArgs),
    /// Display detailed information on networks.
    Inspect(InspectArgs),
    /// Remove unused networks.
    #[command(alias = "remove")]
    Rm(RmArgs),
    /// Remove all unused networks.
    Prune(PruneArgs),
}

/// Arguments of `skep network prune`.
#[derive(Args, Debug)]
pub struct PruneArgs {
    /// Do not prompt for confirmation.
    #[arg(long, short)]
    pub force: bool,
}

/// Arguments of `skep network rm`.
#[derive(Args, Debug)]
pub struct RmArgs {
    /// IDs, ID prefixes or names.
    #[arg(required = true, value_name = "NETWORK")]
    pub networks: Vec<String>,
    /// Do not fail if a network does not exist.
    #[arg(long, short)]
    pub force: bool,
}

/// Arguments of `skep network create`.
#[derive(Args, Debug)]
pub struct CreateArgs {
    /// Network name.
    pub name: String,
    /// Network driver; only overlay is supported.
    #[arg(long, short, default_value = "overlay", value_parser = ["overlay"])]
    pub driver: String,
    /// Subnet in CIDR format [default: from the cluster's address pool].
    #[arg(long, value_name = "SUBNET")]
    pub subnet: Option<Ipv4Net>,
    /// Gateway address [default: the first of the subnet].
    #[arg(long, value_name = "ADDRESS")]
    pub gateway: Option<Ipv4Addr>,
    /// Stored for Docker compatibility; it has no effect, because all containers belong to services.
    #[arg(long)]
    pub attachable: bool,
    /// Driver option; com.docker.network.driver.mtu=BYTES sets the MTU [default: 1450].
    #[arg(long, short, value_name = "NAME=VALUE")]
    pub opt: Vec<String>,
    /// Unsupported Docker options.
    #[command(flatten)]
    pub foreign: UnsupportedArgs,
    /// Block external access from the network.
    #[arg(long)]
    pub internal: bool,
    /// Set a label.
    #[arg(long, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
}

/// Docker options that are parsed only to explain why they are rejected.
#[derive(Args, Debug, Default)]
pub struct UnsupportedArgs {
    /// Network scope; only swarm is supported.
    #[arg(long, hide = true, value_parser = ["swarm"])]
    pub scope: Option<String>,
    /// Not supported.
    #[arg(long, hide = true)]
    pub ipv6: bool,
    /// Not supported.
    #[arg(long, hide = true)]
    pub ingress: bool,
    /// Not supported.
    #[arg(long, hide = true)]
    pub ip_range: Option<String>,
    /// Not supported.
    #[arg(long, hide = true)]
    pub aux_address: Vec<String>,
}

impl UnsupportedArgs {
    /// Rejects unsupported options.
    ///
    /// # Errors
    /// Fails with the reason and an alternative.
    pub fn refuse(&self) -> anyhow::Result<()> {
        for (typed, why) in [
            (
                self.ipv6,
                "--ipv6: networks support only IPv4 in this release; remove the option",
            ),
            (
                self.ingress,
                "--ingress: the cluster creates and manages its own ingress network; remove the option",
            ),
            (
                self.ip_range.is_some(),
                "--ip-range: addresses are allocated from all of --subnet; use a smaller subnet instead",
            ),
            (
                !self.aux_address.is_empty(),
                "--aux-address: no address except the gateway can be reserved; remove the option",
            ),
        ] {
            anyhow::ensure!(!typed, why);
        }
        Ok(())
    }
}
