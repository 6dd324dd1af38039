//! The network of a floor container, with the kernel objects that skep creates for a task: a veth pair for egress and one
//! for the overlay, their addresses, routes and static bridge entries, two sysctls, resolver sockets and a NAT table.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsRawFd, OwnedFd};

use anyhow::Context;
use nix::libc;
use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockProtocol, SockType, SockaddrIn, bind, listen, socket,
};

use super::netlink::{self, CREATE, attribute, message, nested, text};
use super::nftables;

const AF_INET: u8 = 2;
const AF_BRIDGE: u8 = 7;
const RESOLVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 11), 61053);
const SYSCTLS: [(&str, &str); 2] = [
    ("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0"),
    ("/proc/sys/net/ipv4/ping_group_range", "0 2147483647"),
];

/// A bridge and its /24. All interface indexes are chosen in advance, so no request needs a response.
#[derive(Clone, Copy, PartialEq)]
struct Bridge {
    subnet: u8,
    mtu: u32,
}

const OVERLAY: Bridge = Bridge {
    subnet: 1,
    mtu: 1450,
};
const EGRESS: Bridge = Bridge {
    subnet: 2,
    mtu: 1500,
};

impl Bridge {
    fn index(self) -> u32 {
        1000 * u32::from(self.subnet)
    }

    fn address(self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, self.subnet, host)
    }
}

/// Creates the bridges in the caller's namespace, and returns a socket there.
pub fn create_bridges() -> anyhow::Result<OwnedFd> {
    let socket = netlink::open(SockProtocol::NetlinkRoute)?;
    for bridge in [OVERLAY, EGRESS] {
        let kind = nested(libc::IFLA_LINKINFO, &[text(libc::IFLA_INFO_KIND, "bridge")]);
        let parts = [link(0, bridge.index(), true), kind];
        netlink::send(&socket, &message(libc::RTM_NEWLINK, CREATE, &parts))
            .context("create a bridge")?;
    }
    Ok(socket)
}

/// The encoded requests for one container.
pub struct Network {
    /// For the namespace of the bridges.
    outside: Vec<u8>,
    inside: Vec<u8>,
    table: Vec<u8>,
}

impl Network {
    /// `host` is the last byte of the container's addresses, from 2 to 253.
    pub fn new(host: u8, on_overlay: bool) -> Self {
        let backend = on_overlay.then(|| (OVERLAY.address(254), OVERLAY.address(host)));
        let mut network = Self {
            outside: Vec::new(),
            inside: message(libc::RTM_SETLINK, 0, &[link(0, 1, true)]),
            table: nftables::table(RESOLVER, backend),
        };
        if on_overlay {
            network.add_interface(OVERLAY, host);
        }
        network.add_interface(EGRESS, host);
        network.add_default_route(libc::RT_TABLE_MAIN);
        if on_overlay {
            // Replies from the egress address leave through its interface.
            let table = 100;
            network.add_default_route(table);
            let header = vec![AF_INET, 0, 32, 0, table, 0, 0, 1, 0, 0, 0, 0];
            let source = attribute(2, &EGRESS.address(host).octets());
            let rule = message(libc::RTM_NEWRULE, CREATE, &[header, source]);
            network.inside.extend(rule);
        }
        network
    }

