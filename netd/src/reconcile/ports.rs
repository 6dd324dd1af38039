//! The published ports that the view and the attached tasks ask for.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use skep_proto::ids::TaskId;
use skep_proto::spec::{Protocol, PublishMode};
use skep_proto::view::View;

use super::AttachedTask;
use crate::load_balancing::backends::Backends;
use crate::ports::publish::{NodePort, PortBackend, WantedPort};
use crate::rules::BalanceTargets;
use crate::step::ConntrackFilter;

/// Returns all ports that should be open on this node.
pub(crate) fn wanted(
    view: &View,
    tasks: &BTreeMap<TaskId, AttachedTask>,
) -> BTreeMap<NodePort, WantedPort> {
    let mut wanted = BTreeMap::new();
    for attached in tasks.values() {
        let Some(address) = address_of(attached) else {
            continue;
        };
        for port in &attached.record.ports {
            let node_port = NodePort {
                udp: port.udp,
                port: port.published,
            };
            let behind = PortBackend::Task(SocketAddr::from((address, port.target)));
            wanted.insert(
                node_port,
                WantedPort {
                    behind,
                    address: port.address,
                },
            );
        }
    }
    for port in view
        .ports
        .iter()
        .filter(|port| port.mode == PublishMode::Ingress)
    {
        let behind = PortBackend::Service(port.service);
        // A standalone container keeps a port that it had first, as it does in the rules.
        wanted.entry(NodePort::of(port)).or_insert(WantedPort {
            behind,
            address: port.address,
        });
    }
    wanted
}

/// Adds the host-mode ports published by this node's tasks.
pub(crate) fn add_local(backing: &mut Backends, tasks: &BTreeMap<TaskId, AttachedTask>) {
    for attached in tasks.values() {
        let Some(address) = address_of(attached) else {
            continue;
        };
        for port in &attached.record.ports {
            let protocol = if port.udp {
                Protocol::Udp
            } else {
                Protocol::Tcp
            };
            backing
                .balanced
                .add_port(protocol, port.published, [(address, port.target)]);
            if let Some(only) = port.address {
                backing
                    .balanced
                    .restrict_port(protocol, port.published, only);
            }
        }
        if !attached.record.ports.is_empty() {
            if attached.record.way_out.is_none() {
                backing.balanced.add_backend_address(address);
            }
            Arc::make_mut(&mut backing.kept).insert(ConntrackFilter::Led {
                to: None,
                from: address,
            });
        }
    }
}

/// Adds the ports that have backends, and to which the node's firewall applies. The managers decide that for a service.
pub(crate) fn add_filtered(
    balanced: &mut BalanceTargets,
    view: &View,
    tasks: &BTreeMap<TaskId, AttachedTask>,
) {
    let of_services = view.ports.iter();
    let mut ports = BTreeMap::from_iter(of_services.map(|port| {
        (
            (port.protocol, port.published),
            (port.filtered, port.address),
        )
    }));
    for (task, attached) in tasks {
        for port in &attached.record.ports {
            let protocol = if port.udp {
                Protocol::Udp
            } else {
                Protocol::Tcp
            };
            let key = (protocol, port.published);
            let of_service = ports.get(&key).filter(|_| !task.is_standalone());
            let is_filtered = of_service.map_or(port.filtered, |(is_filtered, _)| *is_filtered);
            ports.insert(key, (is_filtered, port.address));
        }
    }

    for ((protocol, port), (is_filtered, address)) in ports {
        if is_filtered && balanced.has_port(protocol, port) {
            balanced.filter_port(protocol, port, address);
        }
    }
}

/// Returns the address at which the node reaches a task.
fn address_of(attached: &AttachedTask) -> Option<Ipv4Addr> {
    let ingress = attached
        .record
        .ingress()
        .map(|endpoint| endpoint.address.addr());
    attached.record.way_out.or(ingress)
}
