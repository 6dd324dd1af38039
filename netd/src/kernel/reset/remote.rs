//! Resets the clients of published ports.
//!
//! A reset needs the exact sequence number, which only the client knows. It tells that in response to a SYN (RFC 5961,
//! section 4). The kernel does not reset that response, because the socket that holds the port drops it.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};

use super::{Connection, TCP};
use crate::kernel::packet::checksum;
use crate::names::MARK;

const ATTEMPTS: usize = 3;
/// The time for a client to respond.
const RESPONSE_TIME: Duration = Duration::from_secs(1);
/// The responses to so many SYNs fit into the socket's buffer. They are read before the next are sent.
const BATCH: usize = 64;
const BATCH_PAUSE: Duration = Duration::from_millis(10);

const HEADER_LEN: u8 = 20;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

struct Resetter {
    raw: Socket,
    waiting: BTreeSet<Connection>,
}

/// Resets the connections to one address of this node in the background, so that no view waits for a client.
pub(super) fn start(address: Ipv4Addr, waiting: BTreeSet<Connection>) -> io::Result<()> {
    let raw = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::TCP))?;
    match raw.bind(&SocketAddrV4::new(address, 0).into()) {
        // They did not go to a published port.
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => return Ok(()),
        bound => bound?,
    }
    // A client may be a container on this node.
    raw.set_mark(MARK)?;
    raw.set_read_timeout(Some(BATCH_PAUSE))?;
    raw.set_write_timeout(Some(BATCH_PAUSE))?;

    let resetter = Resetter { raw, waiting };
    std::thread::Builder::new()
        .spawn(|| resetter.run())
        .map(drop)
}

impl Resetter {
    fn run(mut self) {
        for _ in 0..ATTEMPTS {
            for batch in Vec::from_iter(self.waiting.iter().copied()).chunks(BATCH) {
                for &connection in batch {
                    self.send(connection, SYN, [0; 4]);
                }
                self.reset_responders(BATCH_PAUSE);
            }
            self.reset_responders(RESPONSE_TIME);
        }
    }

    fn reset_responders(&mut self, time: Duration) {
        let started = Instant::now();
        let mut packet = [0; 80];
        while !self.waiting.is_empty() && started.elapsed() < time {
            if let Ok(length) = self.raw.read(&mut packet)
                && let Some((connection, expected)) = acknowledgement(&packet[..length])
                && self.waiting.remove(&connection)
            {
                self.send(connection, RST, expected);
            }
        }
    }

    fn send(&self, Connection { client, server }: Connection, flags: u8, sequence: [u8; 4]) {
        let mut segment = [0; HEADER_LEN as usize];
        segment[..2].copy_from_slice(&server.port().to_be_bytes());
        segment[2..4].copy_from_slice(&client.port().to_be_bytes());
        segment[4..8].copy_from_slice(&sequence);
        segment[12..16].copy_from_slice(&[HEADER_LEN << 2, flags, 0xff, 0xff]);
        let pseudo_header = [
            server.ip().octets(),
            client.ip().octets(),
            [0, TCP, 0, HEADER_LEN],
        ];
        let sum = checksum(&[pseudo_header.as_flattened(), &segment].concat());
        segment[16..18].copy_from_slice(&sum);

        if let Err(error) = self
            .raw
            .send_to(&segment, &SocketAddrV4::new(*client.ip(), 0).into())
        {
            tracing::debug!(%client, %error, "cannot reset a connection");
        }
    }
}

/// Returns the connection of an IPv4 packet with an ACK, and the sequence number that its sender expects.
fn acknowledgement(packet: &[u8]) -> Option<(Connection, [u8; 4])> {
    let segment = packet.get(usize::from(packet.first()? & 0x0f) * 4..)?;
    let end = |address_at: usize, port_at: usize| {
        let address: [u8; 4] = *packet.get(address_at..)?.first_chunk()?;
        let port = u16::from_be_bytes(*segment.get(port_at..)?.first_chunk()?);
        Some(SocketAddrV4::new(address.into(), port))
    };

    let connection = Connection {
        client: end(12, 0)?,
        server: end(16, 2)?,
    };
    let expected = *segment.get(8..)?.first_chunk()?;
    (segment.get(13)? & ACK != 0).then_some((connection, expected))
}
