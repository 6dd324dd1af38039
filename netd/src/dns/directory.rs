//! The DNS records of every network, computed from a view.
//!
//! Pure. Names are stored in lower case, and may be qualified with the name of their network.
//!
//! Stacks that share a network often have the same short names, such as `db`. A task finds those of its own stack first.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use skep_proto::ids::{NetworkId, ServiceId, TaskId};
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
    /// The stack of each task that has one, by the bits of its ID.
    #[serde(default)]
    stack_of: BTreeMap<u128, String>,
    /// The records of each stack alone.
    #[serde(default)]
    stacks: BTreeMap<String, NetworkRecords>,
    /// In the records of a stack: the names that do not lead to another stack.
    #[serde(default)]
    reserved: BTreeSet<String>,
}

/// Returns the scope of a container's resolver: its networks, and last its own ID. That ID selects the stack of a task,
/// and the links of a standalone container, which are in a network of their own.
pub(crate) fn scope_of(task: TaskId, mut networks: Vec<NetworkId>) -> Vec<NetworkId> {
    networks.push(NetworkId::new(task.bits()));
    networks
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

    /// Resolves a name for a task on these networks; its own stack wins, and then the first network. Returns `None` for an unknown
    /// name, and an empty list for a known name without addresses.
    #[must_use]
    pub fn addresses(&self, scope: &[NetworkId], name: &str) -> Option<&[Ipv4Addr]> {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        let networks = || scope.iter().filter_map(|id| self.networks.get(id));
        let task = scope.last()?.bits();
        let stack = networks().find_map(|names| names.stack_of.get(&task));
        let own = || networks().filter_map(|names| names.stacks.get(stack?));

        let reserved = || own().any(|names| names.reserves(&name)).then_some(&[][..]);
        let found = own().find_map(|names| names.find(&name)).or_else(reserved);
        found.or_else(|| networks().find_map(|names| names.find(&name)))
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
        let services = Vec::from_iter(&network.services);
        let mut all = Self::with(
            &network.name,
            &services,
            &Vec::from_iter(&network.endpoints),
        );

        let mut stacks: BTreeMap<&str, (Vec<_>, Vec<_>)> = BTreeMap::new();
        let mut by_service: BTreeMap<ServiceId, &str> = BTreeMap::new();
        for service in services
            .into_iter()
            .filter(|service| !service.stack.is_empty())
        {
            stacks.entry(&service.stack).or_default().0.push(service);
            by_service.insert(service.id, &service.stack);
        }
        for endpoint in &network.endpoints {
            if let Some(&stack) = by_service.get(&endpoint.service) {
                stacks.entry(stack).or_default().1.push(endpoint);
                all.stack_of.insert(endpoint.task.bits(), stack.to_owned());
            }
        }
        for (stack, (services, endpoints)) in stacks {
            let mut own = Self::with(&network.name, &services, &endpoints);
            own.reserved.extend(
                services
                    .iter()
                    .flat_map(|service| service.reserved_names.iter().cloned()),
            );
            all.stacks.insert(stack.to_owned(), own);
        }
        all
    }

    fn with(network: &str, services: &[&ServiceView], endpoints: &[&EndpointView]) -> Self {
        let mut names = Self {
            network: network.to_ascii_lowercase(),
            ..Self::default()
        };
        let mut live: BTreeMap<ServiceId, Vec<Ipv4Addr>> = BTreeMap::new();
        for endpoint in endpoints
            .iter()
            .filter(|endpoint| endpoint.state == EndpointState::Live)
        {
            live.entry(endpoint.service)
                .or_default()
                .push(endpoint.address);
        }
        // A shared alias leads to a service without backends only if none has any.
        let mut served = BTreeSet::new();
        for service in services
            .iter()
            .filter(|service| live.contains_key(&service.id))
        {
            served.extend(
                service
                    .aliases
                    .iter()
                    .map(|alias| alias.to_ascii_lowercase()),
            );
        }
        for service in services {
            names.add_service(
                service,
                live.get(&service.id).map_or(&[], Vec::as_slice),
                &served,
            );
        }
        for endpoint in endpoints {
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
            let here = endpoints.iter().copied().filter(|one| one.state == state);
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

    fn add_service(&mut self, service: &ServiceView, live: &[Ipv4Addr], served: &BTreeSet<String>) {
        let addresses = service.vip.map_or_else(|| live.to_vec(), |vip| vec![vip]);
        let aliases = service
            .aliases
            .iter()
            .filter(|alias| !live.is_empty() || !served.contains(&alias.to_ascii_lowercase()));
        // A removed service has no name, and only tells the stack of its last tasks.
        let names = std::iter::once(&service.name).chain(aliases);
        for name in names.filter(|name| !name.is_empty()) {
            let name = name.to_ascii_lowercase();
            // An alias shared by several services resolves to all of them.
            self.addresses
                .entry(format!("tasks.{name}"))
                .or_default()
                .extend(live);
            self.addresses.entry(name).or_default().extend(&addresses);
        }
        if let Some(vip) = service.vip {
            self.names.insert(vip, service.name.clone());
        }
    }

    fn find(&self, name: &str) -> Option<&[Ipv4Addr]> {
        let short = || self.addresses.get(self.without_network(name)?);
        self.addresses.get(name).or_else(short).map(Vec::as_slice)
    }

    fn reserves(&self, name: &str) -> bool {
        let name = self.without_network(name).unwrap_or(name);
        self.reserved.contains(name.trim_prefix("tasks."))
    }

    fn without_network<'a>(&self, name: &'a str) -> Option<&'a str> {
        name.strip_suffix(self.network.as_str())?.strip_suffix('.')
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::ids::NodeId;

    use super::*;

    /// Returns a network with a service and a task for each stack and alias. Its number is in its IDs and its addresses.
    fn network(id: u128, members: &[(u8, &str, &str)]) -> NetworkView {
        let service = |&(number, stack, alias): &(u8, &str, &str)| ServiceView {
            id: ServiceId::new(number.into()),
            name: format!("{stack}_{alias}"),
            aliases: vec![alias.to_owned()],
            vip: Some(Ipv4Addr::new(10, 0, 0, number)),
            stack: stack.to_owned(),
            reserved_names: Vec::new(),
        };
        let endpoint = |&(number, ..): &(u8, &str, &str)| EndpointView {
            task: TaskId::new(number.into()),
            service: ServiceId::new(number.into()),
            name: format!("task-{number}"),
            address: Ipv4Addr::new(10, 0, 1, number),
            node: NodeId::new(1),
            state: EndpointState::Live,
            hostname: None,
            targets: Vec::new(),
        };
        NetworkView {
            id: NetworkId::new(id),
            name: "shared".to_owned(),
            revision: 1,
            vni: 4096,
            subnet: "10.0.0.0/16".parse().unwrap(),
            gateway: Ipv4Addr::new(10, 0, 255, 1),
            mtu: 1450,
            internal: false,
            ingress: false,
            encrypted: false,
            endpoints: members.iter().map(endpoint).collect(),
            services: members.iter().map(service).collect(),
        }
    }

    #[test]
    fn a_shared_alias_skips_a_service_without_backends_while_another_has_some() {
        let mut shared = network(100, &[(1, "", "app"), (2, "", "app")]);
        for (left, expected) in [(2, 2), (1, 1), (0, 2)] {
            shared.endpoints.truncate(left);
            let directory = Directory::of(&View {
                networks: vec![shared.clone()],
                ..View::default()
            });
            assert_eq!(
                directory.addresses(&[shared.id], "app").unwrap().len(),
                expected,
                "{left}"
            );
        }
    }

    #[test]
    fn a_reserved_name_does_not_lead_to_another_stack() {
        let mut shared = network(100, &[(1, "a", "web"), (2, "b", "db"), (3, "c", "web")]);
        shared.services[0].reserved_names.push("db".to_owned());
        let directory = Directory::of(&View {
            networks: vec![shared],
            ..View::default()
        });

        for (task, name, expected) in [
            (1, "db", 0),
            (1, "tasks.db.shared", 0),
            (1, "b_db", 1),
            (3, "db", 1),
        ] {
            let scope = scope_of(TaskId::new(task), vec![NetworkId::new(100)]);
            assert_eq!(
                directory.addresses(&scope, name).unwrap().len(),
                expected,
                "{task} {name}"
            );
        }
    }

    #[test]
    fn a_name_leads_to_the_own_stack_on_any_network() {
        let shared = [
            (1, "a", "web"),
            (2, "a", "db"),
            (3, "b", "web"),
            (4, "b", "db"),
            (5, "", "tool"),
            (6, "b", "cache"),
        ];
        let second = [(1, "a", "web"), (7, "a", "cache")];
        let view = View {
            networks: vec![network(100, &shared), network(101, &second)],
            ..View::default()
        };
        // As the standby process gets it.
        let stored = serde_json::to_string(&Directory::of(&view).to_stored()).unwrap();
        let directory = Directory::from(serde_json::from_str::<StoredDirectory>(&stored).unwrap());

        for (task, name, expected) in [
            (1, "db", &[2][..]),
            (3, "DB.shared.", &[4]),
            (3, "tasks.db", &[4]),
            (1, "cache", &[7]),
            (1, "b_db", &[4]),
            (1, "tool", &[5]),
            (5, "db", &[2, 4]),
        ] {
            let scope = scope_of(TaskId::new(task), [100, 101].map(NetworkId::new).into());
            let found = directory.addresses(&scope, name).unwrap();
            let numbers = Vec::from_iter(found.iter().map(|address| address.octets()[3]));
            assert_eq!(numbers, expected, "{name} for task {task}");
        }
    }
}
