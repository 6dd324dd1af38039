//! Replaces the proxy that runs on this node, and takes over its listening sockets, so that no client is refused.

use std::io;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use rustix::net::sockopt::socket_peercred;
use rustix::process::{PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use socket2::{SockFilter, SockRef, Socket};

/// A proxy opens its listeners first, so their descriptors are below this.
const FIRST_DESCRIPTORS: i32 = 64;
/// The program `ret #0`.
const DROP_ALL: [SockFilter; 1] = [SockFilter::new(0x06, 0, 0, 0)];
/// The time for the last clients to send their request. It ends before a client repeats its SYN, after one second.
const LAST_CLIENTS: Duration = Duration::from_millis(700);

/// Stops the proxy with the control socket `control`, if there is one, and returns its listeners.
pub(crate) async fn replace(control: &Path) -> io::Result<Vec<TcpListener>> {
    // The kernel may forbid the copies. The ports are then closed for a moment.
    let listeners = listeners_of(control).unwrap_or_default();

    // A proxy that stops closes the connections that have sent no request yet, so it gets no new ones.
    for listener in &listeners {
        SockRef::from(listener).attach_filter(&DROP_ALL)?;
    }
    if !listeners.is_empty() {
        tokio::time::sleep(LAST_CLIENTS).await;
    }

    let stopped = crate::control::stop(control).await;
    for listener in &listeners {
        SockRef::from(listener).detach_filter()?;
    }
    stopped.map(|_| listeners)
}

fn listeners_of(control: &Path) -> io::Result<Vec<TcpListener>> {
    let owner = socket_peercred(UnixStream::connect(control)?)?.pid;
    let owner = pidfd_open(owner, PidfdFlags::empty())?;
    let copies = (0..FIRST_DESCRIPTORS)
        .filter_map(|number| pidfd_getfd(&owner, number, PidfdGetfdFlags::empty()).ok());
    Ok(copies.filter_map(as_tcp_listener).collect())
}

fn as_tcp_listener(descriptor: OwnedFd) -> Option<TcpListener> {
    let socket = Socket::from(descriptor);
    socket.local_addr().ok()?.as_socket()?;
    socket.is_listener().ok()?.then(|| socket.into())
}
