//! Indexes the placement options of services, so that their labels are parsed once. Pure.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::option::PlacementOptions;
use skep_proto::service::Service;

use super::State;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct PlacementIndex {
    /// Only of the services that have one.
    options: OrdMap<ServiceId, Arc<PlacementOptions>>,
    /// The name in each affinity rule, with the service that has the rule.
    named: OrdSet<(String, ServiceId)>,
}

impl State {
    pub(super) fn index_placement(&mut self, id: ServiceId, new: Option<&Service>) {
        let index = &mut self.index.placement;
        let new = new.map(|it| PlacementOptions::of(&it.spec.labels));
        for rule in index.options.remove(&id).iter().flat_map(|it| &it.affinity) {
            index.named.remove(&(rule.service.clone(), id));
        }
        if let Some(new) = new.filter(|it| *it != PlacementOptions::default()) {
            index
                .named
                .extend(new.affinity.iter().map(|it| (it.service.clone(), id)));
            index.options.insert(id, Arc::new(new));
        }
    }

    /// Returns `None` if all of them have their defaults.
    pub(crate) fn placement(&self, id: ServiceId) -> Option<&PlacementOptions> {
        self.index.placement.options.get(&id).map(|it| &**it)
    }

    pub(crate) fn priority(&self, id: ServiceId) -> i32 {
        self.placement(id).map_or(0, |it| it.priority)
    }

    /// The services that have affinity rules.
    pub(crate) fn with_affinity(&self) -> impl Iterator<Item = &Arc<Service>> {
        let all = self.index.placement.options.iter();
        all.filter(|(_, it)| !it.affinity.is_empty())
            .filter_map(|(id, _)| self.service(*id))
    }

    /// Those of them that have a required rule, and a task on a node.
    pub(crate) fn placed_with_affinity(&self) -> impl Iterator<Item = &Arc<Service>> {
        let all = self.index.placement.options.iter();
        all.filter(|(_, options)| options.affinity.iter().any(|rule| !rule.preferred))
            .filter(|(id, _)| self.hosts_of(**id).next().is_some())
            .filter_map(|(id, _)| self.service(*id))
    }

    /// The services with an affinity rule that has this name.
    pub(crate) fn with_affinity_to(&self, name: &str) -> Vec<&Arc<Service>> {
        let named = &self.index.placement.named;
        if named.is_empty() {
            return Vec::new();
        }
        let from = named.range((name.to_owned(), ServiceId::new(0))..);
        from.take_while(|(it, _)| it == name)
            .filter_map(|(_, id)| self.service(*id))
            .collect()
    }

    /// The nodes with a task of the service that has not ended and is to run.
    pub(crate) fn hosts_of(&self, service: ServiceId) -> impl Iterator<Item = NodeId> {
        let all = (service, NodeId::new(0))..=(service, NodeId::new(u128::MAX));
        self.index.spread.range(all).map(|((_, node), _)| *node)
    }
}
