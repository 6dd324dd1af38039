//! The HTTP server.
//!
//! A thread serves one connection at a time. There is one more thread than connections, up to a limit; further
//! connections wait in the listen backlog until one closes or times out.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use crate::addresses;
use crate::signals::{self, ExitGuard};

/// Maximum number of connections served at once.
const THREADS: usize = 128;
/// Stack size per thread; they need little.
const STACK: usize = 64 << 10;
/// A connection that is idle for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size in bytes of a request's head.
const MAX_HEAD: u64 = 16 << 10;

struct Server {
    listener: TcpListener,
    hostname: String,
    /// Receives one line at startup and one per request.
    log: Mutex<Box<dyn Write + Send>>,
    threads: AtomicUsize,
    idle: AtomicUsize,
}

impl Server {
    fn new(listener: TcpListener, hostname: String, log: impl Write + Send + 'static) -> Self {
        let port = listener.local_addr().map_or(0, |own| own.port());
        let server = Self {
            listener,
            hostname,
            log: Mutex::new(Box::new(log)),
            threads: AtomicUsize::new(1),
            idle: AtomicUsize::new(0),
        };
        server.log(&format!("listening on port {port}\n"));
        server
    }

    /// Logs a line. Ignores write errors, so that serving continues without a reader.
    fn log(&self, line: &str) {
        let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        let _ = log.write_all(line.as_bytes());
    }
}

/// Listens on `port` on all addresses and serves until the process is terminated.
pub fn serve(port: u16) -> Result<(), String> {
    // One dual-stack socket; falls back to IPv4 in a container without IPv6.
    let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port))
        .or_else(|_| {
            TcpListener::bind(("0.0.0.0".parse::<IpAddr>().map_err(io::Error::other)?, port))
        })
        .map_err(|error| format!("cannot listen on port {port}: {error}"))?;
    signals::stop_listening_on_signal(&listener);
    let server = Arc::new(Server::new(listener, hostname(), io::stdout()));
    accept(&server);

    // The thread that sends the last response exits the process.
    loop {
        thread::park();
    }
}

fn hostname() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname")
        .or_else(|_| std::fs::read_to_string("/etc/hostname"))
        .map_or_else(|_| "unknown".to_owned(), |name| name.trim().to_owned())
}

/// Serves one connection after another, until a signal has stopped the listener.
fn accept(server: &Arc<Server>) {
    loop {
        // Taken before the connection is, so that no signal falls between the two.
        let guard = ExitGuard::new();
        server.idle.fetch_add(1, Ordering::SeqCst);
        let accepted = server.listener.accept();
        let others = server.idle.fetch_sub(1, Ordering::SeqCst);
        if accepted.is_err() && signals::is_stopping() {
            return;
        }
        if others <= 1 {
            start_another(server);
        }
        if let Ok((stream, client)) = accepted {
            // A client that disconnects mid-request is not a server error.
            let _ = serve_connection(server, &stream, client, guard);
        }
    }
}

