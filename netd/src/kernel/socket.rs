//! Netlink sockets bound to one namespace, for rtnetlink and netfilter.
//!
//! A socket stays in the namespace it was opened in, whichever thread uses it. The kernel handles a request during the
//! send, and the next part of a dump during a receive, so a socket needs no task or buffer of its own. The connection
//! of the `rtnetlink` crate has both, and costs 72 KiB for each container.

use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, LazyLock};

use libc::{NETLINK_NETFILTER, NETLINK_ROUTE};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_sys::{Socket, SocketAddr};
use nix::sys::socket::{setsockopt, sockopt};
use rtnetlink::packet_core::{
    Emitable, NLM_F_ACK, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkBuffer, NetlinkMessage,
    NetlinkPayload,
};
use rustix::buffer::spare_capacity;
use rustix::net::RecvFlags;
use tokio::sync::Mutex;

use super::{blocking, netns};

/// Number of attempts at a dump before it fails.
pub(super) const DUMP_TRIES: usize = 16;
/// Socket buffer size, for one batch of rules and its responses.
pub(super) const NETFILTER_BUFFER: usize = 8 * 1024 * 1024;
/// The largest response that the kernel sends at once.
const MAX_RESPONSE_LEN: usize = 64 * 1024;

/// The port of this process's netfilter socket in each namespace, by which a socket filter recognises its changes. The kernel
/// assigns only process IDs and negative numbers.
pub(super) static OWN_PORT: LazyLock<u32> = LazyLock::new(|| {
    let random = RandomState::new().hash_one(0) >> 34;
    u32::try_from(random).unwrap_or(0) | 1 << 30
});

/// An rtnetlink socket, which serves one request at a time.
pub(super) struct Handle(Arc<Mutex<Socket>>);

/// The responses to one request.
#[derive(Default)]
struct Responses {
    objects: Vec<RouteNetlinkMessage>,
    /// An acknowledgement, or the end of a dump, was received.
    complete: bool,
    /// The objects changed during the dump, so it is inconsistent.
    interrupted: bool,
}

/// Opens a route socket inside a namespace.
pub(super) async fn open_route(ns: Arc<OwnedFd>) -> io::Result<Handle> {
    let socket = netns::inside_nonblocking(ns, || open(NETLINK_ROUTE)).await?;
    Ok(Handle(Arc::new(Mutex::new(socket))))
}

/// Opens a netfilter socket inside a namespace.
pub(super) async fn open_netfilter(ns: Arc<OwnedFd>) -> io::Result<Socket> {
    netns::inside_nonblocking(ns, || netfilter_at(*OWN_PORT).or_else(|_| netfilter())).await
}

/// Opens a netfilter socket in the calling thread's namespace.
pub(super) fn netfilter() -> io::Result<Socket> {
    netfilter_at(0)
}

fn netfilter_at(port: u32) -> io::Result<Socket> {
    let socket = open_at(NETLINK_NETFILTER, port)?;
    setsockopt(&socket, sockopt::SndBufForce, &NETFILTER_BUFFER)?;
    setsockopt(&socket, sockopt::RcvBufForce, &NETFILTER_BUFFER)?;
    Ok(socket)
}

/// Opens a socket in the calling thread's namespace.
pub(super) fn open(protocol: i32) -> io::Result<Socket> {
    open_at(protocol, 0)
}

/// For port 0, the kernel chooses one.
fn open_at(protocol: i32, port: u32) -> io::Result<Socket> {
    let socket = Socket::new(protocol)?;
    socket.bind(&SocketAddr::new(port, 0))?;
    socket.connect(&SocketAddr::new(0, 0))?;
    socket.set_nonblocking(true)?;
    // Otherwise the kernel copies each rejected request into its response.
    socket.set_cap_ack(true)?;
    Ok(socket)
}

/// Replaces the content of `buffer` with the next datagram. [`Socket::recv`] would need all of it zeroed first.
pub(crate) fn receive(socket: &Socket, buffer: &mut Vec<u8>) -> io::Result<()> {
    buffer.clear();
    buffer.reserve(MAX_RESPONSE_LEN);
    rustix::net::recv(socket, spare_capacity(buffer), RecvFlags::empty())?;
    Ok(())
}

/// Reads all pending responses, and passes the bytes of each message to `each`.
pub(super) fn receive_each(socket: &Socket, each: &mut dyn FnMut(&[u8])) -> io::Result<()> {
    thread_local! {
        /// Allocating a block of this size costs more than a short response.
        static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    }

    let mut buffer = BUFFER.take();
    loop {
        match receive(socket, &mut buffer) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                BUFFER.set(buffer);
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        let mut rest: &[u8] = &buffer;
        while !rest.is_empty() {
            let header = NetlinkBuffer::new(rest);
            let length = header.map_err(|_| io::ErrorKind::InvalidData)?.length();
            let length = usize::try_from(length).unwrap_or(rest.len());
            let message;
            (message, rest) = rest.split_at(length.next_multiple_of(4).min(rest.len()));
            each(message);
        }
    }
}

