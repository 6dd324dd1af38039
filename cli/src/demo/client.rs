//! Minimal DNS and HTTP clients, since the machine may have neither `dig` nor `curl`. They use the network namespace of
//! the calling thread.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RData, RecordType};

/// The DNS resolver address inside every container.
const RESOLVER: (Ipv4Addr, u16) = (Ipv4Addr::new(127, 0, 0, 11), 53);
const TIMEOUT: Duration = Duration::from_secs(2);
/// Larger than any response of the built-in image.
const MAX_RESPONSE_BYTES: u64 = 64 * 1024;
/// More than any server of the demo sends.
const MAX_HEADERS: usize = 64;
const QUERY_ID: u16 = 0x5bee;

/// Returns the body of `GET /`.
///
/// # Errors
/// Fails on a timeout or a status other than 200.
pub fn get(at: SocketAddr) -> anyhow::Result<String> {
    let mut stream = TcpStream::connect_timeout(&at, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    write!(
        stream,
        "GET / HTTP/1.1\r\nHost: {at}\r\nConnection: close\r\n\r\n"
    )?;
    let mut response = String::new();
    stream
        .take(MAX_RESPONSE_BYTES)
        .read_to_string(&mut response)?;

    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut head = httparse::Response::new(&mut headers);
    let Ok(httparse::Status::Complete(head_bytes)) = head.parse(response.as_bytes()) else {
        bail!("the response is not HTTP");
    };
    let status = head.code.unwrap_or_default();
    ensure!(status == 200, "unexpected HTTP status: {status}");
    Ok(response.split_off(head_bytes))
}

/// Resolves a name to its first address, using the container's resolver.
///
/// # Errors
/// Fails if the resolver does not respond or has no address for the name.
pub fn resolve(name: &str) -> anyhow::Result<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_read_timeout(Some(TIMEOUT))?;

    let mut query = Message::new(QUERY_ID, MessageType::Query, OpCode::Query);
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(Name::from_ascii(name)?, RecordType::A));
    socket
        .send_to(&query.to_vec()?, RESOLVER)
        .context("ask 127.0.0.11")?;

    let mut response = [0; 1500];
    let (length, _) = socket
        .recv_from(&mut response)
        .context("no response from 127.0.0.11")?;
    let response = Message::from_vec(response.get(..length).unwrap_or_default())?;
    let first = response
        .answers
        .iter()
        .find_map(|record| match record.data {
            RData::A(address) => Some(address.0),
            _ => None,
        });
    first.with_context(|| format!("127.0.0.11 has no address for {name}"))
}
