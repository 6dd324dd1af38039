//! The DNS records of every network, computed from a view.
//!
//! Pure. Names are stored in lower case, and may be qualified with the name of their network.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use skep_proto::ids::NetworkId;
use skep_proto::view::{EndpointState, EndpointView, NetworkView, ServiceView, View};

/// The DNS records of all networks on a node.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Directory {
    networks: BTreeMap<NetworkId, NetworkRecords>,
}

/// A [`Directory`] on its way to another process.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredDirectory(Vec<(u128, NetworkRecords)>);

impl From<StoredDirectory> for Directory {
    fn from(stored: StoredDirectory) -> Self {
        let networks = stored.0.into_iter();
        Self {
            networks: networks
                .map(|(id, records)| (NetworkId::new(id), records))
                .collect(),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct NetworkRecords {
    network: String,
    addresses: BTreeMap<String, Vec<Ipv4Addr>>,
    names: BTreeMap<Ipv4Addr, String>,
}

impl Directory {
    /// Builds the records of a view. The ingress network has none.
    #[must_use]
    pub fn of(view: &View) -> Self {
        let networks = view.networks.iter().filter(|network| !network.ingress);
        Self {
            networks: networks
                .map(|network| (network.id, NetworkRecords::of(network)))
                .collect(),
        }
    }

    pub(crate) fn to_stored(&self) -> StoredDirectory {
        let networks = self.networks.iter();
        StoredDirectory(
            networks
                .map(|(id, records)| (id.bits(), records.clone()))
                .collect(),
        )
    }

    /// Adds the records of another view.
    #[must_use]
    pub fn with(mut self, view: &View) -> Self {
        self.networks.extend(Self::of(view).networks);
        self
    }

    /// Resolves a name for a task on these networks; the first network that has it wins. Returns `None` for an unknown
    /// name, and an empty list for a known name without addresses.
    #[must_use]
    pub fn addresses(&self, scope: &[NetworkId], name: &str) -> Option<&[Ipv4Addr]> {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        scope
            .iter()
            .filter_map(|id| self.networks.get(id))
            .find_map(|names| names.find(&name))
    }

    /// Reverse lookup: returns the name of an address, qualified with its network.
    #[must_use]
    pub fn name(&self, scope: &[NetworkId], address: Ipv4Addr) -> Option<String> {
        scope
            .iter()
            .filter_map(|id| self.networks.get(id))
            .find_map(|names| {
                names
                    .names
                    .get(&address)
                    .map(|name| format!("{name}.{}", names.network))
            })
    }
}

impl NetworkRecords {
    fn of(network: &NetworkView) -> Self {
        let mut names = Self {
            network: network.name.to_ascii_lowercase(),
            ..Self::default()
        };
        for service in &network.services {
            names.add_service(service, &network.endpoints);
        }
        for endpoint in &network.endpoints {
            let known = names
                .addresses
                .entry(endpoint.name.to_ascii_lowercase())
                .or_default();
            // A standalone container may share its name with a service, or with a container on another node.
            if known.is_empty() || !endpoint.task.is_standalone() {
                *known = vec![endpoint.address];
            }
            names.names.insert(endpoint.address, endpoint.name.clone());
        }
        // Live tasks take precedence: a replacement often has the hostname of a draining task. A starting task has
        // its names already, because clustered programs must reach each other to become healthy.
        for state in [
            EndpointState::Live,
            EndpointState::Draining,
            EndpointState::Starting,
        ] {
            let here = network.endpoints.iter().filter(|one| one.state == state);
            names.add_hosts(here);
        }
        names
    }

    /// Adds container hostnames, which clustered programs advertise to each other. Service names take precedence.
    fn add_hosts<'a>(&mut self, endpoints: impl Iterator<Item = &'a EndpointView>) {
        let mut hosts: BTreeMap<String, Vec<Ipv4Addr>> = BTreeMap::new();
        for endpoint in endpoints {
            let own = endpoint.hostname.as_ref().map_or_else(
                || endpoint.task.hostname(),
                |name| name.to_ascii_lowercase(),
            );
            hosts.entry(own).or_default().push(endpoint.address);
        }
        for (host, addresses) in hosts {
            self.addresses.entry(host).or_insert(addresses);
        }
    }

    fn add_service(&mut self, service: &ServiceView, endpoints: &[EndpointView]) {
        let live: Vec<Ipv4Addr> = endpoints
            .iter()
            .filter(|one| one.service == service.id && one.state == EndpointState::Live)
            .map(|one| one.address)
            .collect();
        let addresses = service.vip.map_or_else(|| live.clone(), |vip| vec![vip]);
        for name in std::iter::once(&service.name).chain(&service.aliases) {
            let name = name.to_ascii_lowercase();
            // An alias shared by several services resolves to all of them.
            self.addresses
                .entry(format!("tasks.{name}"))
                .or_default()
                .extend(&live);
            self.addresses.entry(name).or_default().extend(&addresses);
        }
        if let Some(vip) = service.vip {
            self.names.insert(vip, service.name.clone());
        }
    }

    fn find(&self, name: &str) -> Option<&[Ipv4Addr]> {
        let short = || {
            let name = name
                .strip_suffix(self.network.as_str())?
                .strip_suffix('.')?;
            self.addresses.get(name)
        };
        self.addresses.get(name).or_else(short).map(Vec::as_slice)
    }
}
