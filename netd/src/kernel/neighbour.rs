//! FDB and neighbour entries. They are static: the kernel learns none.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_REPLACE, NetlinkMessage, NetlinkPayload};

use super::socket::{Handle, change, dump};
use crate::ipv6::Ipv6Neighbour;
use crate::names::Mac;
use crate::step::{Forwarding, NamespaceSnapshot, Neighbour, Step};

const PUT: u16 = NLM_F_CREATE | NLM_F_REPLACE;
/// This suits both bridge and VXLAN. A bridge treats a permanent entry as its own address.
const STATIC: NeighbourState = NeighbourState::NoArp.union(NeighbourState::Reachable);

/// What a notification says about an entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EntryChange {
    PutForwarding(Mac, Option<IpAddr>),
    DropForwarding(Mac),
    PutNeighbour(IpAddr, Mac),
    DropNeighbour(IpAddr),
}

impl EntryChange {
    /// Returns the notifications that a step causes.
    pub(super) fn of(step: &Step) -> Vec<Self> {
        match step {
            Step::PutForwarding(entry) => [None, entry.remote]
                .map(|remote| Self::PutForwarding(entry.mac, remote))
                .into(),
            Step::DropForwarding(entry) => vec![Self::DropForwarding(entry.mac)],
            Step::PutNeighbour(entry) => vec![Self::PutNeighbour(entry.address.into(), entry.mac)],
            Step::DropNeighbour(entry) => vec![Self::DropNeighbour(entry.address.into())],
            Step::PutIpv6Neighbour(entry) => {
                vec![Self::PutNeighbour(entry.address.into(), entry.mac)]
            }
            Step::DropIpv6Neighbour(entry) => vec![Self::DropNeighbour(entry.address.into())],
            _ => Vec::new(),
        }
    }

    pub(super) fn parse(message: &[u8]) -> Option<Self> {
        let (is_put, entry) = match NetlinkMessage::deserialize(message).ok()?.payload {
            NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewNeighbour(entry)) => (true, entry),
            NetlinkPayload::InnerMessage(RouteNetlinkMessage::DelNeighbour(entry)) => {
                (false, entry)
            }
            _ => return None,
        };
        let (mac, address) = parts(&entry);
        Some(match (entry.header.family, is_put) {
            (AddressFamily::Bridge, true) => Self::PutForwarding(mac?, address),
            (AddressFamily::Bridge, false) => Self::DropForwarding(mac?),
            (_, true) => Self::PutNeighbour(address?, mac?),
            (_, false) => Self::DropNeighbour(address?),
        })
    }
}

pub(super) async fn put_forwarding(
    handle: &Handle,
    index: u32,
    entry: &Forwarding,
) -> io::Result<()> {
    change(
        handle,
        RouteNetlinkMessage::NewNeighbour(forwarding(index, entry)),
        PUT,
    )
    .await
}

pub(super) async fn drop_forwarding(
    handle: &Handle,
    index: u32,
    entry: &Forwarding,
) -> io::Result<()> {
    // The kernel would skip the tunnel's entry if the bridge's is missing, so each has its own request.
    let both = forwarding(index, entry);
    for owner in [NeighbourFlags::Controller, NeighbourFlags::Own] {
        if both.header.flags.contains(owner) {
            let mut one = both.clone();
            one.header.flags = owner;
            ignore_missing(change(handle, RouteNetlinkMessage::DelNeighbour(one), 0).await)?;
        }
    }
    Ok(())
}

pub(super) async fn put(handle: &Handle, index: u32, address: IpAddr, mac: Mac) -> io::Result<()> {
    let message = RouteNetlinkMessage::NewNeighbour(neighbour(index, address, mac));
    change(handle, message, PUT).await
}

pub(super) async fn drop(handle: &Handle, index: u32, address: IpAddr, mac: Mac) -> io::Result<()> {
    let message = RouteNetlinkMessage::DelNeighbour(neighbour(index, address, mac));
    ignore_missing(change(handle, message, 0).await)
}

/// Permanent ARP entries.
pub(super) async fn list(
    handle: &Handle,
    names: &BTreeMap<u32, String>,
) -> io::Result<BTreeSet<Neighbour>> {
    let all = dump_family(handle, AddressFamily::Inet).await?;
    let entries = all
        .iter()
        .filter_map(|entry| match permanent(entry, names)? {
            (dev, IpAddr::V4(address), mac) => Some(Neighbour { dev, address, mac }),
            (_, IpAddr::V6(_), _) => None,
        });
    Ok(entries.collect())
}

