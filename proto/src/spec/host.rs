//! The address of an extra /etc/hosts entry. Pure.

use std::net::{IpAddr, Ipv6Addr};

/// Stands for `host-gateway`, which each node replaces by its own address. It lies in the discard-only block of
/// RFC 6666, so no real host has it.
pub const GATEWAY: IpAddr = IpAddr::V6(Ipv6Addr::new(
    0x100, 0, 0, 0, 0x686f, 0x7374, 0x2d67, 0x7700,
));
const GATEWAY_TEXT: &str = "host-gateway";

/// Parses an IP address or `host-gateway`.
pub fn parse_address(text: &str) -> Option<IpAddr> {
    match text {
        GATEWAY_TEXT => Some(GATEWAY),
        _ => text.parse().ok(),
    }
}

/// Formats an address in the syntax of [`parse_address`].
pub fn address_text(address: IpAddr) -> String {
    match address {
        GATEWAY => GATEWAY_TEXT.to_owned(),
        _ => address.to_string(),
    }
}
