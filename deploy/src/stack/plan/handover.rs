//! Orders a deploy so that a route can move between two services. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::spec::ServiceSpec;

use super::Step;

/// The host and prefix of each route.
fn routes(spec: &ServiceSpec) -> BTreeSet<String> {
    let routes = spec.options().routing.routes.iter();
    routes
        .map(|route| format!("{}{}", route.host, route.prefix()))
        .collect()
}

/// Puts each service after those whose routes it takes, as far as dependencies allow. The dry run refuses the rest.
pub(super) fn ordered(mut steps: Vec<Step>) -> Vec<Step> {
    let mut released = BTreeMap::new();
    for step in steps.iter().filter(|step| !step.same) {
        let (kept, name) = (routes(&step.wanted.spec), &step.wanted.spec.name);
        let held = step
            .present
            .iter()
            .flat_map(|service| routes(&service.spec));
        released.extend(
            held.filter(|route| !kept.contains(route))
                .map(|route| (route, name.clone())),
        );
    }
    if released.is_empty() {
        return steps;
    }
    let mut pending = BTreeSet::from_iter(steps.iter().map(|step| step.wanted.spec.name.clone()));
    let mut ordered = Vec::new();
    while !steps.is_empty() {
        let next = steps.iter().position(|step| {
            let holders = routes(&step.wanted.spec)
                .into_iter()
                .filter_map(|route| released.get(&route));
            let dependencies = step.wanted.after.iter().map(|needed| &needed.service);
            !holders
                .chain(dependencies)
                .any(|name| pending.contains(name))
        });
        // The first step has no pending dependency.
        let step = steps.remove(next.unwrap_or(0));
        pending.remove(&step.wanted.spec.name);
        ordered.push(step);
    }
    ordered
}
