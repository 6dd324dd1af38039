//! A raw socket that gets copies of the tunnel packets with which other nodes' containers may begin a connection.
//!
//! A raw socket comes after the input rules, so it gets nothing from outside the cluster.

use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use crate::names::Mac;

/// Offsets from the UDP header. All but the first two are in the container's frame.
const PORT: u32 = 2;
const VNI: usize = 12;
const SOURCE_MAC: usize = 22;
const ETHERTYPE: u32 = 28;
const PROTOCOL: u32 = 39;
const SOURCE: usize = 42;
const TCP_FLAGS: u32 = 63;
/// The bytes of a packet that are copied. They have the container's address, also after outer IP options.
const KEPT: u32 = 128;

/// Who sent a tunnel packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Origin {
    pub(crate) node: IpAddr,
    pub(crate) vni: u32,
    pub(crate) mac: Mac,
    pub(crate) address: Ipv4Addr,
}

pub(crate) struct TunnelTap(tokio::net::UdpSocket);

/// Opens the socket in the calling thread's namespace.
pub(super) fn open(port: u16, is_ipv6: bool) -> io::Result<UdpSocket> {
    let domain = if is_ipv6 { Domain::IPV6 } else { Domain::IPV4 };
    let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::UDP))?;
    socket.attach_filter(&filter(port, is_ipv6))?;

    // What arrived before the filter may be for any port.
    let socket = UdpSocket::from(socket);
    while socket.recv(&mut [0]).is_ok() {}
    Ok(socket)
}

/// Passes IPv4 frames to the tunnel port, but of TCP only those with SYN.
fn filter(port: u16, is_ipv6: bool) -> [SockFilter; 11] {
    const SYN: u32 = 0x02;
    // The index register gets the offset of the UDP header. An IPv6 socket does not see the IP header.
    let find_udp = SockFilter::new(if is_ipv6 { 0x01 } else { 0xb1 }, 0, 0, 0);
    let load_u16 = |offset| SockFilter::new(0x48, 0, 0, offset);
    let load_u8 = |offset| SockFilter::new(0x50, 0, 0, offset);
    let skip_unless = |value, count| SockFilter::new(0x15, 0, count, value);
    let skip_without = |bits, count| SockFilter::new(0x45, 0, count, bits);
    let keep = |bytes| SockFilter::new(0x06, 0, 0, bytes);
    [
        find_udp,
        load_u16(PORT),
        skip_unless(port.into(), 7),
        load_u16(ETHERTYPE),
        skip_unless(libc::ETH_P_IP.cast_unsigned(), 5),
        load_u8(PROTOCOL),
        skip_unless(libc::IPPROTO_TCP.cast_unsigned(), 2),
        load_u8(TCP_FLAGS),
        skip_without(SYN, 1),
        keep(KEPT),
        keep(0),
    ]
}

impl TunnelTap {
    pub(super) fn new(socket: UdpSocket) -> io::Result<Self> {
        tokio::net::UdpSocket::from_std(socket).map(Self)
    }

    pub(crate) async fn next(&self) -> io::Result<Origin> {
        let mut packet = [0; KEPT as usize];
        loop {
            let (len, from) = self.0.recv_from(&mut packet).await?;
            if let Some(origin) = parse(&packet[..len], from.ip()) {
                return Ok(origin);
            }
        }
    }
}

fn parse(packet: &[u8], node: IpAddr) -> Option<Origin> {
    let udp = match node {
        IpAddr::V4(_) => packet.get(usize::from(packet.first()? & 0x0f) * 4..)?,
        IpAddr::V6(_) => packet,
    };
    Some(Origin {
        node,
        vni: u32::from_be_bytes(*udp.get(VNI..)?.first_chunk()?) >> 8,
        mac: Mac(*udp.get(SOURCE_MAC..)?.first_chunk()?),
        address: Ipv4Addr::from(*udp.get(SOURCE..)?.first_chunk::<4>()?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(host: u8, protocol: u8, flags: u8) -> Vec<u8> {
        let vxlan = [8, 0, 0, 0, 0, 0x10, 0x01, 0];
        let ip = [0x45, 0, 0, 40, 0, 0, 0, 0, 64, protocol, 0, 0];
        let addresses = [10, 0, 1, host, 10, 0, 1, 99];
        let mut transport = [0; 20];
        transport[13] = flags;
        [
            &vxlan[..],
            &[1; 6],
            &[2; 6],
            &[8, 0],
            &ip,
            &addresses,
            &transport,
        ]
        .concat()
    }

    #[tokio::test]
    async fn only_packets_that_may_begin_a_connection_arrive() {
        for node in ["127.0.0.1", "::1"] {
            let node: IpAddr = node.parse().unwrap();
            let [tunnel, other] = [(); 2].map(|()| UdpSocket::bind((node, 0)).unwrap());
            let port = tunnel.local_addr().unwrap().port();
            let tap = TunnelTap::new(open(port, node.is_ipv6()).unwrap()).unwrap();

            for (to, packet) in [
                (&other, payload(1, 6, 0x02)),
                (&tunnel, payload(2, 6, 0x10)),
                (&tunnel, payload(3, 17, 0)[..36].to_vec()),
                (&tunnel, payload(4, 6, 0x02)),
                (&tunnel, payload(5, 17, 0)),
            ] {
                other.send_to(&packet, to.local_addr().unwrap()).unwrap();
            }
            for host in [4, 5] {
                let expected = Origin {
                    node,
                    vni: 4097,
                    mac: Mac([2; 6]),
                    address: Ipv4Addr::new(10, 0, 1, host),
                };
                assert_eq!(tap.next().await.unwrap(), expected);
            }
        }
    }
}
