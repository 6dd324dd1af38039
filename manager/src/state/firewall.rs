//! The published ports to which the firewalls of the nodes do not apply. Pure.
//!
//! Below feature level 10 they applied to none. An upgrade closes no port, so those of that time stay open until a user
//! says otherwise.

use skep_proto::cluster::Cluster;
use skep_proto::ids::ServiceId;
use skep_proto::level::Feature;
use skep_proto::spec::Protocol;

use super::State;

/// A port that a service publishes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ServicePort {
    pub(crate) service: ServiceId,
    pub(crate) protocol: Protocol,
    pub(crate) published: u16,
}

impl State {
    /// All published ports.
    pub(crate) fn service_ports(&self) -> impl Iterator<Item = ServicePort> {
        self.ports()
            .map(|(protocol, published, service, _)| ServicePort {
                service,
                protocol,
                published,
            })
    }

    /// Whether the firewalls of the nodes apply to a port.
    pub(crate) fn is_filtered(&self, port: ServicePort) -> bool {
        self.has(Feature::HostFirewall) && !self.unfiltered_ports.contains(&port)
    }

    /// Records the ports that exist when the level rises from that of `old`.
    pub(super) fn keep_ports_open(&mut self, old: &Cluster) {
        if self.has(Feature::HostFirewall) && !Feature::HostFirewall.is_at(old.feature_level) {
            self.unfiltered_ports = self.service_ports().collect();
        }
    }
}
