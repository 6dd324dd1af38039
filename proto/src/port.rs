//! Published ports as users write them: `[ADDRESS:][PUBLISHED:]TARGET[/PROTOCOL]`, with ranges. Pure.

use std::ops::RangeInclusive;

/// What stands for every address of a machine.
const EVERYWHERE: [&str; 4] = ["", "0.0.0.0", "::", "*"];

/// Longer than an IPv6 address with two ranges and a protocol.
const MAX_LENGTH: usize = 128;

/// One of the ports that were written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Written {
    /// Where it is to be open, without brackets.
    pub address: Option<String>,
    /// The port outside.
    pub published: Option<u16>,
    /// The port inside the container.
    pub target: u16,
    /// As it was written, `tcp` where it was not.
    pub protocol: String,
}

/// Reads what was written; a range is as many ports.
///
/// # Errors
/// What is wrong with it, to be said behind the text: `is no port: …`.
pub fn ports(text: &str) -> Result<Vec<Written>, String> {
    // Each port of a range gets a copy of the address and the protocol.
    if text.len() > MAX_LENGTH {
        return Err(format!("is no port: it is longer than {MAX_LENGTH} bytes"));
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
            "publishes {} ports for {} inside; both ranges must be equally long",
            published.len(),
            targets.len()
        ));
    }
    let mut out = Vec::new();
    for target in targets {
        out.push(Written {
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

/// Whether a port at this address is open on every address of its machine, as all ports of services are.
pub fn is_everywhere(address: &str) -> bool {
    EVERYWHERE.contains(&address)
}

fn range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let port = |text: &str| {
        text.parse::<u16>()
            .ok()
            .filter(|port| *port > 0)
            .ok_or_else(|| {
                format!(
                    "is no port: \"{text}\" is not a number from 1 to 65535; \
                         write [PUBLISHED:]TARGET[/PROTOCOL]"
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