/// Sends a request and reads all its responses, so that the next request finds none.
fn exchange(socket: &Socket, message: RouteNetlinkMessage, flags: u16) -> io::Result<Responses> {
    let mut request = NetlinkMessage::from(message);
    request.header.flags = NLM_F_REQUEST | flags;
    let mut bytes = Vec::new();
    request.emit(&mut bytes).map_err(io::Error::other)?;
    socket.send(&bytes, 0)?;
    let (mut responses, mut refusal) = (Responses::default(), None);
    receive_each(socket, &mut |bytes| {
        // Another program's device may have attributes that the parser does not know.
        let response = match NetlinkMessage::deserialize(bytes) {
            Ok(response) => response,
            Err(error) => return tracing::debug!(%error, "cannot decode a netlink message"),
        };
        responses.interrupted |= response.header.flags & NLM_F_DUMP_INTR != 0;
        match response.payload {
            NetlinkPayload::InnerMessage(found) => responses.objects.push(found),
            NetlinkPayload::Error(error) if !error.is_ack() => refusal = Some(error.to_io()),
            NetlinkPayload::Error(_) | NetlinkPayload::Done(_) => responses.complete = true,
            _ => {}
        }
    })?;
    refusal.map_or(Ok(responses), Err)
}

impl Handle {
    /// A netlink request would return all attributes of the device, which take longer to decode than most changes.
    pub(super) async fn device_index(&self, name: &str) -> io::Result<u32> {
        let socket = self.0.lock().await;
        Ok(rustix::net::netdevice::name_to_index(&*socket, name)?)
    }

    /// Sends a request that the kernel handles in microseconds.
    async fn quick(&self, message: RouteNetlinkMessage, flags: u16) -> io::Result<Responses> {
        exchange(&*self.0.lock().await, message, flags)
    }

    /// Sends a request on a blocking thread.
    async fn slow(&self, message: RouteNetlinkMessage, flags: u16) -> io::Result<Responses> {
        let socket = Arc::clone(&self.0).lock_owned().await;
        blocking::run(move || exchange(&socket, message, flags)).await
    }
}

/// Requests a change and waits for its acknowledgement.
pub(super) async fn change(
    handle: &Handle,
    message: RouteNetlinkMessage,
    flags: u16,
) -> io::Result<()> {
    let responses = match message {
        // It waits for RCU grace periods.
        RouteNetlinkMessage::DelLink(_) => handle.slow(message, NLM_F_ACK | flags).await?,
        _ => handle.quick(message, NLM_F_ACK | flags).await?,
    };
    match responses.complete {
        true => Ok(()),
        false => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// Requests one object.
pub(super) async fn get(
    handle: &Handle,
    message: RouteNetlinkMessage,
) -> io::Result<RouteNetlinkMessage> {
    let found = handle.quick(message, 0).await?.objects.pop();
    found.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

/// Requests all objects of a kind.
pub(super) async fn dump(
    handle: &Handle,
    message: RouteNetlinkMessage,
) -> io::Result<Vec<RouteNetlinkMessage>> {
    for _ in 0..DUMP_TRIES {
        let responses = handle.slow(message.clone(), NLM_F_DUMP).await?;
        if !responses.complete {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if !responses.interrupted {
            return Ok(responses.objects);
        }
    }
    Err(io::Error::new(
        io::ErrorKind::Interrupted,
        format!("the kernel interrupted the dump {DUMP_TRIES} times"),
    ))
}

#[cfg(test)]
mod tests {
    use netlink_packet_route::link::LinkMessage;
    use rtnetlink::LinkUnspec;

    use super::*;

    async fn handle() -> Handle {
        let ns = Arc::new(netns::current().unwrap());
        open_route(ns).await.unwrap()
    }

    #[tokio::test]
    async fn concurrent_dumps_on_one_socket_all_succeed() {
        let handle = handle().await;
        let links = || {
            dump(
                &handle,
                RouteNetlinkMessage::GetLink(LinkMessage::default()),
            )
        };
        for found in futures_util::future::join_all((0..200).map(|_| links())).await {
            assert!(!found.unwrap().is_empty());
        }
    }

    #[tokio::test]
    async fn a_refusal_reaches_only_its_own_request() {
        let handle = handle().await;
        let link = |name| RouteNetlinkMessage::GetLink(LinkUnspec::new_with_name(name).build());
        let missing = get(&handle, link("skep-missing")).await.unwrap_err();
        assert_eq!(missing.raw_os_error(), Some(libc::ENODEV));
        let found = get(&handle, link("lo")).await.unwrap();
        assert!(matches!(found, RouteNetlinkMessage::NewLink(it) if it.header.index == 1));
    }
}
