//! A minimal HTTP client.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use crate::dns;

/// Timeout for connecting, and for each read and write.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a response in bytes.
const MAX_RESPONSE: u64 = 16 << 20;

/// Sends a GET request and returns the response body. Any status other than 2xx is an error.
pub fn get(url: &str) -> Result<Vec<u8>, String> {
    let rest = url
        .strip_prefix("http://")
        .ok_or_else(|| format!("\"{url}\" does not begin with http://"))?;
    let (authority, path) = match rest.find('/') {
        Some(slash) => rest.split_at(slash),
        None => (rest, "/"),
    };
    let (host, port) = host_and_port(authority)?;
    let mut reason = format!("{host} has no address");
    for address in dns::resolve(host)? {
        match ask(SocketAddr::new(address, port), authority, path) {
            Ok(response) => return body(url, response),
            Err(error) => reason = format!("request to {address} port {port} failed: {error}"),
        }
    }
    Err(reason)
}

fn host_and_port(authority: &str) -> Result<(&str, u16), String> {
    let bad = || format!("\"{authority}\" is not HOST or HOST:PORT");
    if let Some(rest) = authority.strip_prefix('[') {
        let (host, rest) = rest.split_once(']').ok_or_else(bad)?;
        let port = rest.strip_prefix(':').map_or(Ok(80), str::parse);
        return Ok((host, port.map_err(|_| bad())?));
    }
    match authority.split_once(':') {
        Some((host, port)) => Ok((host, port.parse().map_err(|_| bad())?)),
        None => Ok((authority, 80)),
    }
}

fn ask(address: SocketAddr, authority: &str, path: &str) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&address, IO_TIMEOUT)?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    let request = format!("GET {path} HTTP/1.0\r\nhost: {authority}\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut response = Vec::new();
    stream.take(MAX_RESPONSE).read_to_end(&mut response)?;
    Ok(response)
}

fn body(url: &str, mut response: Vec<u8>) -> Result<Vec<u8>, String> {
    let end = response
        .windows(4)
        .position(|window| window == b"\r\n\r\n")
        .ok_or_else(|| format!("{url} did not send an HTTP response"))?;
    let body = response.split_off(end + 4);
    let head = String::from_utf8_lossy(&response);
    let status = head.lines().next().unwrap_or_default();
    match status.split(' ').nth(1) {
        Some(code) if code.starts_with('2') => Ok(body),
        _ => Err(format!("{url} answered {status}")),
    }
}

/// Parses `text` as an IP address.
pub fn as_address(text: &str) -> Option<IpAddr> {
    text.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::host_and_port;

    #[test]
    fn authorities_are_parsed() {
        assert_eq!(host_and_port("web"), Ok(("web", 80)));
        assert_eq!(host_and_port("web:8080"), Ok(("web", 8080)));
        assert_eq!(host_and_port("[fd00::1]:81"), Ok(("fd00::1", 81)));
        assert!(host_and_port("web:none").is_err());
    }
}
