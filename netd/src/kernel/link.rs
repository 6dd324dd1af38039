//! Devices: bridges, VXLAN ports, WireGuard devices and veth pairs, created, set and listed over rtnetlink.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::RawFd;
use std::time::Duration;

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{
    AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InfoBridgePort, InfoData, InfoKind, InfoPortData,
    InfoVeth, InfoVxlan, LinkAttribute, LinkExtMask, LinkFlags, LinkInfo, LinkMessage, MacVlanMode,
    State,
};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use rtnetlink::{
    LinkBridge, LinkBridgePort, LinkMacVlan, LinkMessageBuilder, LinkUnspec, LinkVeth, LinkVxlan,
};

use tokio::time::{Instant, sleep, timeout};

use super::socket::{Handle, change, dump, get};
use crate::names::{Mac, SHARED_PARENT, SHARED_PORT};
use crate::step::{LinkKind, LinkState, NamespaceSnapshot, Port, PortOptions, Tunnel};

const NEW: u16 = NLM_F_CREATE | NLM_F_EXCL;
/// Poll interval. The carrier comes up in well under a millisecond unless the RTNL lock is contended.
const CARRIER_POLL: Duration = Duration::from_millis(1);
const ADDRESS_POLL: Duration = Duration::from_millis(10);
/// The kernel updates link state at least once a second.
const CARRIER_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the interface index of a device.
pub(super) async fn index_of(handle: &Handle, name: &str) -> io::Result<u32> {
    handle.device_index(name).await
}

pub(super) async fn add_bridge(handle: &Handle, name: &str, mac: Mac, mtu: u32) -> io::Result<()> {
    let link = LinkBridge::new(name)
        .address(mac.0.to_vec())
        .mtu(mtu)
        .up()
        .build();
    change(handle, RouteNetlinkMessage::NewLink(link), NEW).await
}

/// Creates a VXLAN port in the namespace `into`. Its UDP socket belongs to the namespace of `underlay`.
pub(super) async fn add_vxlan(
    underlay: &Handle,
    into: RawFd,
    name: &str,
    tunnel: Tunnel,
    mtu: u32,
) -> io::Result<()> {
    let link = LinkVxlan::new(name, tunnel.vni)
        .port(tunnel.port)
        .learning(false)
        .proxy(true);
    let link = match tunnel.local {
        IpAddr::V4(local) => link.local(local),
        IpAddr::V6(local) => link.local6(local).udp_zero_csum6_rx(true),
    };
    let link = link.mtu(mtu).setns_by_fd(into).build();
    change(underlay, RouteNetlinkMessage::NewLink(link), NEW).await
}

/// Creates a WireGuard device in the namespace `into`. Its UDP socket belongs to the namespace of `underlay`.
pub(super) async fn add_wireguard(
    underlay: &Handle,
    into: RawFd,
    name: &str,
    mtu: u32,
) -> io::Result<()> {
    let link = LinkMessageBuilder::<LinkUnspec>::new_with_info_kind(InfoKind::Wireguard);
    let link = link.name(name).mtu(mtu).setns_by_fd(into).build();
    change(underlay, RouteNetlinkMessage::NewLink(link), NEW).await
}

/// Creates a veth pair with its peer in the namespace `into`.
pub(super) async fn add_veth(
    handle: &Handle,
    name: &str,
    near: Option<Mac>,
    mtu: u32,
    peer: (RawFd, &str, Mac),
) -> io::Result<()> {
    let (into, peer_name, peer_mac) = peer;
    let far = LinkUnspec::new_with_name(peer_name)
        .address(peer_mac.0.to_vec())
        .mtu(mtu)
        .setns_by_fd(into)
        .build();
    let mut link = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
        .name(name)
        .mtu(mtu)
        .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(far)]));
    if let Some(mac) = near {
        link = link.address(mac.0.to_vec());
    }
    change(handle, RouteNetlinkMessage::NewLink(link.build()), NEW).await
}

/// Creates the veth pair of the shared bridge port, unless it exists.
pub(super) async fn add_shared_port(handle: &Handle, mtu: u32) -> io::Result<()> {
    let parent = LinkUnspec::new_with_name(SHARED_PARENT).mtu(mtu).build();
    let link = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
        .name(SHARED_PORT)
        .mtu(mtu)
        .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(parent)]));
    match change(handle, RouteNetlinkMessage::NewLink(link.build()), NEW).await {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        done => done,
    }
}