fn start_another(server: &Arc<Server>) {
    let more = |threads: usize| (threads < THREADS).then_some(threads + 1);
    let counted = server
        .threads
        .try_update(Ordering::SeqCst, Ordering::SeqCst, more);
    if counted.is_err() {
        return;
    }
    let own = Arc::clone(server);
    let started = thread::Builder::new()
        .stack_size(STACK)
        .spawn(move || accept(&own));
    if started.is_err() {
        server.threads.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Serves the requests of one connection in sequence. Only the first delays an exit: a client has to expect that a
/// connection which it keeps alive is closed.
fn serve_connection(
    server: &Server,
    stream: &TcpStream,
    client: SocketAddr,
    guard: ExitGuard,
) -> io::Result<()> {
    let mut guard = Some(guard);
    stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
    stream.set_write_timeout(Some(IDLE_TIMEOUT))?;
    stream.set_nodelay(true)?;
    let mut reader = BufReader::with_capacity(2048, stream);
    while let Some(request) = read_head(&mut reader)? {
        let mut output = stream;
        output.write_all(answer(server, client, &request).as_bytes())?;
        // A path may contain terminal escape sequences.
        let (address, asked) = (client.ip().to_canonical(), request.line.escape_debug());
        server.log(&format!("{address} {asked}\n"));
        drop(guard.take());
        if !request.keep {
            break;
        }
    }
    Ok(())
}

struct Request {
    /// `GET /path`.
    line: String,
    head_only: bool,
    keep: bool,
}

fn read_head(reader: &mut BufReader<&TcpStream>) -> io::Result<Option<Request>> {
    let mut head = reader.by_ref().take(MAX_HEAD);
    let mut line = String::new();
    if head.read_line(&mut line)? == 0 {
        return Ok(None);
    }
    let mut words = line.split_whitespace();
    let (method, path) = (words.next().unwrap_or("-"), words.next().unwrap_or("-"));
    let mut request = Request {
        line: format!("{method} {path}"),
        head_only: method == "HEAD",
        keep: words.next() == Some("HTTP/1.1"),
    };
    let mut body = 0;
    loop {
        let mut header = String::new();
        if head.read_line(&mut header)? == 0 {
            return Ok(None);
        }
        let Some((name, value)) = header.trim_end().split_once(':') else {
            break;
        };
        match name.to_ascii_lowercase().as_str() {
            "connection" => {
                let value = value.trim().to_ascii_lowercase();
                request.keep = value != "close" && (request.keep || value == "keep-alive");
            }
            "content-length" => body = value.trim().parse().unwrap_or(0),
            "transfer-encoding" => request.keep = false,
            _ => {}
        }
    }
    io::copy(&mut reader.by_ref().take(body), &mut io::sink())?;
    Ok(Some(request))
}

fn answer(server: &Server, client: SocketAddr, request: &Request) -> String {
    let mut body = format!("hostname: {}\n", server.hostname);
    for address in addresses::own() {
        body.push_str(&format!("address: {address}\n"));
    }
    let (address, port) = (client.ip().to_canonical(), client.port());
    body.push_str(&format!(
        "client: {address}\nclient port: {port}\nrequest: {}\n",
        request.line
    ));
    let length = body.len();
    let connection = if request.keep { "keep-alive" } else { "close" };
    let shown = if request.head_only { "" } else { body.as_str() };
    format!(
        "HTTP/1.1 200 OK\r\ncontent-type: text/plain; charset=utf-8\r\n\
         content-length: {length}\r\nconnection: {connection}\r\n\r\n{shown}"
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    fn start() -> SocketAddr {
        start_with(io::sink())
    }

    fn start_with(log: impl Write + Send + 'static) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = Arc::new(Server::new(listener, "task-1".to_owned(), log));
        thread::spawn(move || accept(&server));
        address
    }

    #[test]
    fn the_log_shows_the_start_and_each_request() {
        let (log, reader) = UnixStream::pair().unwrap();
        reader
            .set_read_timeout(Some(Duration::from_secs(10)))
            .unwrap();
        let address = start_with(log);
        for path in ["who", "\u{1b}[2J"] {
            crate::request::get(&format!("http://{address}/{path}")).unwrap();
        }
        let lines = BufReader::new(reader).lines().take(3);
        let lines: Vec<String> = lines.map(Result::unwrap).collect();
        assert_eq!(lines[0], format!("listening on port {}", address.port()));
        assert_eq!(lines[1], "127.0.0.1 GET /who");
        assert_eq!(lines[2], "127.0.0.1 GET /\\u{1b}[2J");
    }

    #[test]
    fn the_response_names_the_server_and_the_client() {
        let address = start();
        let body = crate::request::get(&format!("http://{address}/who")).unwrap();
        let body = String::from_utf8(body).unwrap();
        assert!(body.starts_with("hostname: task-1\n"), "{body}");
        assert!(body.contains("\nclient: 127.0.0.1\n"), "{body}");
        assert!(body.ends_with("request: GET /who\n"), "{body}");
    }

    #[test]
    fn a_connection_serves_many_requests() {
        let mut stream = TcpStream::connect(start()).unwrap();
        stream
            .write_all(b"HEAD / HTTP/1.1\r\n\r\nPOST /b HTTP/1.1\r\ncontent-length: 3\r\n\r\nabc")
            .unwrap();
        stream
            .write_all(b"GET /c HTTP/1.1\r\nConnection: close\r\n\r\n")
            .unwrap();
        let mut all = String::new();
        stream.read_to_string(&mut all).unwrap();
        assert_eq!(all.matches("200 OK").count(), 3);
        assert!(!all.contains("request: HEAD"), "{all}");
        assert!(
            all.contains("request: POST /b") && all.contains("request: GET /c"),
            "{all}"
        );
    }

    #[test]
    fn idle_connections_block_no_others() {
        let address = start();
        let silent: Vec<_> = (0..50)
            .map(|_| TcpStream::connect(address).unwrap())
            .collect();
        assert!(crate::request::get(&format!("http://{address}/")).is_ok());
        drop(silent);
    }
}
