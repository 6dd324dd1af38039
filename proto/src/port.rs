//! Parses published ports: `[ADDRESS:][PUBLISHED:]TARGET[/PROTOCOL]`, with ranges. Pure.

#[doc(hidden)]
pub use crate::compat::in_port::*;
use std::ops::RangeInclusive;

/// The spellings of the wildcard address.
const WILDCARD_ADDRESSES: [&str; 4] = ["", "0.0.0.0", "::", "*"];

/// Longer than an IPv6 address with two ranges and a protocol.
const MAX_LENGTH: usize = 128;

/// One parsed port mapping.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ParsedPort {
    /// The host address to listen on, without brackets.
    pub address: Option<String>,
    /// The published port on the host.
    pub published: Option<u16>,
    /// The port inside the container.
    pub target: u16,
    /// The protocol as written; `tcp` if omitted.
    pub protocol: String,
}

/// Parses a port mapping. A range yields one entry per port.
///
/// # Errors
/// Returns a message to append to the quoted input, such as `is not a valid port: …`.
pub fn ports(text: &str) -> Result<Vec<ParsedPort>, String> {
    // Each port of a range gets a copy of the address and the protocol.
    if text.len() > MAX_LENGTH {
        return Err(format!(
            "is not a valid port: it is longer than {MAX_LENGTH} bytes"
        ));
    }
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (outside, target) = match ports.rsplit_once(':') {
        Some((outside, target)) => (Some(outside), target),
        None => (None, ports),
    };
    let (address, published) = match outside.map(|outside| (outside, outside.rsplit_once(':'))) {
        None => (None, None),
        Some((_, Some((address, published)))) => (Some(address), Some(published)),
        Some((published, None)) => (None, Some(published)),
    };
    let address = address.map(|address| {
        address
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned()
    });
    let targets = range(target)?;
    let mut published = published
        .filter(|published| !published.is_empty())
        .map(range)
        .transpose()?;
    if let Some(published) = &published
        && published.len() != targets.len()
    {
        return Err(format!(
            "maps {} published ports to {} target ports; both ranges must be equally long",
            published.len(),
            targets.len()
        ));
    }
    let mut out = Vec::new();
    for target in targets {
        out.push(ParsedPort {
            address: address.clone(),
            published: published.as_mut().and_then(Iterator::next),
            target,
            protocol: protocol.to_owned(),
        });
    }
    Ok(out)
}

/// How many ports [`ports`] makes of a text, at most.
pub fn count(text: &str) -> usize {
    let ports = text.split('/').next().unwrap_or(text);
    let target = ports.rsplit(':').next().unwrap_or(ports);
    range(target).map_or(0, |range| range.len())
}

/// Returns whether `address` is a wildcard address. Services always publish their ports on all addresses.
pub fn is_wildcard_address(address: &str) -> bool {
    WILDCARD_ADDRESSES.contains(&address)
}

fn range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let port = |text: &str| {
        text.parse::<u16>()
            .ok()
            .filter(|port| *port > 0)
            .ok_or_else(|| {
                format!(
                    "is not a valid port: \"{text}\" is not a number from 1 to 65535; use \
                     [PUBLISHED:]TARGET[/PROTOCOL]"
                )
            })
    };
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (port(first)?, port(last)?);
    if last < first {
        return Err(format!("is a range that ends before it begins: \"{text}\""));
    }
    Ok(first..=last)
}
