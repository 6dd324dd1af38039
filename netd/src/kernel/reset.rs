//! Ends the client's side of TCP connections whose backend is gone. A client that only waits would never notice.

use std::io;
use std::net::SocketAddrV4;

use netlink_packet_core::{NLM_F_ACK, NLM_F_REQUEST, NLMSG_ERROR, NetlinkBuffer};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use socket2::{Domain, Protocol, Type};

use super::accept_queue::{REQUEST_LEN, SOCK_DIAG_BY_FAMILY};
use super::socket;
use crate::names::MARK;
use crate::peers::frame::checksum;

const SOCK_DESTROY: u16 = 21;
const AF_INET: u8 = 2;
const TCP: u8 = 6;
const TCP_ESTABLISHED: u8 = 1;
/// The offset of `idiag_cookie` in `struct inet_diag_msg`.
const COOKIE_OFFSET: usize = 44;
const ANY_COOKIE: [u8; 8] = [0xff; 8];

/// An established connection, as its client sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Connection {
    pub(super) client: SocketAddrV4,
    pub(super) server: SocketAddrV4,
}

/// Resets connections that the calling thread's namespace no longer tracks. Returns the first error, after trying all.
pub(super) fn reset_all(connections: &[Connection]) -> io::Result<()> {
    let diag = socket::open(NETLINK_SOCK_DIAG)?;
    let mut result = Ok(());
    for &connection in connections {
        let reset = match local_socket(&diag, connection) {
            Some(cookie) => request(&diag, SOCK_DESTROY, connection, cookie).map(drop),
            None => challenge(connection),
        };
        result = result.and(reset);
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

/// Sends a SYN to the client of a published port. A reset needs the exact sequence number, which only the client knows.
/// It responds with that (RFC 5961, section 4), and this node's kernel, which has no such connection, sends the reset.
fn challenge(Connection { client, server }: Connection) -> io::Result<()> {
    const HEADER_LEN: u8 = 20;
    const SYN: u8 = 2;

    let raw = socket2::Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(Protocol::TCP))?;
    match raw.bind(&SocketAddrV4::new(*server.ip(), 0).into()) {
        // It did not go to a published port.
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => return Ok(()),
        bound => bound?,
    }
    // The client may be a container on this node.
    raw.set_mark(MARK)?;

    let mut segment = [0; HEADER_LEN as usize];
    segment[..2].copy_from_slice(&server.port().to_be_bytes());
    segment[2..4].copy_from_slice(&client.port().to_be_bytes());
    segment[12..16].copy_from_slice(&[HEADER_LEN << 2, SYN, 0xff, 0xff]);
    let pseudo_header = [
        server.ip().octets(),
        client.ip().octets(),
        [0, TCP, 0, HEADER_LEN],
    ];
    let sum = checksum(&[pseudo_header.as_flattened(), &segment].concat());
    segment[16..18].copy_from_slice(&sum);
    raw.send_to(&segment, &SocketAddrV4::new(*client.ip(), 0).into())
        .map(drop)
}
