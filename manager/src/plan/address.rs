//! Finds a free address on a network, least recently used first. Pure.

use std::net::Ipv4Addr;

use skep_proto::ids::NetworkId;
use skep_proto::network::Network;

use crate::state::State;

/// Returns the next free address after the one allocated last, or `None` if all are in use.
pub(super) fn free(state: &State, network: NetworkId) -> Option<Ipv4Addr> {
    free_beside(state, network, &[])
}

/// Like [`free`], but also excludes `chosen`.
pub(crate) fn free_beside(
    state: &State,
    network: NetworkId,
    chosen: &[Ipv4Addr],
) -> Option<Ipv4Addr> {
    let network = state.network(network)?;
    // A silent node would send the requests for one service to another.
    let is_stale = |address| {
        state
            .conditions()
            .any(|(_, condition)| condition.stale_addresses.contains(&address))
    };
    next(state, network, &|address| {
        chosen.contains(&address) || is_stale(address)
    })
    .or_else(|| next(state, network, &|address| chosen.contains(&address)))
}

fn next(
    state: &State,
    network: &Network,
    is_excluded: &dyn Fn(Ipv4Addr) -> bool,
) -> Option<Ipv4Addr> {
    let (first, last) = ends(network)?;
    let begin = u32::from(network.last_given).checked_add(1)?;
    let begin = if (first..=last).contains(&begin) {
        begin
    } else {
        first
    };
    gap(state, network, (begin, last), is_excluded).or_else(|| {
        let before = begin.checked_sub(1)?;
        gap(state, network, (first, before), is_excluded)
    })
}

/// Returns the first free address in a range. Iterates over the allocated addresses, because looking up each address is
/// many times slower on a large, nearly full network.
fn gap(
    state: &State,
    network: &Network,
    (first, last): (u32, u32),
    is_excluded: &dyn Fn(Ipv4Addr) -> bool,
) -> Option<Ipv4Addr> {
    let held = state.addresses_from(network.id, Ipv4Addr::from(first));
    let mut held = held.map(|(address, _)| address).peekable();
    (first..=last).map(Ipv4Addr::from).find(|address| {
        while held.next_if(|one| one < address).is_some() {}
        let taken = held.next_if_eq(address).is_some();
        !taken && *address != network.gateway && !is_excluded(*address)
    })
}

/// Returns the first and last address that may be allocated.
fn ends(network: &Network) -> Option<(u32, u32)> {
    let range = network.spec.ip_range.unwrap_or(network.subnet);
    let first = u32::from(network.subnet.network())
        .checked_add(1)?
        .max(range.network().into());
    let last = u32::from(network.subnet.broadcast())
        .checked_sub(1)?
        .min(range.broadcast().into());
    (first <= last).then_some((first, last))
}
