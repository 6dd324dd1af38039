//! Reads the header of the PROXY protocol, in version 1 or 2, and no byte beyond it.

use std::io;
use std::net::IpAddr;

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

const V2_SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// With its line end.
const MAX_V1_BYTES: usize = 107;
/// The version and the command.
const V2_LOCAL: u8 = 0x20;
const V2_PROXY: u8 = 0x21;

fn invalid() -> io::Error {
    io::Error::other("no valid header of the PROXY protocol")
}

/// Returns the client's address, or `None` for a connection of the load balancer itself.
pub(crate) async fn read(stream: &mut TcpStream) -> io::Result<Option<IpAddr>> {
    let mut start = [0; V2_SIGNATURE.len()];
    stream.read_exact(&mut start).await?;
    if start == V2_SIGNATURE {
        let [command, family] = stream.read_u16().await?.to_be_bytes();
        let mut rest = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut rest).await?;
        return binary(command, family, &rest);
    }

    let mut line = start.to_vec();
    while !line.ends_with(b"\r\n") {
        if !line.starts_with(b"PROXY ") || line.len() == MAX_V1_BYTES {
            return Err(invalid());
        }
        line.push(stream.read_u8().await?);
    }
    text(str::from_utf8(&line[..line.len() - 2]).map_err(|_| invalid())?)
}

fn binary(command: u8, family: u8, rest: &[u8]) -> io::Result<Option<IpAddr>> {
    // Two addresses and two ports come first.
    let source = match (command, family) {
        (V2_PROXY, 0x11) if rest.len() >= 12 => rest.first_chunk::<4>().copied().map(IpAddr::from),
        (V2_PROXY, 0x21) if rest.len() >= 36 => rest.first_chunk::<16>().copied().map(IpAddr::from),
        (V2_LOCAL, _) | (V2_PROXY, 0x00 | 0x12 | 0x22 | 0x31 | 0x32) => None,
        _ => return Err(invalid()),
    };
    Ok(source)
}

fn text(line: &str) -> io::Result<Option<IpAddr>> {
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["PROXY", "UNKNOWN", ..] => Ok(None),
        [
            "PROXY",
            family @ ("TCP4" | "TCP6"),
            source,
            destination,
            from,
            to,
        ] => {
            let address = |text: &str| {
                let address = text.parse::<IpAddr>().ok();
                address.filter(|address| address.is_ipv4() == (family == "TCP4"))
            };
            let is_valid = address(destination).is_some()
                && [from, to].iter().all(|port| port.parse::<u16>().is_ok());
            address(source)
                .filter(|_| is_valid)
                .map(Some)
                .ok_or_else(invalid)
        }
        _ => Err(invalid()),
    }
}
