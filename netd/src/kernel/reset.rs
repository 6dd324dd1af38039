//! Ends the client's side of TCP connections whose backend is gone. A client that only waits would never notice.

mod remote;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};

use libc::NETLINK_SOCK_DIAG;
use netlink_packet_core::{NLM_F_ACK, NLM_F_REQUEST, NLMSG_ERROR, NetlinkBuffer};
use netlink_sys::Socket;

use super::accept_queue::{REQUEST_LEN, SOCK_DIAG_BY_FAMILY};
use super::socket;

const SOCK_DESTROY: u16 = 21;
const AF_INET: u8 = 2;
const TCP: u8 = 6;
const TCP_ESTABLISHED: u8 = 1;
/// The offset of `idiag_cookie` in `struct inet_diag_msg`.
const COOKIE_OFFSET: usize = 44;
const ANY_COOKIE: [u8; 8] = [0xff; 8];

/// An established connection, as its client sees it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Connection {
    pub(super) client: SocketAddrV4,
    pub(super) server: SocketAddrV4,
}

/// Resets connections that the calling thread's namespace no longer tracks. Returns the first error, after trying all.
pub(super) fn reset_all(connections: &[Connection]) -> io::Result<()> {
    let diag = socket::open(NETLINK_SOCK_DIAG)?;
    let mut result = Ok(());
    let mut remote: BTreeMap<Ipv4Addr, BTreeSet<Connection>> = BTreeMap::new();
    for &connection in connections {
        if let Some(cookie) = local_socket(&diag, connection) {
            result = result.and(request(&diag, SOCK_DESTROY, connection, cookie).map(drop));
        } else {
            remote
                .entry(*connection.server.ip())
                .or_default()
                .insert(connection);
        }
    }

    for (address, waiting) in remote {
        result = result.and(remote::start(address, waiting));
    }
    result
}

/// Returns the cookie of the client's socket. Without an established one, the kernel's lookup may find a listener.
fn local_socket(diag: &Socket, connection: Connection) -> Option<[u8; 8]> {
    let found = request(diag, SOCK_DIAG_BY_FAMILY, connection, ANY_COOKIE).ok()?;
    let cookie = found.get(COOKIE_OFFSET..)?.first_chunk().copied();
    cookie.filter(|_| found.get(1) == Some(&TCP_ESTABLISHED))
}

/// Sends a `struct inet_diag_req_v2` for one socket, and returns its description if the kernel sends one.
fn request(
    diag: &Socket,
    kind: u16,
    connection: Connection,
    cookie: [u8; 8],
) -> io::Result<Vec<u8>> {
    let mut message = u32::from(REQUEST_LEN).to_ne_bytes().to_vec();
    message.extend(kind.to_ne_bytes());
    message.extend((NLM_F_REQUEST | NLM_F_ACK).to_ne_bytes());
    message.extend([0; 8]);
    message.extend([AF_INET, TCP, 0, 0]);
    message.extend(u32::MAX.to_ne_bytes());
    let ends = [connection.client, connection.server];
    message.extend(ends.iter().flat_map(|end| end.port().to_be_bytes()));
    for end in ends {
        message.extend(end.ip().octets());
        message.extend([0; 12]);
    }
    message.extend([0; 4]);
    message.extend(cookie);
    diag.send(&message, 0)?;

    let mut description = Vec::new();
    let mut code = 0;
    socket::receive_each(diag, &mut |bytes| {
        let response = NetlinkBuffer::new(bytes);
        if response.message_type() == NLMSG_ERROR {
            code = response
                .payload()
                .first_chunk()
                .map_or(0, |code| i32::from_ne_bytes(*code));
        } else {
            description = response.payload().to_vec();
        }
    })?;
    match -code {
        // The client has closed it meanwhile.
        0 | libc::ENOENT => Ok(description),
        error => Err(io::Error::from_raw_os_error(error)),
    }
}
