//! Tells when the server in a task is ready for a load, by its TCP sockets.
//!
//! `pg_restore` and `gunzip | psql` fail only after they have read some input, and cannot be repeated then. A health check
//! may be missing, or pass against the temporary server that an image runs on a Unix socket while it creates a database.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use procfs_core::net::TcpState;
use skep_runtime::procfs;
use skep_runtime::runtime::Container;
use tokio::time::{Instant, sleep};

/// After this, the load is tried all the same: the service may no longer listen, or only when it has a network.
const MAX_WAIT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// PostgreSQL opens its port a moment before it accepts clients.
const START_TIME: Duration = Duration::from_secs(2);
/// skep's own DNS server in a task.
const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

fn is_server(state: &TcpState, local: SocketAddr) -> bool {
    *state == TcpState::Listen && local.ip() != RESOLVER
}

pub(super) async fn listens(container: &Container) -> bool {
    let Some(pid) = container.pid() else {
        return false;
    };
    let found = skep_runtime::blocking::spawn(move || {
        let tables = ["tcp", "tcp6"].into_iter();
        let mut sockets = tables.flat_map(|table| procfs::tcp_sockets(pid, table));
        sockets.any(|socket| is_server(&socket.state, socket.local_address))
    });
    found.await.unwrap_or(false)
}

pub(super) async fn wait(container: &Container) {
    let started = Instant::now();
    while !listens(container).await && started.elapsed() < MAX_WAIT {
        sleep(POLL_INTERVAL).await;
    }
    sleep(START_TIME).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_connection_nor_the_resolver_is_a_listener() {
        for (state, local, expected) in [
            (TcpState::Listen, "127.0.0.1:5432", true),
            (TcpState::Established, "127.0.0.1:5432", false),
            (TcpState::Listen, "127.0.0.11:61053", false),
        ] {
            assert_eq!(
                is_server(&state, local.parse().unwrap()),
                expected,
                "{local}"
            );
        }
    }
}
