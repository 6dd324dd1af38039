//! Counts the connections that a container has not accepted yet, from the kernel's socket table.

use std::fs;

/// The state `TCP_LISTEN`, as the kernel prints it.
const TCP_LISTEN: &str = "0A";
/// The state `TCP_SYN_RECV`: the handshake is in progress.
const TCP_SYN_RECV: &str = "03";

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
    let read = tables.filter_map(|(table, ..)| read(table));
    read.fold(0, |sum, table| sum.saturating_add(waiting(&table)))
}

/// Counts the pending connections in a table such as `/proc/net/tcp`. For a listening socket, the receive queue counts
/// connections (proc(5)).
fn waiting(table: &str) -> usize {
    let rows = table.lines().skip(1);
    let waiting = rows.map(|row| {
        let mut columns = row.split_whitespace().skip(3);
        match (columns.next(), columns.next()) {
            (Some(TCP_LISTEN), Some(queues)) => queues
                .split_once(':')
                .and_then(|(_, received)| usize::from_str_radix(received, 16).ok())
                .unwrap_or_default(),
            (Some(TCP_SYN_RECV), _) => 1,
            _ => 0,
        }
    });
    waiting.fold(0, usize::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_report_their_queue_including_handshakes() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   \
             0: 00000000:0050 00000000:0000 0A 00000000:0000000B 00:00000000 00000000     0        0 11 1 0 100 0 0 10 0\n   \
             1: 0100007F:0CEA 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 12 1 0 100 0 0 10 0\n   \
             2: 0500A8C0:0050 0100A8C0:9C40 03 00000000:00000000 01:00000064 00000000     0        0 0 1 0\n   \
             3: 0500A8C0:0050 0100A8C0:9C42 01 00000000:000000FF 00:00000000 00000000     0        0 14 1 0 20 4 30 10 -1\n";
        assert_eq!(waiting(table), 12);
        assert_eq!(waiting(""), 0);
        assert_eq!(waiting("header\n garbage 0A\n x x x 0A zz\n"), 0);
    }

    #[test]
    fn the_kernel_counts_unaccepted_connections() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let clients = [(); 3].map(|()| std::net::TcpStream::connect(address).unwrap());
        let port = format!(":{:04X} ", address.port());
        let table = fs::read_to_string("/proc/self/net/tcp").unwrap();
        // Other tests have sockets of their own; the first line is the heading.
        let own = |line: &&str| line.contains(&port) && line.contains(" 0A ");
        let rows: Vec<&str> = table.lines().filter(own).collect();
        assert_eq!(waiting(&format!("heading\n{}\n", rows.join("\n"))), 3);
        assert!(of_process(std::process::id().cast_signed()) >= 3);
        drop(clients);
    }
}