/// Creates a macvlan device on the shared port in the namespace `into`. In VEPA mode the frames between two of them
/// pass the bridge and its rules.
pub(super) async fn add_macvlan(
    handle: &Handle,
    mtu: u32,
    (into, name, mac): (RawFd, &str, Mac),
) -> io::Result<()> {
    let parent = index_of(handle, SHARED_PARENT).await?;
    let link = LinkMacVlan::new(name, parent, MacVlanMode::Vepa)
        .address(mac.0.to_vec())
        .mtu(mtu)
        .setns_by_fd(into);
    change(handle, RouteNetlinkMessage::NewLink(link.build()), NEW).await
}

/// Attaches a device to a bridge and sets the options of the port.
pub(super) async fn join_bridge(handle: &Handle, name: &str, port: &Port) -> io::Result<()> {
    let Some((bridge, options)) = port.settings() else {
        return Ok(());
    };
    let bridge = index_of(handle, bridge).await?;
    let link = LinkUnspec::new_with_name(name).controller(bridge).build();
    change(handle, RouteNetlinkMessage::NewLink(link), 0).await?;
    let link = LinkBridgePort::new(index_of(handle, name).await?)
        .learning(options.learning)
        .flood(options.flood)
        .isolated(options.isolated)
        .hairpin(options.hairpin);
    change(handle, RouteNetlinkMessage::NewLink(link.build()), 0).await
}

/// Keeps a device that is down from getting an IPv6 link-local address, which it would announce to every other container.
pub(super) async fn omit_link_local(handle: &Handle, name: &str) -> io::Result<()> {
    let mut link = LinkUnspec::new_with_name(name).build();
    let mode = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
    link.attributes
        .push(LinkAttribute::AfSpecUnspec(vec![mode]));
    match change(handle, RouteNetlinkMessage::NewLink(link), 0).await {
        // The kernel has no IPv6, or the MTU is too small for it.
        Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => Ok(()),
        done => done,
    }
}

pub(super) async fn set_mac(handle: &Handle, name: &str, mac: Mac) -> io::Result<()> {
    let link = LinkUnspec::new_with_name(name)
        .address(mac.0.to_vec())
        .build();
    change(handle, RouteNetlinkMessage::NewLink(link), 0).await
}

/// A macvlan device waits while another has its MAC: that of a stopped container, whose namespace is being freed.
pub(super) async fn set_up(handle: &Handle, name: &str) -> io::Result<()> {
    let link = LinkUnspec::new_with_name(name).up().build();
    let late = Instant::now() + CARRIER_TIMEOUT;
    loop {
        match change(handle, RouteNetlinkMessage::NewLink(link.clone()), 0).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < late => {
                sleep(ADDRESS_POLL).await;
            }
            done => return done,
        }
    }
}

pub(super) async fn set_mtu(handle: &Handle, name: &str, mtu: u32) -> io::Result<()> {
    let link = LinkUnspec::new_with_name(name).mtu(mtu).build();
    change(handle, RouteNetlinkMessage::NewLink(link), 0).await
}

/// Waits until a device has a carrier, which the kernel sets asynchronously on a work queue.
pub(super) async fn await_carrier(handle: &Handle, name: &str) -> io::Result<()> {
    let request = LinkUnspec::new_with_name(name).build();
    let carries = async {
        loop {
            let found = get(handle, RouteNetlinkMessage::GetLink(request.clone())).await?;
            if matches!(&found, RouteNetlinkMessage::NewLink(link) if has_carrier(link)) {
                return Ok(());
            }
            sleep(CARRIER_POLL).await;
        }
    };
    timeout(CARRIER_TIMEOUT, carries).await?
}

fn has_carrier(link: &LinkMessage) -> bool {
    link.attributes
        .contains(&LinkAttribute::OperState(State::Up))
}

/// Deletes a device. Succeeds if it does not exist.
pub(super) async fn delete(handle: &Handle, name: &str) -> io::Result<()> {
    let link = LinkUnspec::new_with_name(name).build();
    let deleted = async {
        // A deletion needs another thread, and each new interface starts with one that finds nothing.
        get(handle, RouteNetlinkMessage::GetLink(link.clone())).await?;
        change(handle, RouteNetlinkMessage::DelLink(link), 0).await
    };
    match deleted.await {
        Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(()),
        done => done,
    }
}

