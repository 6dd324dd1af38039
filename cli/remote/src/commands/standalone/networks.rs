//! The network flags of `run` and `create`.

use std::net::Ipv4Addr;

use clap::Args;
use skep_proto::endpoint::{EndpointConfig, Link, MacAddress, exposed_ports};
use skep_proto::standalone::{BRIDGE, StandaloneOptions};

/// The ports of one `--expose` flag.
type Exposed = Vec<String>;

/// The networks of a standalone container.
#[derive(Args, Debug)]
pub(crate) struct NetworkArgs {
    /// bridge, host, none, container:NAME, or a user-defined bridge or attachable overlay as NAME or
    /// `name=NAME[,alias=ALIAS][,ip=ADDRESS][,mac-address=MAC]` [default: bridge].
    #[arg(long, alias = "net", value_name = "NETWORK", value_parser = endpoint)]
    pub network: Vec<EndpointConfig>,
    /// Add a DNS name on the first network, which must be user-defined.
    #[arg(long, alias = "net-alias", value_name = "NAME", requires = "network")]
    pub network_alias: Vec<String>,
    /// A fixed address on the first network, which must be user-defined.
    #[arg(long, value_name = "ADDRESS", requires = "network")]
    pub ip: Option<Ipv4Addr>,
    /// The MAC address on the first network.
    #[arg(long, value_name = "MAC")]
    pub mac_address: Option<MacAddress>,
    /// Add a DNS name for another container on the first network, which must be a bridge.
    #[arg(long, value_name = "CONTAINER[:ALIAS]")]
    pub link: Vec<Link>,
    /// Declare a port or range that the container listens on, for --publish-all.
    #[arg(long, value_name = "PORT", value_parser = exposed_ports)]
    pub expose: Vec<Exposed>,
}

fn endpoint(text: &str) -> Result<EndpointConfig, String> {
    if !text.contains('=') {
        return Ok(EndpointConfig::on(text));
    }
    let mut used = EndpointConfig::default();
    for part in text.split(',') {
        match part.split_once('=') {
            Some(("name", value)) => value.clone_into(&mut used.network),
            Some(("alias", value)) => used.aliases.push(value.to_owned()),
            Some(("ip", value)) => {
                let invalid = |_| format!("\"{value}\" is not an IPv4 address");
                used.address = Some(value.parse().map_err(invalid)?);
            }
            Some(("mac-address", value)) => used.mac = Some(value.parse()?),
            _ => {
                return Err(format!(
                    "\"{part}\" is not name=, alias=, ip= or mac-address="
                ));
            }
        }
    }
    match used.network.is_empty() {
        true => Err(format!("\"{text}\" has no network name")),
        false => Ok(used),
    }
}

impl NetworkArgs {
    pub(super) fn apply(mut self, options: &mut StandaloneOptions) -> anyhow::Result<()> {
        if self.network.is_empty() {
            self.network.push(EndpointConfig::on(BRIDGE));
        }
        if let Some(first) = self.network.first_mut() {
            anyhow::ensure!(
                first.address.and(self.ip).is_none() && first.mac.and(self.mac_address).is_none(),
                "--network has an address already; omit --ip or --mac-address"
            );
            first.aliases.extend(self.network_alias);
            first.address = first.address.or(self.ip);
            first.mac = first.mac.or(self.mac_address);
            first.links = self.link;
        }
        options.exposed = self.expose.concat();
        options
            .set_networks(self.network)
            .map_err(anyhow::Error::msg)
    }
}
