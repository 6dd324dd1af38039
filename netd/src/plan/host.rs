//! The desired state of the node's namespace: the egress bridge, the ingress gateway, and their routes and sysctls.
//!
//! Pure.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use skep_proto::view::{NetworkView, NodeView};

use super::{ipv6, overlay_port, set};
use crate::names::{
    ADMISSION_IN, ADMISSION_OUT, EGRESS_BRIDGE, GATEWAY, GATEWAY_PORT, Mac, Ns, ROUTE_TABLE,
};
use crate::rules::NodeRules;
use crate::rules::admission::NEXT_HOP;
use crate::step::{
    Forwarding, MAIN_TABLE, NamespaceSnapshot, Neighbour, Peer, Port, RouteKind, RoutingPolicy,
    Step, TableRoute,
};

/// The sysctl that enables routing.
pub const FORWARDING: &str = "ipv4/ip_forward";

/// Returns the steps that set up the node's egress bridge.
#[must_use]
pub fn egress_bridge_steps(pool: Ipv4Net, mtu: u32, seen: &NamespaceSnapshot) -> Vec<Step> {
    let address = gateway_of(pool);
    let (name, mac) = (|| EGRESS_BRIDGE.to_owned(), Mac::of_address(address.addr()));
    let assign = Step::AddAddress {
        dev: name(),
        address,
    };
    if !seen.links.contains_key(EGRESS_BRIDGE) {
        return vec![
            Step::AddBridge {
                name: name(),
                mac,
                mtu,
            },
            // Until the node has its rules for IPv6.
            set(&ipv6::key(EGRESS_BRIDGE, "disable_ipv6"), "1"),
            assign,
        ];
    }
    let mut steps = vec![
        Step::SetMac { name: name(), mac },
        Step::SetMtu { name: name(), mtu },
        Step::SetUp { name: name() },
        assign,
    ];
    steps.retain(|step| !seen.has(step));
    steps
}

/// Returns the node's sysctls.
#[must_use]
pub fn settings(rules: &NodeRules) -> Vec<Step> {
    let of_device = |(name, _)| {
        [
            set(FORWARDING, "1"),
            // The reverse path check does not see the routes to containers. Loose mode overrides a strict default.
            set(&format!("ipv4/conf/{name}/rp_filter"), "2"),
            set(&format!("ipv4/conf/{name}/send_redirects"), "0"),
        ]
    };
    let mut steps = Vec::from_iter(rules.subnets().flat_map(of_device));
    for (name, _) in rules.subnets() {
        steps.extend(ipv6::device_settings(name, rules));
    }
    if rules.has_firewall {
        steps.extend(admission_settings());
    }
    steps
}

/// Returns the sysctls of the device on which admitted packets enter.
#[must_use]
pub fn admission_settings() -> [Step; 2] {
    [
        set(&format!("ipv4/conf/{ADMISSION_IN}/forwarding"), "1"),
        // Its packets have the source addresses of clients.
        set(&format!("ipv4/conf/{ADMISSION_IN}/rp_filter"), "2"),
    ]
}

/// Returns the steps that set up the veth pair of [`crate::rules::admission`], or remove it from a node without a firewall.
#[must_use]
pub fn admission_steps(rules: &NodeRules, seen: &NamespaceSnapshot) -> Vec<Step> {
    /// Any packet that has arrived fits through.
    const MTU: u32 = 65_535;
    const ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 213, 1);

    let exists = seen.links.contains_key(ADMISSION_OUT);
    if !rules.has_firewall {
        let name = ADMISSION_OUT.to_owned();
        return Vec::from_iter(exists.then_some(Step::DeleteLink { name }));
    }

    let neighbour = Neighbour::container(ADMISSION_OUT, NEXT_HOP);
    let mut create = vec![Step::AddVeth {
        name: ADMISSION_OUT.to_owned(),
        port: Port::None,
        mtu: MTU,
        mac: Some(Mac::of_address(ADDRESS)),
        peer: Peer {
            ns: Ns::Host,
            name: ADMISSION_IN.to_owned(),
            mac: neighbour.mac,
        },
    }];
    let mut configure = Vec::new();
    // The prefix routes the next hop. The reverse path check refuses all packets of a device without an address.
    for (name, prefix) in [(ADMISSION_OUT, 30), (ADMISSION_IN, 32)] {
        create.push(set(&format!("ipv6/conf/{name}/disable_ipv6"), "1"));
        configure.push(Step::SetUp {
            name: name.to_owned(),
        });
        configure.push(Step::AddAddress {
            dev: name.to_owned(),
            address: Ipv4Net::new_assert(ADDRESS, prefix),
        });
    }
    configure.push(Step::PutNeighbour(neighbour));

    if exists {
        configure.retain(|step| !seen.has(step));
        return configure;
    }
    let name = ADMISSION_OUT.to_owned();
    [create, configure, vec![Step::AwaitCarrier { name }]].concat()
}

/// Raises the size of the neighbour table, which all namespaces share. The default of 1,024 is too small if containers,
/// or the node as it routes to a port's tasks, have many peers; new neighbours then become unreachable, even the node's
/// router.
#[must_use]
pub fn neighbour_limits() -> Vec<Step> {
    let raise = |(name, least): (&str, u32)| Step::Raise {
        key: format!("ipv4/neigh/default/{name}"),
        least,
    };
    [("gc_thresh2", 32_768), ("gc_thresh3", 65_536)]
        .map(raise)
        .into()
}

/// Returns the first address of the egress subnet, with its prefix.
#[must_use]
pub fn gateway_of(pool: Ipv4Net) -> Ipv4Net {
    let first = pool.hosts().next().unwrap_or(pool.network());
    Ipv4Net::new(first, pool.prefix_len()).unwrap_or(pool)
}

