//! Minimal DNS and HTTP clients, since the machine may have neither `dig` nor `curl`. They use the network namespace of
//! the calling thread.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, bail};

/// The DNS resolver address inside every container.
const RESOLVER: (Ipv4Addr, u16) = (Ipv4Addr::new(127, 0, 0, 11), 53);
const TIMEOUT: Duration = Duration::from_secs(2);
/// Larger than any response of the built-in image.
const MAX_RESPONSE_BYTES: u64 = 64 * 1024;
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
    let (head, body) = response
        .split_once("\r\n\r\n")
        .context("the response is not HTTP")?;
    let status = head.lines().next().unwrap_or_default();
    if status.split(' ').nth(1) == Some("200") {
        return Ok(body.to_owned());
    }
    bail!("unexpected HTTP status: {status}")
}

/// Resolves a name to its first address, using the container's resolver.
///
/// # Errors
/// Fails if the resolver does not respond or has no address for the name.
pub fn resolve(name: &str) -> anyhow::Result<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket
        .send_to(&dns_query(name)?, RESOLVER)
        .context("ask 127.0.0.11")?;
    let mut response = [0; 1500];
    let (length, _) = socket
        .recv_from(&mut response)
        .context("no response from 127.0.0.11")?;
    first_address(response.get(..length).unwrap_or_default())
        .with_context(|| format!("127.0.0.11 has no address for {name}"))
}

/// Builds a DNS query for type A, class IN (RFC 1035, 4.1).
fn dns_query(name: &str) -> anyhow::Result<Vec<u8>> {
    let mut message = QUERY_ID.to_be_bytes().to_vec();
    // Recursion desired; one question, no other records.
    message.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    for label in name.split('.') {
        message.push(u8::try_from(label.len())?);
        message.extend(label.as_bytes());
    }
    message.extend([0, 0, 1, 0, 1]);
    Ok(message)
}

/// Returns the first A record in the answer section.
fn first_address(message: &[u8]) -> Option<Ipv4Addr> {
    let word = |at: usize| {
        Some(u16::from_be_bytes([
            *message.get(at)?,
            *message.get(at + 1)?,
        ]))
    };
    let answers = word(6)?;
    // Skip the question section: name, type and class.
    let mut at = after_name(message, 12)? + 4;
    for _ in 0..answers {
        let record = after_name(message, at)?;
        let length = usize::from(word(record + 8)?);
        if word(record)? == 1 && length == 4 {
            let bytes: [u8; 4] = message.get(record + 10..record + 14)?.try_into().ok()?;
            return Some(Ipv4Addr::from(bytes));
        }
        at = record + 10 + length;
    }
    None
}

/// Returns the offset after a name, which ends with the root label or a compression pointer.
fn after_name(message: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *message.get(at)? {
            0 => return Some(at + 1),
            length if length >= 0xc0 => return Some(at + 2),
            length => at += usize::from(length) + 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_address_of_an_answer_is_found() {
        let mut message = dns_query("web").unwrap();
        message[7] = 2;
        message.extend([0xc0, 12, 0, 5, 0, 1, 0, 0, 0, 9, 0, 2, 0xc0, 12]);
        message.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 10, 0, 1, 2]);
        assert_eq!(first_address(&message), Some(Ipv4Addr::new(10, 0, 1, 2)));
    }

    #[test]
    fn a_truncated_response_gives_nothing() {
        let mut message = dns_query("web").unwrap();
        message[7] = 1;
        message.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 10, 0]);
        assert_eq!(first_address(&message), None);
    }
}