    fn add_interface(&mut self, bridge: Bridge, host: u8) {
        // The container's end has the index of its bridge, in its own namespace.
        let (port, device) = (bridge.index() + u32::from(host), bridge.index());
        let address = bridge.address(host).octets();
        let mac = [&[2, 0], &address[..]].concat();
        let mtu = || attribute(libc::IFLA_MTU, &bridge.mtu.to_ne_bytes());
        let peer = [
            link(0, device, false),
            text(libc::IFLA_IFNAME, &format!("eth{}", bridge.subnet)),
            attribute(libc::IFLA_ADDRESS, &mac),
            mtu(),
            // The container sends the request itself, as PID 1.
            attribute(libc::IFLA_NET_NS_PID, &1u32.to_ne_bytes()),
        ];
        let info = [
            text(libc::IFLA_INFO_KIND, "veth"),
            nested(libc::IFLA_INFO_DATA, &[attribute(1, &peer.concat())]),
        ];
        let pair = [
            link(0, port, true),
            text(libc::IFLA_IFNAME, &format!("port{port}")),
            mtu(),
            attribute(libc::IFLA_MASTER, &bridge.index().to_ne_bytes()),
            nested(libc::IFLA_LINKINFO, &info),
        ];
        // IFLA_BRPORT_LEARNING, IFLA_BRPORT_UNICAST_FLOOD and IFLA_BRPORT_ISOLATED.
        let options = [(8, false), (9, false), (33, bridge == EGRESS)];
        let options = options.map(|(option, on)| attribute(option, &[on.into()]));
        let options = [
            link(AF_BRIDGE, port, false),
            nested(libc::IFLA_PROTINFO, &options),
        ];
        let entry = |family: u8, index: u32, state: u16, flags: u8| {
            let (index, state) = (index.to_ne_bytes(), state.to_ne_bytes());
            let header = [&[family, 0, 0, 0], &index[..], &state, &[flags, 0]].concat();
            [header, attribute(libc::NDA_LLADDR, &mac)].concat()
        };
        let forwarding = entry(AF_BRIDGE, port, libc::NUD_NOARP, libc::NTF_MASTER);
        let mut outside = vec![
            message(libc::RTM_NEWLINK, CREATE, &pair),
            message(libc::RTM_SETLINK, 0, &options),
            message(libc::RTM_NEWNEIGH, CREATE, &[forwarding]),
        ];
        if bridge == EGRESS {
            let neighbour = entry(AF_INET, bridge.index(), libc::NUD_PERMANENT, 0);
            let parts = [neighbour, attribute(libc::NDA_DST, &address)];
            outside.push(message(libc::RTM_NEWNEIGH, CREATE, &parts));
        }
        self.outside.extend(outside.concat());
        let header = [[AF_INET, 24, 0, 0], device.to_ne_bytes()].concat();
        let local = [header, attribute(libc::IFA_LOCAL, &address)];
        let inside = [
            message(libc::RTM_NEWADDR, CREATE, &local),
            message(libc::RTM_SETLINK, 0, &[link(0, device, true)]),
        ];
        self.inside.extend(inside.concat());
    }

    fn add_default_route(&mut self, table: u8) {
        let (protocol, kind) = (libc::RTPROT_STATIC, libc::RTN_UNICAST);
        let route = [
            vec![AF_INET, 0, 0, 0, table, protocol, 0, kind, 0, 0, 0, 0],
            attribute(libc::RTA_GATEWAY, &EGRESS.address(1).octets()),
            attribute(libc::RTA_OIF, &EGRESS.index().to_ne_bytes()),
        ];
        let route = message(libc::RTM_NEWROUTE, CREATE, &route);
        self.inside.extend(route);
    }

    /// Sets up the network of the calling process, which is PID 1 of a new container. Returns the sockets that must stay
    /// open, as they do in skep's daemon.
    pub fn attach(&self, bridges: &OwnedFd) -> anyhow::Result<[OwnedFd; 4]> {
        for (path, value) in SYSCTLS {
            std::fs::write(path, value).context(path)?;
        }
        netlink::send(bridges, &self.outside).context("create the veth pairs")?;
        let route = netlink::open(SockProtocol::NetlinkRoute)?;
        netlink::send(&route, &self.inside).context("configure the interfaces")?;
        let bound = |kind| {
            let socket = socket(AddressFamily::Inet, kind, SockFlag::empty(), None)?;
            bind(socket.as_raw_fd(), &SockaddrIn::from(RESOLVER)).map(|()| socket)
        };
        let (udp, tcp) = (bound(SockType::Datagram)?, bound(SockType::Stream)?);
        listen(&tcp, Backlog::MAXCONN)?;
        let netfilter = netlink::open(SockProtocol::NetlinkNetFilter)?;
        netlink::send(&netfilter, &self.table).context("create the nftables table")?;
        Ok([route, udp, tcp, netfilter])
    }
}

/// Encodes an `ifinfomsg`, which sets the link up or leaves its flags as they are.
fn link(family: u8, index: u32, up: bool) -> Vec<u8> {
    let flags = u32::from(up).to_ne_bytes();
    [[family, 0, 0, 0], index.to_ne_bytes(), flags, flags].concat()
}