/// Returns the current subnet of the egress bridge.
#[must_use]
pub fn current_egress_pool(seen: &NamespaceSnapshot) -> Option<Ipv4Net> {
    let mut addresses = seen.addresses.iter();
    addresses
        .find(|(dev, _)| dev == EGRESS_BRIDGE)
        .map(|(_, net)| net.trunc())
}

/// Returns the egress subnet: the one in use, or else the first pool that overlaps no route of the node. VPNs override
/// the default route with two /1 routes, which do not count.
#[must_use]
pub fn egress_pool(pools: &[Ipv4Net], seen: &NamespaceSnapshot) -> Option<Ipv4Net> {
    let is_free = |pool: &Ipv4Net| {
        let mut routes = seen.routes.iter().filter(|route| route.prefix_len() > 1);
        routes.all(|route| !route.contains(pool) && !pool.contains(route))
    };
    current_egress_pool(seen).or_else(|| pools.iter().copied().find(is_free))
}

/// Returns the steps that move the container subnets into netd's routing table. The kernel's own routes for them would
/// capture the traffic to other hosts in these subnets.
///
/// `gateway` is the node's ingress address. The egress gateway stays a local address, because containers connect to it.
#[must_use]
pub fn route_steps(
    rules: &NodeRules,
    gateway: Option<Ipv4Addr>,
    seen: &NamespaceSnapshot,
) -> Vec<Step> {
    let route = |kind, (dev, to): (&str, Ipv4Net)| TableRoute {
        table: ROUTE_TABLE,
        kind,
        to,
        dev: dev.to_owned(),
        via: None,
    };
    let mut routes: Vec<_> = rules
        .subnets()
        .map(|subnet| route(RouteKind::Unicast, subnet))
        .collect();
    routes.extend(gateway.map(|address| route(RouteKind::Local, (GATEWAY, address.into()))));
    let captures = |found: &TableRoute| {
        rules.subnets().any(|(dev, range)| {
            found.dev == dev
                && match found.kind {
                    RouteKind::Unicast => found.table == MAIN_TABLE && found.to == range,
                    RouteKind::Local => dev == GATEWAY,
                    RouteKind::Broadcast => true,
                }
        })
    };
    let stale = seen.table_routes.iter().filter(|found| match found.table {
        ROUTE_TABLE => !routes.contains(found),
        _ => captures(found),
    });
    let mut steps: Vec<Step> = routes.iter().cloned().map(Step::PutTableRoute).collect();
    match routes.is_empty() {
        true => steps.extend(seen.policies.iter().copied().map(Step::DropPolicy)),
        false => {
            steps.extend([RoutingPolicy::Marked, RoutingPolicy::Fallback].map(Step::PutPolicy))
        }
    }
    steps.retain(|step| !seen.has(step));
    steps.extend(stale.cloned().map(Step::DropTableRoute));
    steps
}

/// The node's own end of the ingress network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gateway {
    pub address: Ipv4Net,
    pub mac: Mac,
    pub mtu: u32,
}

impl Gateway {
    /// Returns the gateway if `network` is the ingress network and the node has an address on it.
    #[must_use]
    pub fn of(own: &NodeView, network: &NetworkView, mtu: u32) -> Option<Self> {
        let address = own.ingress.filter(|_| network.ingress)?;
        Some(Self {
            address: Ipv4Net::new(address, network.subnet.prefix_len()).ok()?,
            mac: Mac::of_gateway(own.number),
            mtu,
        })
    }

    /// Returns the steps that set it up, each with its namespace. `ns` is the network's, and `inside` its snapshot.
    #[must_use]
    pub fn steps(
        self,
        ns: &Ns,
        inside: &NamespaceSnapshot,
        node: &NamespaceSnapshot,
    ) -> Vec<(Ns, Vec<Step>)> {
        let Self { address, mac, mtu } = self;
        let (name, port) = (|| GATEWAY.to_owned(), || GATEWAY_PORT.to_owned());
        let entry = Step::PutForwarding(Forwarding {
            dev: port(),
            mac,
            remote: None,
        });
        let (up, assign) = (
            Step::SetUp { name: name() },
            Step::AddAddress {
                dev: name(),
                address,
            },
        );
        if inside.links.contains_key(GATEWAY_PORT) && node.has(&assign) {
            let join = Step::JoinBridge {
                name: port(),
                port: overlay_port(),
            };
            let there = vec![
                join,
                Step::SetMtu { name: port(), mtu },
                Step::SetUp { name: port() },
                entry,
            ];
            let here = vec![
                Step::SetMac { name: name(), mac },
                Step::SetMtu { name: name(), mtu },
                up,
            ];
            return vec![
                (ns.clone(), inside.remaining(there)),
                (Ns::Host, node.remaining(here)),
            ];
        }
        let peer = Peer {
            ns: Ns::Host,
            name: name(),
            mac,
        };
        let create = Step::AddVeth {
            name: port(),
            port: overlay_port(),
            mtu,
            mac: None,
            peer,
        };
        // IPv6 is disabled before the link is up.
        let no_ipv6 = set("ipv6/conf/skep-in0/disable_ipv6", "1");
        vec![
            (Ns::Host, vec![Step::DeleteLink { name: name() }]),
            (
                ns.clone(),
                vec![Step::DeleteLink { name: port() }, create, entry],
            ),
            (
                Ns::Host,
                vec![no_ipv6, up, assign, Step::AwaitCarrier { name: name() }],
            ),
            (ns.clone(), vec![Step::AwaitCarrier { name: port() }]),
        ]
    }
}
