//! `skep network`.

use std::net::Ipv4Addr;

use clap::{Args, Subcommand};
use ipnet::Ipv4Net;
use skep_proto::endpoint::Link;
use skep_proto::validate::Ipv4Only;

use crate::args::objects::{InspectArgs, ListArgs};
use crate::args::read;
use crate::output::Format;

/// Subcommands of `skep network`.
#[derive(Subcommand, Debug)]
pub(crate) enum NetworkCommand {
    /// Create an overlay network, or a bridge on this node.
    Create(CreateArgs),
    /// Connect a standalone container to a bridge or an attachable overlay.
    Connect {
        /// Add a DNS name on this network.
        #[arg(long, value_name = "NAME")]
        alias: Vec<String>,
        /// A fixed address on this network.
        #[arg(long, value_name = "ADDRESS")]
        ip: Option<Ipv4Addr>,
        /// Add a DNS name for another container on this bridge.
        #[arg(long, value_name = "CONTAINER[:ALIAS]")]
        link: Vec<Link>,
        /// Name or ID of the network.
        network: String,
        /// ID, ID prefix or name.
        container: String,
    },
    /// Disconnect a standalone container from a network.
    Disconnect {
        /// Also disconnect a container of another node that is down; run this on a manager.
        #[arg(long, short)]
        force: bool,
        /// Name or ID of the network.
        network: String,
        /// ID, ID prefix or name.
        container: String,
    },
    /// List networks.
    #[command(alias = "list")]
    Ls(ListArgs),
    /// Display detailed information on networks.
    Inspect(NetworkInspectArgs),
    /// Check each node's network, and the reachability and path MTU between all nodes.
    ///
    /// Exits with 1 if it finds a problem.
    Doctor(DoctorArgs),
    /// Remove unused networks.
    #[command(alias = "remove")]
    Rm(RmArgs),
    /// Remove all unused networks.
    Prune(PruneArgs),
}

/// Arguments of `skep network inspect`.
#[derive(Args, Debug)]
pub(crate) struct NetworkInspectArgs {
    /// The networks and the output format.
    #[command(flatten)]
    pub inspect: InspectArgs,
    /// Also show the services and tasks on the network, and the nodes that run them.
    #[arg(long, short)]
    pub verbose: bool,
}

/// Arguments of `skep network doctor`.
#[derive(Args, Debug)]
pub(crate) struct DoctorArgs {
    /// `table`, `json`, or a template such as `{{.Node}}`.
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub format: Format,
}

/// Arguments of `skep network prune`.
#[derive(Args, Debug)]
pub(crate) struct PruneArgs {
    /// Only these networks: until=WHEN, `label=NAME[=VALUE]` or `label!=NAME[=VALUE]`.
    #[arg(long, value_name = "FILTER")]
    pub filter: Vec<String>,
    /// Do not prompt for confirmation.
    #[arg(long, short)]
    pub force: bool,
}

/// Arguments of `skep network rm`.
#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    /// IDs, ID prefixes or names.
    #[arg(required = true, value_name = "NETWORK")]
    pub networks: Vec<String>,
    /// Do not fail if a network does not exist.
    #[arg(long, short)]
    pub force: bool,
}

/// Arguments of `skep network create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Network name.
    pub name: String,
    /// Network driver; overlay is for services, bridge for the standalone containers of this node, and auto is overlay in a
    /// cluster and bridge outside one.
    #[arg(long, short, default_value = "auto", value_parser = ["auto", "overlay", "bridge"])]
    pub driver: String,
    /// Subnet in CIDR format [default: from the cluster's address pool].
    #[arg(long, value_name = "SUBNET", value_parser = read::ipv4::<Ipv4Net>)]
    pub subnet: Option<Ipv4Net>,
    /// Gateway address [default: the first of the subnet].
    #[arg(long, value_name = "ADDRESS", value_parser = read::ipv4::<Ipv4Addr>)]
    pub gateway: Option<Ipv4Addr>,
    /// Allocate addresses only from this part of the subnet.
    #[arg(long, value_name = "SUBNET", value_parser = read::ipv4::<Ipv4Net>)]
    pub ip_range: Option<Ipv4Net>,
    /// Create the ingress network, after removing the current one.
    #[arg(long)]
    pub ingress: bool,
    /// Let standalone containers on any node join this overlay.
    #[arg(long)]
    pub attachable: bool,
    /// Driver option: encrypted, or com.docker.network.driver.mtu=BYTES [default MTU: 1450, less if encrypted or on a
    /// small underlay].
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
pub(crate) struct UnsupportedArgs {
    /// Network scope; only swarm is supported.
    #[arg(long, hide = true, value_parser = ["swarm"])]
    pub scope: Option<String>,
    /// Not supported.
    #[arg(long, hide = true)]
    pub ipv6: bool,
    /// Not supported.
    #[arg(long, hide = true)]
    pub aux_address: Vec<String>,
}

impl UnsupportedArgs {
    /// Rejects unsupported options.
    ///
    /// # Errors
    /// Fails with the reason and an alternative.
    pub(crate) fn refuse(&self) -> anyhow::Result<()> {
        anyhow::ensure!(!self.ipv6, "--ipv6: {Ipv4Only}; remove the option");
        anyhow::ensure!(
            self.aux_address.is_empty(),
            "--aux-address: single addresses cannot be reserved; keep them outside an --ip-range instead"
        );
        Ok(())
    }
}
