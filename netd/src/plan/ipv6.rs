//! The addresses, routes, neighbours and sysctls of IPv6 egress.
//!
//! Pure. Neighbour discovery is not used: both sides have permanent entries, and the node has no address on its devices
//! for containers. So a container can neither claim another's address nor configure the node.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::Ipv6Net;

use super::host::Gateway;
use super::set;
use crate::ipv6::{self, Ipv6Neighbour, Ipv6Route, NEXT_HOP};
use crate::names::{EGRESS_BRIDGE, EGRESS_PORT_PREFIX, GATEWAY, Mac};
use crate::record::Record;
use crate::rules::NodeRules;
use crate::step::{MAIN_TABLE, NamespaceSnapshot, Step};

/// The sysctl that enables routing.
pub const FORWARDING: &str = "ipv6/conf/all/forwarding";
/// The kernel's first routing table. It precedes the rules of a VPN that routes all traffic.
const LOCAL_TABLE: u32 = 255;
/// The sysctls that a new device starts with are under this name.
const NEW_DEVICES: &str = "default";

/// Returns the key of a device's sysctl.
pub(crate) fn key(device: &str, name: &str) -> String {
    format!("ipv6/conf/{device}/{name}")
}

/// The interface through which a container reaches IPv6 addresses: the one that has its IPv4 default route.
pub(crate) struct Ipv6Egress {
    /// The container's interface.
    pub(crate) device: String,
    address: Ipv4Addr,
    /// The node's device on the same bridge.
    pub(crate) node_device: &'static str,
    node_mac: Mac,
}

impl Ipv6Egress {
    /// Returns `None` if the container's networks are internal, or if the node routes no IPv6 on its bridge.
    pub(crate) fn of(record: &Record, rules: &NodeRules, gateway: Option<Gateway>) -> Option<Self> {
        let egress = if let Some(address) = record.way_out {
            Self {
                device: record.egress_name(),
                address,
                node_device: EGRESS_BRIDGE,
                node_mac: Mac::of_address(super::host::gateway_of(rules.way_out?).addr()),
            }
        } else {
            let endpoint = record.ingress()?;
            Self {
                device: endpoint.device.clone(),
                address: endpoint.address.addr(),
                node_device: GATEWAY,
                node_mac: gateway?.mac,
            }
        };
        (record.outside && !record.is_ipv4_only && rules.ipv6.routes(egress.node_device))
            .then_some(egress)
    }

    /// Returns the node's entry for the container.
    pub(crate) fn neighbour(&self) -> Ipv6Neighbour {
        Ipv6Neighbour {
            dev: self.node_device.to_owned(),
            address: ipv6::address_of(self.address),
            mac: Mac::of_address(self.address),
        }
    }

    /// Returns the desired state of the container's interface, as idempotent steps.
    pub(crate) fn inside(&self) -> Vec<Step> {
        let dev = || self.device.clone();
        vec![
            Step::AddIpv6Address {
                dev: dev(),
                address: ipv6::address_of(self.address),
            },
            Step::PutIpv6Neighbour(Ipv6Neighbour {
                dev: dev(),
                address: NEXT_HOP,
                mac: self.node_mac,
            }),
            Step::PutIpv6Route(Ipv6Route {
                table: MAIN_TABLE,
                to: Ipv6Net::default(),
                dev: dev(),
                via: Some(NEXT_HOP),
            }),
        ]
    }
}

/// Returns the sysctls of one of the node's devices for containers.
pub(super) fn device_settings(device: &str, rules: &NodeRules) -> Vec<Step> {
    // A container must not send router advertisements and capture the node's IPv6 traffic (CVE-2020-13401).
    if !rules.ipv6.routes(device) {
        return vec![set(&key(device, "disable_ipv6"), "1")];
    }
    vec![
        set(&key(device, "accept_ra"), "0"),
        // No link-local address.
        set(&key(device, "addr_gen_mode"), "1"),
        set(&key(device, "disable_ipv6"), "0"),
    ]
}

/// Returns the steps that give the node its routes to the containers, and exactly these neighbour entries.
pub(crate) fn node_steps(
    rules: &NodeRules,
    neighbours: &BTreeSet<Ipv6Neighbour>,
    seen: &NamespaceSnapshot,
) -> Vec<Step> {
    let routes = rules.ipv6.subnets.iter().map(|(device, subnet)| Ipv6Route {
        table: LOCAL_TABLE,
        to: *subnet,
        dev: (*device).to_owned(),
        via: None,
    });
    let mut steps: Vec<Step> = routes.map(Step::PutIpv6Route).collect();
    steps.extend(neighbours.iter().cloned().map(Step::PutIpv6Neighbour));
    steps.retain(|step| !seen.has(step));

    let stale = seen.ipv6.neighbours.difference(neighbours);
    let stale = stale.filter(|entry| rules.ipv6.routes(&entry.dev));
    steps.extend(stale.cloned().map(Step::DropIpv6Neighbour));
    steps
}

/// Returns the names under `ipv6/conf` of the devices that are not netd's.
pub(crate) fn foreign_devices(seen: &NamespaceSnapshot) -> Vec<String> {
    let is_ours = |name: &str| {
        let bridge = seen.links.get(name).and_then(|link| link.bridge.as_deref());
        name.starts_with("skep")
            || (name.starts_with(EGRESS_PORT_PREFIX) && bridge == Some(EGRESS_BRIDGE))
    };
    let names = seen.links.keys().filter(|name| !is_ours(name));
    names.cloned().chain([NEW_DEVICES.to_owned()]).collect()
}

/// Returns the steps that enable forwarding and leave the node a host on its links.
///
/// The switch for all devices deletes the default routes from router advertisements, except on devices with
/// `accept_ra=2`. It also sets each device's own `forwarding`, which routes nothing, but makes the device ignore further
/// advertisements and announce itself as a router. `listening` are the devices with `accept_ra=1`, and `hosts` those with
/// `forwarding=0`; all end with the values that they had.
pub(crate) fn enable_forwarding(listening: &[String], hosts: &[String]) -> Vec<Step> {
    let each = |devices: &[String], name, value| -> Vec<Step> {
        let devices = devices.iter();
        devices
            .map(|device| set(&key(device, name), value))
            .collect()
    };
    [
        each(listening, "accept_ra", "2"),
        vec![set(FORWARDING, "1")],
        each(hosts, "forwarding", "0"),
        each(listening, "accept_ra", "1"),
    ]
    .concat()
}
