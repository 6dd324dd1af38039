//! The services to which sites are bound for their logins and error pages, and the index of names that finds them. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdSet;
use skep_proto::ids::{NetworkId, ServiceId};
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;

use crate::state::State;

/// The name and the network aliases of each service, in lower case.
pub(crate) type DnsNames = OrdSet<(String, ServiceId)>;

/// The bindings of one service's routes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Bindings {
    /// The log index of their last change.
    pub(crate) version: u64,
    /// By the name in the route.
    pub(crate) by_name: BTreeMap<String, Binding>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Binding {
    pub scope: Scope,
    /// `None` until a service has had the name.
    pub service: Option<BoundService>,
}

/// The parts of a site's spec with whose change its owner asks to resolve its names again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Scope {
    pub networks: Vec<NetworkId>,
    pub forced: u64,
}

impl Scope {
    pub fn of(spec: &ServiceSpec) -> Self {
        Self {
            networks: spec.task.networks.iter().map(|used| used.network).collect(),
            forced: spec.task.force,
        }
    }
}

/// A service, and what it is recognised by if it is removed and deployed again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct BoundService {
    pub id: ServiceId,
    pub name: String,
    pub stack: Option<String>,
    /// The host of its first route.
    pub host: String,
    /// It was found in the site's stack, or on one of its networks.
    pub is_near: bool,
}

pub(super) fn have_same_names(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    one.name == other.name && one.task.networks == other.task.networks
}

fn dns_names(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    let aliases = spec.task.networks.iter().flat_map(|used| &used.aliases);
    aliases
        .chain([&spec.name])
        .map(|name| name.to_ascii_lowercase())
}

impl State {
    pub(crate) fn bindings(&self, site: ServiceId) -> Option<&Arc<Bindings>> {
        self.routes.bindings.get(&site)
    }

    pub(crate) fn dns_names(&self) -> &DnsNames {
        &self.routes.dns_names
    }

    /// The services that have this name, or this alias on any network. It is given in lower case.
    pub(crate) fn services_called(&self, name: &str) -> Vec<&Arc<Service>> {
        let [first, last] = [0, u128::MAX].map(|id| (name.to_owned(), ServiceId::new(id)));
        let found = self.routes.dns_names.range(first..=last);
        found.filter_map(|(_, id)| self.service(*id)).collect()
    }

    /// It runs before the service is stored.
    pub(super) fn index_names(&mut self, id: ServiceId, new: Option<&Service>) {
        let old = self.services.get(&id).filter(|old| old.removed.is_none());
        if old
            .zip(new)
            .is_some_and(|(old, new)| have_same_names(&old.spec, &new.spec))
        {
            return;
        }
        for name in old.into_iter().flat_map(|old| dns_names(&old.spec)) {
            self.routes.dns_names.remove(&(name, id));
        }
        for name in new.into_iter().flat_map(|new| dns_names(&new.spec)) {
            self.routes.dns_names.insert((name, id));
        }
        if new.is_none() {
            self.routes.bindings.remove(&id);
        }
    }
}
