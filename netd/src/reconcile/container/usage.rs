//! The bridge ports and egress addresses in use, so that an attachment need not visit the other containers.
//!
//! Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::{Ipv4AddrRange, Ipv4Net};
use skep_proto::ids::NetworkId;

use crate::record::Record;

/// An index of the records of all attached containers.
#[derive(Default)]
pub(crate) struct Usage {
    /// The number of dedicated ports of each network's bridge. `None` is the egress bridge.
    ports: BTreeMap<Option<NetworkId>, usize>,
    addresses: BTreeSet<Ipv4Addr>,
    last_address: Option<Ipv4Addr>,
}

fn dedicated_ports(record: &Record) -> impl Iterator<Item = Option<NetworkId>> {
    let endpoints = record.plugs.iter().filter(|it| !it.shared);
    let has_egress_port = record.way_out.is_some() && !record.shared_egress;
    endpoints
        .map(|it| Some(it.network))
        .chain(has_egress_port.then_some(None))
}

impl Usage {
    pub(crate) fn add(&mut self, record: &Record) {
        self.addresses.extend(record.way_out);
        for bridge in dedicated_ports(record) {
            *self.ports.entry(bridge).or_default() += 1;
        }
    }

    pub(crate) fn remove(&mut self, record: &Record) {
        if let Some(address) = &record.way_out {
            self.addresses.remove(address);
        }
        for bridge in dedicated_ports(record) {
            if let Some(count @ 2..) = self.ports.remove(&bridge) {
                self.ports.insert(bridge, count - 1);
            }
        }
    }

    /// Puts an interface on the shared port if its bridge has `dedicated` ports for single containers already. Frames
    /// reach a MAC that a user chose only through a dedicated port, and so do the containers of the default bridge each
    /// other, which get three times as many.
    pub(crate) fn choose_ports(&self, record: &mut Record, dedicated: usize) {
        let count = |bridge| self.ports.get(&bridge).copied().unwrap_or(0);
        for endpoint in &mut record.plugs {
            endpoint.shared = endpoint.mac.is_none() && count(Some(endpoint.network)) >= dedicated;
        }
        let limit = dedicated.saturating_mul(if record.default_bridge { 3 } else { 1 });
        record.shared_egress = record.egress_mac.is_none() && count(None) >= limit;
    }

    /// Returns the next free address after the last allocated one, so that a freed address is not reused at once.
    pub(crate) fn free_address(&mut self, pool: Ipv4Net, gateway: Ipv4Addr) -> Option<Ipv4Addr> {
        let last = self
            .last_address
            .filter(|it| pool.contains(it))
            .unwrap_or(gateway);
        let behind = Ipv4AddrRange::new(last, pool.hosts().next_back()?).filter(|it| *it != last);
        let found = behind
            .chain(pool.hosts())
            .find(|it| *it != gateway && !self.addresses.contains(it));
        self.last_address = found.or(self.last_address);
        found
    }
}

#[cfg(test)]
mod tests {
    use crate::reconcile::container::usage::*;

    fn attach(usage: &mut Usage) -> Option<Record> {
        let mut record = Record::new(Vec::new(), true, Vec::new());
        usage.choose_ports(&mut record, 2);
        let pool = "10.0.0.0/29".parse().unwrap();
        record.way_out = Some(usage.free_address(pool, Ipv4Addr::new(10, 0, 0, 1))?);
        usage.add(&record);
        Some(record)
    }

    #[test]
    fn a_freed_port_is_reused_first_and_a_freed_address_last() {
        let mut usage = Usage::default();
        let [first, ..] = [(); 3].map(|()| attach(&mut usage).unwrap());
        usage.remove(&first);
        let rest = std::iter::from_fn(|| attach(&mut usage));
        let rest: Vec<_> = rest
            .map(|it| (it.way_out.unwrap().octets()[3], it.shared_egress))
            .collect();
        assert_eq!(rest, [(5, false), (6, true), (2, true)]);
    }
}
