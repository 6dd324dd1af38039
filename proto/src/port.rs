//! Parses published ports: `[ADDRESS:][PUBLISHED:]TARGET[/PROTOCOL]`, with ranges. Pure.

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

/// Parses a port mapping. A range yields one entry per port; a published range may have a single target. The published
/// port 0 is none.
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
    let protocol = match protocol {
        "" => "tcp".to_owned(),
        _ => protocol.to_ascii_lowercase(),
    };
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
        .filter(|published| !matches!(*published, "" | "0"))
        .map(range)
        .transpose()?;
    if let Some(published) = &published
        && published.len() != targets.len()
        && targets.len() > 1
    {
        return Err(format!(
            "maps {} published ports to {} target ports; both ranges must be equally long",
            published.len(),
            targets.len()
        ));
    }
    let mut out = Vec::new();
    let count = published
        .as_ref()
        .map_or(targets.len(), ExactSizeIterator::len);
    for target in targets.cycle().take(count) {
        out.push(ParsedPort {
            address: address.clone(),
            published: published.as_mut().and_then(Iterator::next),
            target,
            protocol: protocol.clone(),
        });
    }
    Ok(out)
}

/// How many ports [`ports`] makes of a text, at most.
pub fn count(text: &str) -> usize {
    let ports = text.split('/').next().unwrap_or(text);
    let ranges = ports.rsplit(':').take(2).filter_map(|it| range(it).ok());
    ranges.map(|range| range.len()).max().unwrap_or(0)
}

/// Parses the host address of a port; `None` stands for all addresses.
///
/// # Errors
/// Fails if it is neither an IP address nor a wildcard.
pub fn host_address(text: &str) -> Result<Option<std::net::IpAddr>, String> {
    let text = text.trim_start_matches('[').trim_end_matches(']');
    if is_wildcard_address(text) {
        return Ok(None);
    }
    let address = text
        .parse::<std::net::IpAddr>()
        .map(|address| Some(address.to_canonical()));
    address.map_err(|_| format!("\"{text}\" is not an IP address"))
}

/// Returns whether `address` is a wildcard address.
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
