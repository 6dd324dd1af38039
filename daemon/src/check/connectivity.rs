//! Finds out with which IP versions the machine reaches other sites.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

/// Addresses for documentation, which only a default route covers. No packet is sent to them.
const ANY_IPV4: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 200);
const ANY_IPV6: Ipv6Addr = Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 1);

/// The IP versions for which the machine has a default route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Connectivity {
    NoIpv6,
    DualStack,
    Ipv6Only,
}

impl Connectivity {
    pub(super) fn of_machine() -> Self {
        let is_global =
            |source: IpAddr| matches!(source, IpAddr::V6(source) if source.segments()[0] < 0xfe80);
        if !source_for(Ipv6Addr::UNSPECIFIED.into(), ANY_IPV6.into()).is_ok_and(is_global) {
            Self::NoIpv6
        } else if source_for(Ipv4Addr::UNSPECIFIED.into(), ANY_IPV4.into()).is_ok() {
            Self::DualStack
        } else {
            Self::Ipv6Only
        }
    }
}

/// Returns the local address of the route to `destination`.
fn source_for(any: IpAddr, destination: IpAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect((destination, 9))?;
    Ok(socket.local_addr()?.ip())
}
