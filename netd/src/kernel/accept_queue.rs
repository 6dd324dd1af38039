//! Counts the connections that wait to be accepted in a namespace, with `sock_diag(7)`.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use netlink_packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_SOCK_DIAG;

use super::{blocking, netns, socket};

pub(super) const SOCK_DIAG_BY_FAMILY: u16 = 20;
const TCP_SYN_RECV: u8 = 3;
const TCP_LISTEN: u8 = 10;
/// A netlink header and `struct inet_diag_req_v2`.
pub(super) const REQUEST_LEN: u16 = 72;
/// The offset of `idiag_rqueue` in `struct inet_diag_msg`. For a listener it counts connections.
const QUEUE_OFFSET: usize = 56;

/// Returns the number of TCP connections in a network namespace that are in their handshake or not accepted yet.
///
/// # Errors
/// Fails if the kernel lacks `CONFIG_INET_TCP_DIAG`.
pub async fn pending_connections(ns: OwnedFd) -> io::Result<usize> {
    let open = || socket::open(NETLINK_SOCK_DIAG);
    let socket = netns::inside_nonblocking(Arc::new(ns), open).await?;
    blocking::run(move || Ok(count(&socket, libc::AF_INET)? + count(&socket, libc::AF_INET6)?))
        .await
}

fn count(socket: &Socket, family: i32) -> io::Result<usize> {
    let byte = |value: i32| u8::try_from(value).unwrap_or_default();
    let mut request = u32::from(REQUEST_LEN).to_ne_bytes().to_vec();
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend((NLM_F_REQUEST | NLM_F_DUMP).to_ne_bytes());
    request.extend([0; 8]);
    request.extend([byte(family), byte(libc::IPPROTO_TCP), 0, 0]);
    request.extend((1_u32 << TCP_SYN_RECV | 1 << TCP_LISTEN).to_ne_bytes());
    request.resize(REQUEST_LEN.into(), 0);
    socket.send(&request, 0)?;
    let (mut pending, mut code) = (0_usize, 0);
    socket::receive_each(socket, &mut |bytes| {
        let message = NetlinkBuffer::new(bytes);
        let payload = message.payload();
        let number = |at: usize| payload.get(at..)?.first_chunk().copied();
        match (message.message_type(), payload.get(1).copied()) {
            (NLMSG_DONE | NLMSG_ERROR, _) => code = number(0).map_or(0, i32::from_ne_bytes),
            (_, Some(TCP_LISTEN)) => {
                let queued = number(QUEUE_OFFSET).map_or(0, u32::from_ne_bytes);
                pending += usize::try_from(queued).unwrap_or_default();
            }
            _ => pending += 1,
        }
    })?;
    match code {
        0 => Ok(pending),
        _ => Err(io::Error::from_raw_os_error(-code)),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::kernel::{Kernel, LinuxKernel};
    use crate::names::Ns;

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
    }
}
