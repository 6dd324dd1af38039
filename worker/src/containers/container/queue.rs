//! Counts the connections that a container has not accepted yet, from the kernel's socket table.

use std::fs;

use procfs_core::net::{TcpNetEntry, TcpState};
use skep_runtime::procfs;

/// Returns the number of pending connections in a process's network namespace; zero if the process is gone.
pub(super) async fn pending(pid: i32) -> usize {
    let Ok(ns) = fs::File::open(format!("/proc/{pid}/ns/net")) else {
        return 0;
    };
    match skep_netd::kernel::pending_connections(ns.into()).await {
        Ok(pending) => pending,
        Err(_) => {
            let counted = skep_runtime::blocking::run(move || of_process(pid));
            counted.await.unwrap_or_default()
        }
    }
}

/// Like [`pending`], for a kernel without `sock_diag`. Blocks for about 10 ms.
fn of_process(pid: i32) -> usize {
    let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/net/{name}")).ok();
    // Reading a table walks the sockets of the whole machine, so the empty ones are skipped.
    let tables = [
        ("tcp", "sockstat", "TCP: inuse 0"),
        ("tcp6", "sockstat6", "TCP6: inuse 0"),
    ]
    .into_iter();
    let tables =
        tables.filter(|(_, counts, none)| read(counts).is_none_or(|it| !it.contains(none)));
    let sockets = tables.flat_map(|(table, ..)| procfs::tcp_sockets(pid, table));
    sockets.map(|socket| waiting(&socket)).sum()
}

/// Counts the pending connections of a socket. For a listening one, the receive queue counts connections (proc(5)).
fn waiting(socket: &TcpNetEntry) -> usize {
    match socket.state {
        TcpState::Listen => socket.rx_queue as usize,
        // Its handshake is in progress.
        TcpState::SynRecv => 1,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_counts_unaccepted_connections() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let clients = [(); 3].map(|()| std::net::TcpStream::connect(address).unwrap());
        let pid = std::process::id().cast_signed();

        // Other tests have sockets of their own.
        let mut sockets = procfs::tcp_sockets(pid, "tcp").into_iter();
        let is_listener = |socket: &TcpNetEntry| {
            socket.local_address == address && socket.state == TcpState::Listen
        };
        let mut socket = sockets.find(is_listener).unwrap();
        assert_eq!(waiting(&socket), 3);
        assert!(of_process(pid) >= 3);

        for (state, expected) in [(TcpState::SynRecv, 1), (TcpState::Established, 0)] {
            socket.state = state;
            assert_eq!(waiting(&socket), expected);
        }
        drop(clients);
    }
}
