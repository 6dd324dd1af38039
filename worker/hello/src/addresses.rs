#![expect(
    unsafe_code,
    reason = "asks the C library for the interfaces' addresses"
)]
//! Addresses of this container.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ptr;

/// Returns all addresses except loopback and IPv6 link-local ones, in the kernel's order.
pub fn own() -> Vec<IpAddr> {
    let mut first: *mut libc::ifaddrs = ptr::null_mut();
    // SAFETY: `getifaddrs` either sets the pointer or returns an error.
    if unsafe { libc::getifaddrs(&raw mut first) } != 0 {
        return Vec::new();
    }
    let mut found = Vec::new();
    let mut next = first;
    // SAFETY: the list is null-terminated and valid until `freeifaddrs`.
    while let Some(interface) = unsafe { next.as_ref() } {
        found.extend(address(interface.ifa_addr));
        next = interface.ifa_next;
    }
    // SAFETY: the pointer came from `getifaddrs`, and no references into the list remain.
    unsafe { libc::freeifaddrs(first) };
    found.retain(|address| !address.is_loopback());
    found
}

fn address(socket: *const libc::sockaddr) -> Option<IpAddr> {
    // SAFETY: the pointer is null or points to a socket address, which starts with its family.
    let family = i32::from(unsafe { socket.as_ref() }?.sa_family);
    match family {
        libc::AF_INET => {
            // SAFETY: an `AF_INET` address is a `sockaddr_in`; it may be unaligned.
            let found = unsafe { ptr::read_unaligned(socket.cast::<libc::sockaddr_in>()) };
            Some(IpAddr::V4(Ipv4Addr::from(u32::from_be(
                found.sin_addr.s_addr,
            ))))
        }
        libc::AF_INET6 => {
            // SAFETY: an `AF_INET6` address is a `sockaddr_in6`; it may be unaligned.
            let found = unsafe { ptr::read_unaligned(socket.cast::<libc::sockaddr_in6>()) };
            let address = Ipv6Addr::from(found.sin6_addr.s6_addr);
            (!address.is_unicast_link_local()).then_some(IpAddr::V6(address))
        }
        _ => None,
    }
}
