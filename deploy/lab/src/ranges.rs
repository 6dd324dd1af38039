//! Chooses the /24 of a lab's switch. Pure: the caller supplies the ranges in use.
//!
//! The switch has its own namespace, so an overlapping range would work, but one that the host does not route keeps
//! addresses unambiguous for the user. Overlay networks use 10.0.0.0/8.

use std::net::Ipv4Addr;

use procfs_core::net::RouteEntry;

/// The third octets of 192.168.x.0/24 that labs use.
const THIRD_OCTETS: std::ops::RangeInclusive<u8> = 200..=249;

/// Returns the first third octet that neither a route nor another lab uses. The default route does not count.
pub(crate) fn choose(routes: &[RouteEntry], taken: &[u8]) -> Option<u8> {
    THIRD_OCTETS.into_iter().find(|third| {
        let network = address(*third, 0).to_bits();
        let clash = |route: &RouteEntry| {
            let mask = route.mask.to_bits() & 0xffff_ff00;
            mask != 0 && network & mask == route.destination.to_bits() & mask
        };
        !taken.contains(third) && !routes.iter().any(clash)
    })
}

/// Returns an address in that range.
pub(crate) fn address(third: u8, last: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 168, third, last)
}

#[cfg(test)]
mod tests {
    use procfs_core::FromRead;
    use procfs_core::net::RouteEntries;

    use super::*;

    const HEAD: &str = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n";

    fn routes(text: &str) -> Vec<RouteEntry> {
        RouteEntries::from_read(text.as_bytes()).unwrap().0
    }

    #[test]
    fn a_routed_range_is_skipped() {
        let text = format!(
            "{HEAD}eth0 00000000 010200C0 0003 0 0 0 00000000 0 0 0\nbr0 00C8A8C0 00000000 0001 0 0 0 00FFFFFF 0 0 0\n"
        );
        assert_eq!(choose(&routes(&text), &[201]), Some(202));
    }

    #[test]
    fn a_wide_route_occupies_every_range() {
        let text = format!("{HEAD}tun0 0000A8C0 00000000 0001 0 0 0 0000FFFF 0 0 0\n");
        assert_eq!(choose(&routes(&text), &[]), None);
    }

    #[test]
    fn a_host_route_occupies_its_range() {
        let text = format!("{HEAD}tun0 05C8A8C0 00000000 0001 0 0 0 FFFFFFFF 0 0 0\n");
        assert_eq!(choose(&routes(&text), &[]), Some(201));
    }
}
