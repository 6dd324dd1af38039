//! Tells when the server in a task is ready for a load, by its TCP sockets.
//!
//! `pg_restore` and `gunzip | psql` fail only after they have read some input, and cannot be repeated then. A health check
//! may be missing, or pass against the temporary server that an image runs on a Unix socket while it creates a database.

use std::fs;
use std::time::Duration;

use skep_runtime::runtime::Container;
use tokio::time::{Instant, sleep};

/// After this, the load is tried all the same: the service may no longer listen, or only when it has a network.
const MAX_WAIT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// PostgreSQL opens its port a moment before it accepts clients.
const START_TIME: Duration = Duration::from_secs(2);
/// `TCP_LISTEN` in a table of sockets.
const LISTEN: &str = "0A";
/// skep's own DNS server in a task, as such a table has its address.
const RESOLVER: u32 = u32::from_ne_bytes([127, 0, 0, 11]);

fn has_listener(table: &str) -> bool {
    let resolver = format!("{RESOLVER:08X}:");
    table.lines().any(|line| {
        let fields = Vec::from_iter(line.split_whitespace());
        matches!(fields[..], [_, local, _, LISTEN, ..] if !local.starts_with(&resolver))
    })
}

pub(super) async fn listens(container: &Container) -> bool {
    let Some(pid) = container.pid() else {
        return false;
    };
    let found = tokio::task::spawn_blocking(move || {
        ["tcp", "tcp6"].iter().any(|name| {
            fs::read_to_string(format!("/proc/{pid}/net/{name}"))
                .is_ok_and(|table| has_listener(&table))
        })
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
    #[test]
    fn neither_a_connection_nor_the_resolver_is_a_listener() {
        for (line, expected) in [
            ("0: 0100007F:1538 00000000:0000 0A 0:0", true),
            ("0: 0100007F:1538 0100007F:9000 01 0:0", false),
            ("0: 0B00007F:EE7D 00000000:0000 0A 0:0", false),
        ] {
            assert_eq!(super::has_listener(line), expected, "{line}");
        }
    }
}
