//! Reads the TCP listeners of a namespace and their queues, with `sock_diag(7)`.

use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use libc::NETLINK_SOCK_DIAG;
use netlink_packet_core::{
    NLM_F_DUMP, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer, NlasIterator,
};
use netlink_sys::Socket;

use super::{blocking, netns, socket};

pub(super) const SOCK_DIAG_BY_FAMILY: u16 = 20;
const TCP_SYN_RECV: u8 = 3;
const TCP_CLOSE_WAIT: u8 = 8;
const TCP_LISTEN: u8 = 10;
/// A netlink header and `struct inet_diag_req_v2`.
pub(super) const REQUEST_LEN: u16 = 72;
/// The offset of `idiag_rqueue` in `struct inet_diag_msg`. For a listener it counts connections.
const QUEUE_OFFSET: usize = 56;
/// Those of `idiag_sport` and `idiag_src`.
const PORT_OFFSET: usize = 4;
const ADDRESS_OFFSET: usize = 8;
/// The length of that struct. Its attributes follow.
const MESSAGE_LEN: usize = 72;
/// The attribute with `struct tcp_info`, and the offsets of `tcpi_data_segs_in` and `tcpi_data_segs_out` there.
const INET_DIAG_INFO: u16 = 2;
const SEGMENTS_IN_OFFSET: usize = 152;
const SEGMENTS_OUT_OFFSET: usize = 156;

/// Returns the number of TCP connections in a network namespace that are in their handshake or not accepted yet.
///
/// # Errors
/// Fails if the kernel lacks `CONFIG_INET_TCP_DIAG`.
pub async fn pending_connections(ns: OwnedFd) -> io::Result<usize> {
    let sockets = list(ns, 1 << TCP_SYN_RECV | 1 << TCP_LISTEN).await?;
    let pending = sockets.iter().map(|payload| match payload.get(1) {
        Some(&TCP_LISTEN) => field(payload, QUEUE_OFFSET).map_or(0, u32::from_ne_bytes),
        _ => 1,
    });
    Ok(usize::try_from(pending.fold(0, u32::saturating_add)).unwrap_or_default())
}

/// Returns the TCP ports that are open in a network namespace, other than on a loopback address, with the lengths of
/// their queues.
///
/// # Errors
/// Fails if the kernel lacks `CONFIG_INET_TCP_DIAG`.
pub async fn listening_ports(ns: OwnedFd) -> io::Result<Vec<(u16, u32)>> {
    let sockets = list(ns, 1 << TCP_LISTEN).await?;
    let ports = sockets.iter().filter_map(|payload| {
        let address = match i32::from(*payload.first()?) {
            libc::AF_INET => IpAddr::from(field::<4>(payload, ADDRESS_OFFSET)?),
            _ => Ipv6Addr::from(field::<16>(payload, ADDRESS_OFFSET)?).to_canonical(),
        };
        let port = u16::from_be_bytes(field(payload, PORT_OFFSET)?);
        let queued = u32::from_ne_bytes(field(payload, QUEUE_OFFSET)?);
        (!address.is_loopback()).then_some((port, queued))
    });
    Ok(ports.collect())
}

/// Returns the local port of each connection whose client has sent data and left, and which the program has neither
/// responded to nor closed.
///
/// # Errors
/// Fails if the kernel lacks `CONFIG_INET_TCP_DIAG`.
pub async fn abandoned_connections(ns: OwnedFd) -> io::Result<Vec<u16>> {
    let sockets = list(ns, 1 << TCP_CLOSE_WAIT).await?;
    let ports = sockets.iter().filter_map(|payload| {
        let info = NlasIterator::new(payload.get(MESSAGE_LEN..)?)
            .map_while(Result::ok)
            .find(|attribute| attribute.kind() == INET_DIAG_INFO)?;
        let count = |offset| field(info.value(), offset).map(u32::from_ne_bytes);
        let port = u16::from_be_bytes(field(payload, PORT_OFFSET)?);
        (count(SEGMENTS_IN_OFFSET)? > 0 && count(SEGMENTS_OUT_OFFSET)? == 0).then_some(port)
    });
    Ok(ports.collect())
}