/// Permanent IPv6 neighbour entries.
pub(super) async fn list_ipv6(
    handle: &Handle,
    names: &BTreeMap<u32, String>,
) -> io::Result<BTreeSet<Ipv6Neighbour>> {
    let all = dump_family(handle, AddressFamily::Inet6).await?;
    let entries = all
        .iter()
        .filter_map(|entry| match permanent(entry, names)? {
            (dev, IpAddr::V6(address), mac) => Some(Ipv6Neighbour { dev, address, mac }),
            (_, IpAddr::V4(_), _) => None,
        });
    Ok(entries.collect())
}

/// Returns the device, the address and the MAC of a permanent entry.
fn permanent(
    entry: &NeighbourMessage,
    names: &BTreeMap<u32, String>,
) -> Option<(String, IpAddr, Mac)> {
    if entry.header.state != NeighbourState::Permanent {
        return None;
    }
    let (mac, address) = parts(entry);
    Some((names.get(&entry.header.ifindex)?.clone(), address?, mac?))
}

/// Returns the addresses of all ARP entries, in any state.
pub(super) async fn addresses(handle: &Handle) -> io::Result<BTreeSet<Ipv4Addr>> {
    let all = dump_family(handle, AddressFamily::Inet).await?;
    Ok(all.iter().filter_map(address_of).collect())
}

pub(super) fn address_of(entry: &NeighbourMessage) -> Option<Ipv4Addr> {
    match parts(entry).1? {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// Adds the FDB entries that point to a VTEP, and the static ones of bridges, to a snapshot.
pub(super) async fn list_forwarding(
    handle: &Handle,
    names: &BTreeMap<u32, String>,
    seen: &mut NamespaceSnapshot,
) -> io::Result<()> {
    for entry in dump_family(handle, AddressFamily::Bridge).await? {
        let (Some(dev), (Some(mac), remote)) =
            (names.get(&entry.header.ifindex).cloned(), parts(&entry))
        else {
            continue;
        };
        if remote.is_some() {
            seen.forwarding.insert(Forwarding { dev, mac, remote });
        } else if entry.header.state == NeighbourState::NoArp {
            seen.bridged.insert((dev, mac));
        }
    }
    Ok(())
}

async fn dump_family(handle: &Handle, family: AddressFamily) -> io::Result<Vec<NeighbourMessage>> {
    let mut request = NeighbourMessage::default();
    request.header.family = family;
    let all = dump(handle, RouteNetlinkMessage::GetNeighbour(request)).await?;
    Ok(all
        .into_iter()
        .filter_map(|message| match message {
            RouteNetlinkMessage::NewNeighbour(entry) => Some(entry),
            _ => None,
        })
        .collect())
}

fn parts(entry: &NeighbourMessage) -> (Option<Mac>, Option<IpAddr>) {
    let (mut mac, mut destination) = (None, None);
    for attribute in &entry.attributes {
        match attribute {
            NeighbourAttribute::LinkLayerAddress(bytes) => {
                mac = <[u8; 6]>::try_from(bytes.as_slice()).ok().map(Mac);
            }
            NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => {
                destination = Some(IpAddr::V4(*address));
            }
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(address)) => {
                destination = Some(IpAddr::V6(*address));
            }
            // The library does not interpret the address of an FDB entry.
            NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => {
                let v4 = <[u8; 4]>::try_from(bytes.as_slice()).map(IpAddr::from);
                destination = v4
                    .or_else(|_| <[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from))
                    .ok();
            }
            _ => {}
        }
    }
    (mac, destination)
}

fn forwarding(index: u32, entry: &Forwarding) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Bridge;
    message.header.ifindex = index;
    message.header.state = STATIC;
    // One message creates both entries: the bridge's (to this port) and the tunnel's (to the VTEP).
    message.header.flags = NeighbourFlags::Controller;
    message
        .attributes
        .push(NeighbourAttribute::LinkLayerAddress(entry.mac.0.to_vec()));
    match entry.remote {
        Some(remote) => {
            message.header.flags |= NeighbourFlags::Own;
            message
                .attributes
                .push(NeighbourAttribute::Destination(remote.into()));
        }
        // Sticky, or a learning port, such as those of older daemons, could take it over.
        None => message.header.flags |= NeighbourFlags::Sticky,
    }
    message
}

fn neighbour(index: u32, address: IpAddr, mac: Mac) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = match address {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    };
    message.header.ifindex = index;
    message.header.state = NeighbourState::Permanent;
    message.attributes = vec![
        NeighbourAttribute::Destination(address.into()),
        NeighbourAttribute::LinkLayerAddress(mac.0.to_vec()),
    ];
    message
}

fn ignore_missing(done: io::Result<()>) -> io::Result<()> {
    match done {
        Err(error)
            if matches!(
                error.raw_os_error(),
                Some(libc::ENOENT | libc::ENODEV | libc::ESRCH)
            ) =>
        {
            Ok(())
        }
        done => done,
    }
}
