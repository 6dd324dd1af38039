//! The server's response to its stop signal.

#![expect(
    clippy::unwrap_used,
    reason = "a test ends where an expectation is broken"
)]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A server process, which is killed on drop.
struct Server {
    process: Child,
    address: SocketAddr,
}

impl Server {
    fn start() -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_skep-hello"));
        let mut process = command.arg("0").stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        let mut log = BufReader::new(process.stdout.as_mut().unwrap());
        log.read_line(&mut line).unwrap();
        let port = line.split_whitespace().last().unwrap().parse().unwrap();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self { process, address }
    }

    fn terminate(&self) {
        let script = format!("kill -TERM {}", self.process.id());
        let status = Command::new("sh").args(["-c", &script]).status().unwrap();
        assert!(status.success());
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !holds() {
        assert!(Instant::now() < deadline, "not in time: {what}");
        std::thread::park_timeout(Duration::from_millis(5));
    }
}

#[test]
fn an_accepted_connection_is_answered_after_the_stop_signal() {
    let mut server = Server::start();
    let mut slow = TcpStream::connect(server.address).unwrap();
    // Connections are accepted in order, so a response on the second shows that the first is accepted.
    let mut kept_alive = TcpStream::connect(server.address).unwrap();
    kept_alive.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    kept_alive.read_exact(&mut [0]).unwrap();

    server.terminate();
    until("new connections are refused", || {
        TcpStream::connect(server.address).is_err()
    });

    let mut response = String::new();
    slow.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    slow.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200 OK"), "{response:?}");

    until("the server exits, although a connection is in use", || {
        // The write fails once the server is gone.
        drop(kept_alive.write_all(b"GET / HTTP/1.1\r\n\r\n"));
        server.process.try_wait().unwrap().is_some()
    });
    assert_eq!(server.process.wait().unwrap().code(), Some(0));
}