fn field<const N: usize>(payload: &[u8], offset: usize) -> Option<[u8; N]> {
    payload.get(offset..)?.first_chunk().copied()
}

/// Returns a `struct inet_diag_msg` for each socket whose state has its bit in `states`.
async fn list(ns: OwnedFd, states: u32) -> io::Result<Vec<Vec<u8>>> {
    let open = || socket::open(NETLINK_SOCK_DIAG);
    let socket = netns::inside_nonblocking(Arc::new(ns), open).await?;
    blocking::run(move || {
        let mut found = dump(&socket, libc::AF_INET, states)?;
        found.extend(dump(&socket, libc::AF_INET6, states)?);
        Ok(found)
    })
    .await
}

fn dump(socket: &Socket, family: i32, states: u32) -> io::Result<Vec<Vec<u8>>> {
    let byte = |value: i32| u8::try_from(value).unwrap_or_default();
    let mut request = u32::from(REQUEST_LEN).to_ne_bytes().to_vec();
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend((NLM_F_REQUEST | NLM_F_DUMP).to_ne_bytes());
    request.extend([0; 8]);
    request.extend([
        byte(family),
        byte(libc::IPPROTO_TCP),
        1 << (INET_DIAG_INFO - 1),
        0,
    ]);
    request.extend(states.to_ne_bytes());
    request.resize(REQUEST_LEN.into(), 0);
    socket.send(&request, 0)?;
    let mut found = Vec::new();
    let mut code = 0;
    socket::receive_each(socket, &mut |bytes| {
        let message = NetlinkBuffer::new(bytes);
        let payload = message.payload();
        match message.message_type() {
            NLMSG_DONE | NLMSG_ERROR => code = field(payload, 0).map_or(0, i32::from_ne_bytes),
            _ => found.push(payload.to_vec()),
        }
    })?;
    match code {
        0 => Ok(found),
        _ => Err(io::Error::from_raw_os_error(-code)),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::kernel::{Kernel, LinuxKernel};
    use crate::names::Ns;

    #[tokio::test]
    async fn only_a_request_without_a_response_is_abandoned() {
        for (request, response, is_abandoned) in
            [("a", "", true), ("a", "b", false), ("", "", false)]
        {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            let mut client = TcpStream::connect(address).unwrap();
            let (mut server, _) = listener.accept().unwrap();
            client.write_all(request.as_bytes()).unwrap();
            server.write_all(response.as_bytes()).unwrap();
            client.shutdown(std::net::Shutdown::Write).unwrap();
            server.read_to_end(&mut Vec::new()).unwrap();

            let ns = std::fs::File::open("/proc/thread-self/ns/net").unwrap();
            let ports = abandoned_connections(ns.into()).await.unwrap();
            assert_eq!(ports.contains(&address.port()), is_abandoned);
        }
    }

    #[tokio::test]
    async fn counts_the_queues_of_one_namespace() {
        let directory = tempfile::tempdir().unwrap();
        let (kernel, ns) = (
            LinuxKernel::open(directory.path()).unwrap(),
            Ns::Named("queue".into()),
        );
        kernel.make_namespace(&ns).await.unwrap();
        let fd = Arc::new(netns::open(&kernel.path_of(&ns)).unwrap());
        kernel.remove_namespace(&ns).await.unwrap();
        let pending = async || pending_connections(fd.try_clone().unwrap()).await.unwrap();
        assert_eq!(pending().await, 0);
        let connect = || {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            let address = listener.local_addr()?;
            Ok((listener, [(); 3].map(|()| TcpStream::connect(address))))
        };
        let (listener, _clients) = netns::inside(Arc::clone(&fd), connect).await.unwrap();
        assert_eq!(pending().await, 3);
        let _accepted = listener.accept().unwrap();
        assert_eq!(pending().await, 2);

        let bind = || {
            Ok([
                TcpListener::bind("0.0.0.0:80")?,
                TcpListener::bind("127.0.0.1:81")?,
            ])
        };
        let _open = netns::inside(Arc::clone(&fd), bind).await.unwrap();
        assert_eq!(
            listening_ports(fd.try_clone().unwrap()).await.unwrap(),
            [(80, 0)]
        );
    }
}
