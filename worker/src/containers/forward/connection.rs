//! A blocking connection to a log collector.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use skep_proto::log::Address;
use socket2::{Socket, TcpKeepalive};

use super::message::Batch;
use super::tls;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one read or write blocks before the stop signal is checked.
const BLOCK: Duration = Duration::from_millis(500);
/// How long a collector may take to confirm a batch.
const ACK_TIMEOUT: Duration = Duration::from_secs(60);
/// Finds a collector that vanished while the log was idle, before lines are sent into the void.
const KEEPALIVE: Duration = Duration::from_secs(30);

trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

pub(super) struct Connection {
    socket: Socket,
    /// The socket itself, or TLS on top of it. `None` for datagrams.
    stream: Option<Box<dyn Stream>>,
}

impl Connection {
    pub(super) fn open(address: &Address) -> io::Result<Self> {
        let plain = |socket: Socket| -> io::Result<_> {
            let stream: Box<dyn Stream> = Box::new(socket.try_clone()?);
            Ok((socket, Some(stream)))
        };
        let (socket, stream) = match address {
            Address::Udp(host) => (udp(host)?.into(), None),
            Address::Tcp(host) => plain(tcp(host)?)?,
            Address::Tls(host, settings) => {
                let socket = tcp(host)?;
                socket.set_read_timeout(Some(CONNECT_TIMEOUT))?;
                let stream: Box<dyn Stream> =
                    Box::new(tls::connect(host, settings, socket.try_clone()?)?);
                (socket, Some(stream))
            }
            Address::Unix(path) => {
                let datagrams = UnixDatagram::unbound()?;
                match datagrams.connect(path) {
                    Ok(()) => (datagrams.into(), None),
                    Err(_) => plain(UnixStream::connect(path)?.into())?,
                }
            }
        };
        socket.set_read_timeout(Some(BLOCK))?;
        socket.set_write_timeout(Some(BLOCK))?;
        Ok(Self { socket, stream })
    }

    /// Returns `false` if the collector has closed the connection: the next write would succeed, and be lost.
    ///
    /// # Errors
    /// Fails if the peer closed it without reading everything.
    pub(super) fn is_open(&mut self) -> io::Result<bool> {
        let Some(stream) = &mut self.stream else {
            return Ok(true);
        };
        self.socket.set_nonblocking(true)?;
        let read = stream.read(&mut [0; 1024]);
        self.socket.set_nonblocking(false)?;
        match self.socket.take_error()?.map_or(read, Err) {
            Ok(count) => Ok(count > 0),
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
                ) =>
            {
                Err(error)
            }
            Err(error) => Ok(is_timeout(&error)),
        }
    }

    /// Whether a successful write may only have reached a proxy.
    pub(super) fn is_stream(&self) -> bool {
        self.stream.is_some()
    }

    /// Sends a batch, and calls `pace` after each datagram. A collector that is slow is waited for, since a new connection would repeat lines.
    pub(super) fn send(
        &mut self,
        batch: &Batch,
        stop: &AtomicBool,
        pace: &mut dyn FnMut(),
    ) -> io::Result<()> {
        let Some(stream) = &mut self.stream else {
            for message in &batch.messages {
                match waiting(stop, &mut || self.socket.send(message)) {
                    // It would never fit, and hold up all lines after it.
                    Err(error) if error.raw_os_error() == Some(libc::EMSGSIZE) => {}
                    sent => drop(sent?),
                }
                pace();
            }
            // A closed port is reported after the datagram that went to it.
            return self.socket.take_error()?.map_or(Ok(()), Err);
        };
        let bytes = batch.messages.concat();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            match waiting(stop, &mut || stream.write(rest))? {
                0 => return Err(ErrorKind::WriteZero.into()),
                count => rest = rest.get(count..).unwrap_or_default(),
            }
        }
        waiting(stop, &mut || stream.flush().map(|()| 0))?;
        let Some(ack) = &batch.ack else {
            return Ok(());
        };
        let (start, mut response, mut buffer) = (Instant::now(), Vec::new(), [0; 256]);
        while !response.ends_with(ack.as_bytes()) {
            let count = waiting(stop, &mut || match start.elapsed() < ACK_TIMEOUT
                && response.len() < 1024
            {
                true => stream.read(&mut buffer),
                false => Ok(0),
            })?;
            if count == 0 {
                return Err(io::Error::other(
                    "the collector did not acknowledge the lines",
                ));
            }
            response.extend(buffer.iter().take(count));
        }
        Ok(())
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

/// Repeats a call for as long as it times out.
fn waiting(stop: &AtomicBool, call: &mut dyn FnMut() -> io::Result<usize>) -> io::Result<usize> {
    loop {
        match call() {
            Err(error) if is_timeout(&error) && !stop.load(Ordering::Relaxed) => {}
            result => return result,
        }
    }
}

/// Tries the addresses of a host, IPv4 first: a datagram to `localhost` must go where collectors usually listen.
fn first<T>(host: &str, connect: fn(SocketAddr) -> io::Result<T>) -> io::Result<T> {
    let mut addresses: Vec<SocketAddr> = host.to_socket_addrs()?.collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let none = Err(io::Error::other("the name has no address"));
    addresses
        .into_iter()
        .fold(none, |result, address| result.or_else(|_| connect(address)))
}

fn tcp(host: &str) -> io::Result<Socket> {
    let socket = Socket::from(first(host, |it| {
        TcpStream::connect_timeout(&it, CONNECT_TIMEOUT)
    })?);
    socket.set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(KEEPALIVE)
            .with_interval(KEEPALIVE),
    )?;
    Ok(socket)
}

fn udp(host: &str) -> io::Result<UdpSocket> {
    first(host, |address| {
        let any = match address {
            SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
            SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
        };
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(address).map(|()| socket)
    })
}