/// Adds all devices to a snapshot, and returns their names by interface index.
pub(super) async fn list(
    handle: &Handle,
    seen: &mut NamespaceSnapshot,
) -> io::Result<BTreeMap<u32, String>> {
    let mut request = LinkMessage::default();
    request.attributes = vec![LinkAttribute::ExtMask(LinkExtMask::SkipStats)];
    let all = dump(handle, RouteNetlinkMessage::GetLink(request)).await?;
    let all: Vec<LinkMessage> = all
        .into_iter()
        .filter_map(|message| match message {
            RouteNetlinkMessage::NewLink(link) => Some(link),
            _ => None,
        })
        .collect();
    let names: BTreeMap<u32, String> = all
        .iter()
        .filter_map(|link| Some((link.header.index, name_of(link)?)))
        .collect();
    seen.links = all
        .iter()
        .filter_map(|link| Some((name_of(link)?, link_state(link, &names))))
        .collect();
    seen.ports = all
        .iter()
        .filter_map(|link| name_of(link).zip(port_options(link)))
        .collect();
    Ok(names)
}

fn port_options(link: &LinkMessage) -> Option<PortOptions> {
    let info = link
        .attributes
        .iter()
        .find_map(|attribute| match attribute {
            LinkAttribute::LinkInfo(info) => Some(info),
            _ => None,
        })?;
    let port = info.iter().find_map(|part| match part {
        LinkInfo::PortData(InfoPortData::BridgePort(port)) => Some(port),
        _ => None,
    })?;
    Some(PortOptions {
        learning: port.contains(&InfoBridgePort::Learning(true)),
        flood: port.contains(&InfoBridgePort::UnicastFlood(true)),
        isolated: port.contains(&InfoBridgePort::Isolated(true)),
        hairpin: port.contains(&InfoBridgePort::HairpinMode(true)),
    })
}

fn name_of(link: &LinkMessage) -> Option<String> {
    link.attributes
        .iter()
        .find_map(|attribute| match attribute {
            LinkAttribute::IfName(name) => Some(name.clone()),
            _ => None,
        })
}

fn link_state(link: &LinkMessage, names: &BTreeMap<u32, String>) -> LinkState {
    let mut seen = LinkState {
        kind: LinkKind::Other,
        up: link.header.flags.contains(LinkFlags::Up),
        mtu: 0,
        mac: None,
        bridge: None,
    };
    for attribute in &link.attributes {
        match attribute {
            LinkAttribute::Mtu(mtu) => seen.mtu = *mtu,
            LinkAttribute::Address(mac) => {
                seen.mac = <[u8; 6]>::try_from(mac.as_slice()).ok().map(Mac);
            }
            LinkAttribute::Controller(index) => seen.bridge = names.get(index).cloned(),
            LinkAttribute::LinkInfo(about) => seen.kind = kind(about),
            _ => {}
        }
    }
    seen
}

fn kind(about: &[LinkInfo]) -> LinkKind {
    let mut found = LinkKind::Other;
    for part in about {
        match part {
            LinkInfo::Kind(InfoKind::Bridge) => found = LinkKind::Bridge,
            LinkInfo::Kind(InfoKind::Veth) => found = LinkKind::Veth,
            LinkInfo::Kind(InfoKind::Wireguard) => found = LinkKind::Wireguard,
            LinkInfo::Data(InfoData::Vxlan(parts)) => {
                if let Some(tunnel) = tunnel(parts) {
                    found = LinkKind::Vxlan(tunnel);
                }
            }
            _ => {}
        }
    }
    found
}

fn tunnel(parts: &[InfoVxlan]) -> Option<Tunnel> {
    let (mut vni, mut port, mut local) = (None, None, None);
    for part in parts {
        match part {
            InfoVxlan::Id(id) => vni = Some(*id),
            InfoVxlan::Port(number) => port = Some(*number),
            InfoVxlan::Local(address) => local = Some(IpAddr::V4(*address)),
            InfoVxlan::Local6(address) => local = Some(IpAddr::V6(*address)),
            _ => {}
        }
    }
    Some(Tunnel {
        vni: vni?,
        port: port?,
        // The kernel omits the address of a tunnel that is bound to none.
        local: local.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
    })
}
