//! The interfaces of a container: how each is created, and the desired state of its two ends.
//!
//! Pure. An interface is a veth pair, or on a full bridge a macvlan device on the bridge's shared port.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use skep_proto::ids::TaskId;
use skep_proto::view::{NetworkView, NodeView};

use super::host::gateway_of;
use super::overlay_port;
use crate::names::{
    BRIDGE, EGRESS_BRIDGE, Mac, Ns, SHARED_PARENT, SHARED_PORT, interface, network_ns, task_ns,
};
use crate::record::{EndpointRecord, Record};
use crate::step::{Forwarding, NamespaceSnapshot, Neighbour, Peer, Port, Route, Step};

/// One interface of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wire {
    /// The namespace of the bridge.
    pub outer: Ns,
    /// The name of the bridge's end.
    pub port: String,
    attachment: Port,
    /// The container's end.
    pub peer: Peer,
    address: Ipv4Net,
    mtu: u32,
    /// The default gateway, if it is on this interface, and its MAC unless ARP finds it.
    gateway: Option<(Ipv4Addr, Option<Mac>)>,
}

impl Wire {
    /// Returns an interface on an overlay network.
    #[must_use]
    pub(crate) fn overlay(
        task: TaskId,
        endpoint: &EndpointRecord,
        network: &NetworkView,
        own: Option<&NodeView>,
        mtu: u32,
    ) -> Self {
        let own = own.filter(|_| endpoint.ingress);
        Self {
            outer: network_ns(&network.id.to_string()),
            port: endpoint.port(task),
            attachment: match endpoint.shared {
                true => Port::Hairpin {
                    bridge: BRIDGE.to_owned(),
                },
                false => overlay_port(),
            },
            peer: Peer {
                ns: task_ns(&task.to_string()),
                name: endpoint.device.clone(),
                mac: endpoint
                    .mac
                    .map_or(Mac::of_address(endpoint.address.addr()), Mac),
            },
            address: endpoint.address,
            mtu,
            gateway: own.map(|own| (network.gateway, Some(Mac::of_gateway(own.number)))),
        }
    }

    /// Returns the egress interface of a task that has one.
    #[must_use]
    pub(crate) fn egress(task: TaskId, record: &Record, pool: Ipv4Net, mtu: u32) -> Option<Self> {
        let address = record.way_out?;
        let bridge = EGRESS_BRIDGE.to_owned();
        Some(Self {
            outer: Ns::Host,
            port: record.egress_port(task),
            attachment: match record.ports.is_empty() && !record.shared_egress {
                true if record.default_bridge => Port::Computed { bridge },
                true => Port::Isolated { bridge },
                // An nftables rule isolates it instead, and lets connections to its published ports pass.
                false => Port::Hairpin { bridge },
            },
            peer: Peer {
                ns: task_ns(&task.to_string()),
                name: record.egress_name(),
                mac: record.egress_mac.map_or(Mac::of_address(address), Mac),
            },
            address: Ipv4Net::new(address, pool.prefix_len()).ok()?,
            mtu,
            gateway: Some((gateway_of(pool).addr(), None)),
        })
    }

    /// Returns the steps in the bridge's namespace that create the interface. They replace an earlier veth pair.
    #[must_use]
    pub fn create(&self) -> Vec<Step> {
        if self.port == SHARED_PORT {
            let (mtu, peer) = (self.mtu, self.peer.clone());
            let mut steps = vec![Step::AddSharedPort { mtu }];
            steps.extend(self.outside());
            steps.push(Step::AddMacvlan { mtu, peer });
            return steps;
        }
        let name = || self.port.clone();
        let mut steps = vec![
            Step::DeleteLink { name: name() },
            Step::AddVeth {
                name: name(),
                port: self.attachment.clone(),
                mtu: self.mtu,
                mac: None,
                peer: self.peer.clone(),
            },
        ];
        steps.extend(self.entries());
        steps
    }

    /// Static entries: if they were learned, another container could claim the address and receive this one's traffic.
    fn entries(&self) -> Vec<Step> {
        let address = self.address.addr();
        let mut steps = vec![Step::PutForwarding(Forwarding::to_container(
            &self.port, address,
        ))];
        if self.outer == Ns::Host {
            steps.push(Step::PutNeighbour(Neighbour::container(
                EGRESS_BRIDGE,
                address,
            )));
        }
        steps
    }

    /// Returns the desired state of the bridge's end, as idempotent steps.
    #[must_use]
    pub fn outside(&self) -> Vec<Step> {
        let name = || self.port.clone();
        let mut link = vec![
            Step::JoinBridge {
                name: name(),
                port: self.attachment.clone(),
            },
            Step::SetMtu {
                name: name(),
                mtu: self.mtu,
            },
            Step::SetUp { name: name() },
        ];
        if self.port == SHARED_PORT {
            let (name, mtu) = (|| SHARED_PARENT.to_owned(), self.mtu);
            link.extend([
                Step::SetMtu { name: name(), mtu },
                Step::SetUp { name: name() },
            ]);
        }
        [link, self.entries()].concat()
    }

    /// Returns the desired state of the container's end, as idempotent steps.
    #[must_use]
    pub fn inside(&self) -> Vec<Step> {
        let name = || self.peer.name.clone();
        let link = vec![
            Step::SetMac {
                name: name(),
                mac: self.peer.mac,
            },
            Step::SetMtu {
                name: name(),
                mtu: self.mtu,
            },
        ];
        [link, self.configure()].concat()
    }

    /// Returns the step for a container that configures its own interfaces, if the bridge's end is about to get another
    /// MTU. The container's larger packets would be dropped without an error.
    #[must_use]
    pub fn new_mtu(&self, outer: &NamespaceSnapshot) -> Vec<Step> {
        let port = outer.links.get(&self.port);
        let step = port
            .filter(|link| link.mtu != self.mtu)
            .map(|_| Step::SetMtu {
                name: self.peer.name.clone(),
                mtu: self.mtu,
            });
        step.into_iter().collect()
    }

    /// Returns the steps in the container's namespace that follow [`Self::create`].
    #[must_use]
    pub fn configure(&self) -> Vec<Step> {
        let dev = || self.peer.name.clone();
        let mut steps = vec![
            Step::AddAddress {
                dev: dev(),
                address: self.address,
            },
            Step::SetUp { name: dev() },
        ];
        let Some((via, mac)) = self.gateway else {
            return steps;
        };
        steps.extend(mac.map(|mac| {
            Step::PutNeighbour(Neighbour {
                dev: dev(),
                address: via,
                mac,
            })
        }));
        steps.push(Step::AddRoute(Route {
            dev: dev(),
            to: Ipv4Net::default(),
            via: Some(via),
        }));
        // A client of a published port may have an address that is also in another of the task's networks.
        if self.peer.name != interface(0) {
            steps.push(Step::AnswerBy {
                dev: dev(),
                from: self.address.addr(),
                via,
            });
        }
        steps
    }
}
