//! The packet socket on a network's bridge that sends peer probes and receives their replies.

use std::io;
use std::os::fd::AsRawFd;

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{bind, setsockopt, sockopt};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use crate::names::{BRIDGE, PROBE_TAG};

/// Holds all retries to all peers, which stay queued for seconds if ARP does not find them.
const BUFFER: usize = 8 * 1024 * 1024;
/// ETH_P_IP in network byte order.
const IPV4: u16 = 0x0800u16.to_be();
/// Accepts only frames with the tag. The bridge also receives the broadcasts of containers.
const TAGGED: [SockFilter; 4] = [
    // Load the four bytes after the ICMP header.
    SockFilter::new(0x20, 0, 0, 42),
    // Skip one instruction unless they are the tag.
    SockFilter::new(0x15, 0, 1, u32::from_be_bytes(PROBE_TAG)),
    // Return how many bytes to keep.
    SockFilter::new(0x06, 0, 0, u32::MAX),
    SockFilter::new(0x06, 0, 0, 0),
];

/// Opens the socket in the calling thread's namespace. It does not see the frames that the bridge forwards.
pub(super) fn open() -> io::Result<Socket> {
    let mut bridge = getifaddrs()?.filter(|it| it.interface_name == BRIDGE);
    let address = bridge.find_map(|it| it.address?.as_link_addr().copied());
    let address = address.ok_or_else(|| io::Error::from_raw_os_error(libc::ENODEV))?;
    let protocol = Protocol::from(i32::from(IPV4));
    let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))?;
    socket.attach_filter(&TAGGED)?;
    setsockopt(&socket, sockopt::SndBufForce, &BUFFER)?;
    setsockopt(&socket, sockopt::RcvBufForce, &BUFFER)?;
    // The address has no protocol, so the socket keeps its own.
    bind(socket.as_raw_fd(), &address)?;
    Ok(socket)
}

/// The Internet checksum of an even number of bytes.
pub fn checksum(bytes: &[u8]) -> [u8; 2] {
    let words = bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes);
    let sum = words.fold(0u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum.wrapping_add(carry.into())
    });
    (!sum).to_be_bytes()
}
