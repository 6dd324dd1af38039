//! The addresses of this node: its public ones, and whether it still has the one that it joined with.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use skep_proto::channel::has_address;
use skep_proto::encryption::is_public;
use skep_proto::node::ADDRESSES_LABEL;

use crate::agent::db::Db;

/// A listing of the addresses includes all interfaces, of which each task has one.
const LISTING_INTERVAL: Duration = Duration::from_secs(10);
/// Limits the size of the node's description.
const MAX_REPORTED: usize = 32;

/// The public addresses of this machine, as last listed.
#[derive(Default)]
pub(crate) struct PublicAddresses {
    list: String,
    listed_at: Option<Instant>,
}

impl PublicAddresses {
    /// Returns the engine labels with the one that lists them.
    pub(super) fn add_to(
        &mut self,
        mut labels: BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        let is_due = |time: Instant| time.elapsed() >= LISTING_INTERVAL;
        if self.listed_at.is_none_or(is_due)
            && let Ok(all) = skep_machine::address::candidates()
        {
            let all = BTreeSet::from_iter(all.iter().map(|candidate| candidate.address));
            let public = all.iter().filter(|address| is_public(**address));
            self.list = Vec::from_iter(public.take(MAX_REPORTED).map(IpAddr::to_string)).join(",");
            self.listed_at = Some(Instant::now());
        }
        if !self.list.is_empty() {
            labels.insert(ADDRESSES_LABEL.to_owned(), self.list.clone());
        }
        labels
    }
}

/// A hardware address.
pub type Mac = [u8; 6];

/// How other nodes reach this one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OwnAddress {
    /// The advertise address.
    pub advertise: SocketAddr,
    /// That address belongs to a NAT gateway, so the machine is not expected to have it.
    pub nat: bool,
    /// The interface that has had that address. A clone of the machine has another.
    pub interface: Option<Mac>,
    /// The address for overlay traffic, if that is not the advertise address.
    pub data_path: Option<IpAddr>,
}

impl OwnAddress {
    /// Returns whether the machine lacks an advertise address that it should have.
    pub fn is_gone(&self) -> bool {
        !self.nat && !has_address(self.advertise.ip())
    }

    /// Returns whether the interface of the advertise address is there and configured.
    pub(super) fn has_interface(&self) -> bool {
        let is_usable = |address: IpAddr| match (address, self.advertise) {
            (IpAddr::V4(address), SocketAddr::V4(_)) => !address.is_link_local(),
            (IpAddr::V6(address), SocketAddr::V6(_)) => !address.is_unicast_link_local(),
            _ => false,
        };
        let mut all = interfaces().into_iter();
        all.any(|(mac, address)| Some(mac) == self.interface && is_usable(address))
    }
}

/// Returns the hardware address of the interface that has `address`, unless that is a tunnel or loopback.
pub fn interface_of(address: IpAddr) -> Option<Mac> {
    let found = interfaces().into_iter().find(|(_, it)| *it == address);
    found.map(|(mac, _)| mac)
}

/// Returns each IP address of this machine with the hardware address of its interface.
fn interfaces() -> Vec<(Mac, IpAddr)> {
    let all: Vec<InterfaceAddress> = getifaddrs().into_iter().flatten().collect();
    let mac = |label: &str| {
        // An alias is labelled like `eth0:1`.
        let name = label.split(':').next();
        let mut own = all.iter().filter(|it| Some(&*it.interface_name) == name);
        let link = own.find_map(|it| it.address?.as_link_addr().copied())?;
        link.addr()
            .filter(|mac| link.halen() == 6 && *mac != [0; 6])
    };
    let entry = |it: &InterfaceAddress| {
        let address = it.address?;
        let v4 = address.as_sockaddr_in().map(|it| IpAddr::V4(it.ip()));
        let ip = v4.or(address.as_sockaddr_in6().map(|it| IpAddr::V6(it.ip())))?;
        Some((mac(&it.interface_name)?, ip))
    };
    all.iter().filter_map(entry).collect()
}

/// Returns whether this node must be reached at its current source address instead of `joined`, the address it joined
/// with. Once true it stays true: managers have forgotten the old address and would not find the machine there again.
pub(super) async fn has_moved(joined: IpAddr, db: &Db) -> bool {
    let held = db.clone();
    let known = skep_runtime::blocking::spawn(move || held.has_moved()).await;
    if matches!(known, Ok(Ok(true))) {
        return true;
    }
    let moved = !has_address(joined);
    if moved && let Err(error) = db.keep_moved().await {
        tracing::warn!(%error, "cannot record the address change; this node will be unreachable if it gets its original address back");
    }
    moved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_is_gone_is_noticed() {
        assert!(has_address([127, 0, 0, 1].into()));
        assert!(!has_address([192, 0, 2, 1].into()));
    }

    #[tokio::test]
    async fn a_restored_address_is_used_again() {
        let directory = tempfile::tempdir().unwrap();
        let db = Db::open(directory.path()).unwrap();
        let (here, gone): (IpAddr, IpAddr) = ([127, 0, 0, 1].into(), [192, 0, 2, 1].into());
        assert!(!has_moved(here, &db).await);
        assert!(has_moved(gone, &db).await);
        assert!(has_moved(here, &db).await, "managers know another one");
    }
}
