//! Partitions this node from the others for as long as a guard is held.
//!
//! The kernel ties the nftables table to the socket that created it, so the table disappears however the daemon exits.

use std::fmt;

use netlink_sys::Socket;

use super::{KernelError, nft, socket};
use crate::rules::partition;

/// An active network partition of this node. Dropping it restores traffic.
pub struct Partition(#[expect(dead_code, reason = "the table lives as long as it")] Socket);

impl Partition {
    /// Drops traffic between this node and others on these TCP and UDP ports. Blocks briefly.
    ///
    /// # Errors
    /// Fails on a kernel error, for example if another daemon's drill has already partitioned this machine.
    pub fn open(tcp: &[u16], udp: &[u16]) -> Result<Self, KernelError> {
        let refused = |source| KernelError::new("cut this node off from the others", source);
        let socket = socket::netfilter().map_err(refused)?;
        nft::commit(&socket, &partition(tcp, udp)).map_err(refused)?;
        Ok(Self(socket))
    }
}

impl fmt::Debug for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cut")
    }
}
