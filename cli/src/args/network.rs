//! `skep network`.

use std::net::Ipv4Addr;

use clap::{Args, Subcommand};
use ipnet::Ipv4Net;

use super::{InspectArgs, ListArgs};

/// What connects the tasks.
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

/// How to remove what is unused.
#[derive(Args, Debug)]
pub struct PruneArgs {
    /// Do not prompt for confirmation.
    #[arg(long, short)]
    pub force: bool,
}

/// Networks to remove.
#[derive(Args, Debug)]
pub struct RmArgs {
    /// IDs, ID prefixes or names.
    #[arg(required = true, value_name = "NETWORK")]
    pub networks: Vec<String>,
    /// Do not fail if a network does not exist.
    #[arg(long, short)]
    pub force: bool,
}

/// A network to make.
#[derive(Args, Debug)]
pub struct CreateArgs {
    /// Name.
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
    /// What Docker has besides.
    #[command(flatten)]
    pub foreign: ForeignArgs,
    /// Block external access from the network.
    #[arg(long)]
    pub internal: bool,
    /// Set a label.
    #[arg(long, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
}

/// Options of Docker's, known only so that the refusal can say why.
#[derive(Args, Debug, Default)]
pub struct ForeignArgs {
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

impl ForeignArgs {
    /// Refuses what the networks here have not.
    ///
    /// # Errors
    /// Says why, and what to do instead.
    pub fn refuse(&self) -> anyhow::Result<()> {
        for (typed, why) in [
            (
                self.ipv6,
                "--ipv6: networks have addresses of IPv4 alone in this release; leave it out",
            ),
            (
                self.ingress,
                "--ingress: the cluster makes its ingress network itself and keeps it; leave it out",
            ),
            (
                self.ip_range.is_some(),
                "--ip-range: addresses are given from the whole of --subnet; name a smaller one there",
            ),
            (
                !self.aux_address.is_empty(),
                "--aux-address: no address but the gateway's can be kept free; leave it out",
            ),
        ] {
            anyhow::ensure!(!typed, why);
        }
        Ok(())
    }
}
