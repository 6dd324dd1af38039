//! Netlink sockets bound to one namespace: an async rtnetlink connection and a synchronous netfilter socket.
//!
//! A socket stays in the namespace it was opened in, whichever thread uses it. A dump that the kernel marks as
//! interrupted is retried, because its result is inconsistent.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use futures_util::StreamExt;
use netlink_packet_core::{
    NLM_F_ACK, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_sys::protocols::{NETLINK_NETFILTER, NETLINK_ROUTE};
use netlink_sys::{AsyncSocket, Socket, SocketAddr, TokioSocket};
use nix::sys::socket::{setsockopt, sockopt};

use super::netns;

/// Number of attempts at a dump before it fails.
pub(super) const DUMP_TRIES: usize = 16;
/// How often, and at what interval, a dump is requested while another is running.
const BUSY_TRIES: usize = 5000;
const BUSY_DELAY: std::time::Duration = std::time::Duration::from_millis(1);
/// Socket buffer size, for one batch of rules and its responses.
pub(super) const NETFILTER_BUFFER: usize = 8 * 1024 * 1024;

/// Opens a route socket inside a namespace and serves it until the handle is dropped.
pub(super) async fn open_route(ns: Arc<OwnedFd>) -> io::Result<rtnetlink::Handle> {
    let runtime = tokio::runtime::Handle::current();
    let socket = netns::inside(ns, move || {
        let _entered = runtime.enter();
        let mut socket = TokioSocket::new(NETLINK_ROUTE)?;
        socket.socket_mut().bind_auto()?;
        // Otherwise the kernel copies each rejected request into its response.
        socket.socket_mut().set_cap_ack(true)?;
        Ok(socket)
    })
    .await?;
    let (mut connection, handle, _unasked) = rtnetlink::from_socket(socket);
    connection.set_forward_done(true);
    connection.set_forward_ack(true);
    tokio::spawn(connection);
    Ok(handle)
}

/// Opens a netfilter socket inside a namespace. It never blocks: the response is ready when a send returns.
pub(super) async fn open_netfilter(ns: Arc<OwnedFd>) -> io::Result<Socket> {
    netns::inside(ns, netfilter).await
}

/// Opens a netfilter socket in the calling thread's namespace.
pub(super) fn netfilter() -> io::Result<Socket> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    socket.set_non_blocking(true)?;
    socket.set_cap_ack(true)?;
    setsockopt(&socket, sockopt::SndBufForce, &NETFILTER_BUFFER)?;
    setsockopt(&socket, sockopt::RcvBufForce, &NETFILTER_BUFFER)?;
    Ok(socket)
}

/// Requests a change and waits for its acknowledgement.
pub(super) async fn change(
    handle: &rtnetlink::Handle,
    message: RouteNetlinkMessage,
    flags: u16,
) -> io::Result<()> {
    let mut request = NetlinkMessage::from(message);
    request.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
    let mut answers = handle.clone().request(request).map_err(gone)?;
    while let Some(response) = answers.next().await {
        if let NetlinkPayload::Error(error) = response.payload {
            return match error.code {
                None => Ok(()),
                Some(_) => Err(error.to_io()),
            };
        }
    }
    Err(io::Error::from(io::ErrorKind::UnexpectedEof))
}

/// Requests one object.
pub(super) async fn get(
    handle: &rtnetlink::Handle,
    message: RouteNetlinkMessage,
) -> io::Result<RouteNetlinkMessage> {
    let mut request = NetlinkMessage::from(message);
    request.header.flags = NLM_F_REQUEST;
    let mut answers = handle.clone().request(request).map_err(gone)?;
    while let Some(response) = answers.next().await {
        match response.payload {
            NetlinkPayload::InnerMessage(found) => return Ok(found),
            NetlinkPayload::Error(error) => return Err(error.to_io()),
            _ => {}
        }
    }
    Err(io::Error::from(io::ErrorKind::UnexpectedEof))
}

/// Requests all objects of a kind.
pub(super) async fn dump(
    handle: &rtnetlink::Handle,
    message: RouteNetlinkMessage,
) -> io::Result<Vec<RouteNetlinkMessage>> {
    for _ in 0..DUMP_TRIES {
        if let Some(all) = dump_in_turn(handle, &message).await? {
            return Ok(all);
        }
    }
    Err(io::Error::new(
        io::ErrorKind::Interrupted,
        format!("the kernel interrupted the dump {DUMP_TRIES} times"),
    ))
}

/// A socket runs one dump at a time, and the kernel refuses others until it has ended, also if its caller is gone.
async fn dump_in_turn(
    handle: &rtnetlink::Handle,
    message: &RouteNetlinkMessage,
) -> io::Result<Option<Vec<RouteNetlinkMessage>>> {
    for _ in 0..BUSY_TRIES {
        match dump_once(handle, message.clone()).await {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                tokio::time::sleep(BUSY_DELAY).await;
            }
            other => return other,
        }
    }
    Err(io::ErrorKind::ResourceBusy.into())
}

async fn dump_once(
    handle: &rtnetlink::Handle,
    message: RouteNetlinkMessage,
) -> io::Result<Option<Vec<RouteNetlinkMessage>>> {
    let mut request = NetlinkMessage::from(message);
    request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    let mut answers = handle.clone().request(request).map_err(gone)?;
    let mut all = Vec::new();
    let mut whole = true;
    while let Some(response) = answers.next().await {
        whole &= response.header.flags & NLM_F_DUMP_INTR == 0;
        match response.payload {
            NetlinkPayload::InnerMessage(found) => all.push(found),
            NetlinkPayload::Error(error) => return Err(error.to_io()),
            _ => {}
        }
    }
    Ok(whole.then_some(all))
}

fn gone(_: rtnetlink::Error) -> io::Error {
    io::Error::new(
        io::ErrorKind::BrokenPipe,
        "the netlink connection is closed",
    )
}

#[cfg(test)]
mod tests {
    use netlink_packet_route::link::LinkMessage;

    use super::*;

    /// All requests are sent before the first response is read.
    #[tokio::test]
    async fn concurrent_dumps_on_one_socket_all_succeed() {
        let (mut connection, handle, _) = rtnetlink::new_connection().unwrap();
        connection.set_forward_done(true);
        tokio::spawn(connection);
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
}
