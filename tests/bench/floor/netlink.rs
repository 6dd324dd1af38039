//! Netlink requests as bytes. The floor encodes them before its clock starts, so its time is the kernel's in any build
//! profile.

use std::os::fd::OwnedFd;

use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

/// NLM_F_CREATE.
pub const CREATE: u16 = 0x400;
/// NLM_F_REQUEST.
const REQUEST: u16 = 1;
/// NLA_F_NESTED.
const NESTED: u16 = 0x8000;
const HEADER_LEN: usize = 16;

/// Encodes a request. The kernel responds only if it fails.
pub fn message(kind: u16, flags: u16, parts: &[Vec<u8>]) -> Vec<u8> {
    let body = parts.concat();
    let length = u32::try_from(HEADER_LEN + body.len()).unwrap_or(u32::MAX);
    let (kind, flags) = (kind.to_ne_bytes(), (flags | REQUEST).to_ne_bytes());
    [&length.to_ne_bytes()[..], &kind, &flags, &[0; 8], &body].concat()
}

pub fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
    let mut bytes = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

pub fn nested(kind: u16, parts: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NESTED, &parts.concat())
}

pub fn text(kind: u16, value: &str) -> Vec<u8> {
    attribute(kind, &[value.as_bytes(), &[0]].concat())
}

/// Opens a socket in the caller's network namespace.
pub fn open(protocol: SockProtocol) -> nix::Result<OwnedFd> {
    let flags = SockFlag::SOCK_NONBLOCK;
    socket(AddressFamily::Netlink, SockType::Raw, flags, protocol)
}

/// Sends requests in one datagram and returns the first error. The kernel executes them during the call.
pub fn send(socket: &OwnedFd, requests: &[u8]) -> nix::Result<()> {
    nix::unistd::write(socket, requests)?;
    let mut response = [0; HEADER_LEN + 4];
    match nix::unistd::read(socket, &mut response) {
        Err(Errno::EAGAIN) => Ok(()),
        Err(error) => Err(error),
        Ok(_) => {
            let [.., a, b, c, d] = response;
            Err(Errno::from_raw(-i32::from_ne_bytes([a, b, c, d])))
        }
    }
}
