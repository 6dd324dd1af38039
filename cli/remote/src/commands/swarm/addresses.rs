//! The addresses of a node that creates or joins a cluster.

use std::net::{IpAddr, SocketAddr};

use anyhow::Context;
use skep_client::rpc;
use skep_machine::listen_addr::{self, AddressArgs, Host};
use skep_proto::channel::has_address;
use skep_proto::wire;

use crate::commands::client::Client;
use crate::output;

/// The resolved address flags.
pub(super) struct Addresses {
    pub(super) advertise: Option<SocketAddr>,
    pub(super) listen: SocketAddr,
    data_path: Option<IpAddr>,
}

impl Addresses {
    /// Resolves the flags, and warns of an address that this machine lacks, which may be a typo.
    pub(super) fn read(client: &Client, args: &AddressArgs) -> anyhow::Result<Self> {
        let is_local = client.ssh().is_none();
        let given = [
            &args.advertise_addr,
            &args.listen_addr,
            &args.data_path_addr,
        ];
        for flag in given.into_iter().flatten() {
            if let Host::Interface(name) = &flag.host {
                anyhow::ensure!(
                    is_local,
                    "cannot look up the interface {name} over SSH; give its address"
                );
            }
        }
        let (advertise, listen) = listen_addr::read(args)?;
        let data_path = listen_addr::data_path(args)?;
        for (flag, address) in [
            ("--advertise-addr", advertise.map(|it| it.ip())),
            ("--data-path-addr", data_path),
        ] {
            if let Some(address) = address.filter(|it| is_local && !has_address(*it)) {
                output::notice(&format!(
                    "WARNING: {flag} {address} is not an address of this machine; other nodes reach it only if a \
                     NAT gateway forwards that address here"
                ));
            }
        }
        Ok(Self {
            advertise,
            listen,
            data_path,
        })
    }

    /// Applies what only a member can set. Call it once the node is one.
    pub(super) async fn finish(&self, client: &Client) -> anyhow::Result<()> {
        // The advertise address is the default, and the only one that a daemon of release 08d0bc4 can use.
        let advertise = self.advertise.map(|it| it.ip());
        let own = self.data_path.filter(|it| Some(*it) != advertise);
        let Some(address) = own.map(wire::address_bytes) else {
            return Ok(());
        };
        let request = wire::SetDataPathRequest { address };
        let set = client.call(rpc::SET_DATA_PATH, &request).await;
        set.map(drop).context(
            "this node is in the cluster, but its overlay traffic uses the advertise address, not --data-path-addr",
        )
    }
}
