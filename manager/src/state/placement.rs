//! Indexes the placement options of services, so that their labels are parsed once. Pure.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::option::{AffinityRule, PlacementOptions};
use skep_proto::service::Service;

use super::State;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct PlacementIndex {
    /// Only of the services that have one.
    options: OrdMap<ServiceId, Arc<PlacementOptions>>,
    /// The name in each affinity rule, with the service that has the rule.
    named: OrdSet<(String, ServiceId)>,
    /// The same for the required rules to run with a service.
    followed: OrdSet<(String, ServiceId)>,
    /// The same for the required rules to stay away from one.
    avoided: OrdSet<(String, ServiceId)>,
    /// The services with tasks that are being moved.
    moving: OrdSet<ServiceId>,
}

impl PlacementIndex {
    /// Returns the sets that list a rule.
    fn sets_of(
        &mut self,
        rule: &AffinityRule,
    ) -> impl Iterator<Item = &mut OrdSet<(String, ServiceId)>> + use<'_> {
        let required = if rule.away {
            &mut self.avoided
        } else {
            &mut self.followed
        };
        let required = (!rule.preferred).then_some(required);
        required.into_iter().chain([&mut self.named])
    }
}

impl State {
    pub(super) fn index_placement(&mut self, id: ServiceId, new: Option<&Service>) {
        let index = &mut self.index.placement;
        if new.is_some_and(|service| !service.moving.is_empty()) {
            index.moving.insert(id);
        } else if index.moving.contains(&id) {
            index.moving.remove(&id);
        }

        let new = new.map(|service| &service.spec.options().placement);
        for rule in index.options.remove(&id).iter().flat_map(|it| &it.affinity) {
            for set in index.sets_of(rule) {
                set.remove(&(rule.service.clone(), id));
            }
        }
        if let Some(new) = new.filter(|options| **options != PlacementOptions::default()) {
            for rule in &new.affinity {
                for set in index.sets_of(rule) {
                    set.insert((rule.service.clone(), id));
                }
            }
            index.options.insert(id, Arc::new(new.clone()));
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

    /// Whether a service has to run with one of this name.
    pub(crate) fn is_followed(&self, name: &str) -> bool {
        let followed = &self.index.placement.followed;
        let mut from = followed.range((name.to_owned(), ServiceId::new(0))..);
        from.next().is_some_and(|(followed, _)| followed == name)
    }

    /// The names of the services that another has to stay away from, each once.
    pub(crate) fn avoided_names(&self) -> impl Iterator<Item = &str> {
        let avoided = &self.index.placement.avoided;
        let all = std::iter::successors(avoided.get_min(), move |(name, _)| {
            let last = (name.clone(), ServiceId::new(u128::MAX));
            avoided
                .range((Bound::Excluded(last), Bound::Unbounded))
                .next()
        });
        all.map(|(name, _)| name.as_str())
    }

    /// The services with tasks that are being moved.
    pub(crate) fn with_moving_tasks(&self) -> impl Iterator<Item = &Arc<Service>> {
        let moving = self.index.placement.moving.iter();
        moving.filter_map(|id| self.service(*id))
    }

    /// The nodes with a task of the service that has not ended and is to run.
    pub(crate) fn hosts_of(&self, service: ServiceId) -> impl Iterator<Item = NodeId> {
        let all = (service, NodeId::new(0))..=(service, NodeId::new(u128::MAX));
        self.index.spread.range(all).map(|((_, node), _)| *node)
    }
}
