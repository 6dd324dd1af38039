//! Orders a deploy so that a route can move between two services. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::option::ROUTE;
use skep_proto::route::Route;
use skep_proto::spec::ServiceSpec;

use super::plan::Step;

/// The host and prefix of each route.
fn routes(spec: &ServiceSpec) -> BTreeSet<String> {
    let routes = spec
        .labels
        .get(ROUTE.label)
        .and_then(|it| Route::list(it).ok());
    routes
        .iter()
        .flatten()
        .map(|it| format!("{}{}", it.host, it.prefix()))
        .collect()
}

/// Puts each service after those whose routes it takes, as far as dependencies allow. The dry run refuses the rest.
pub(super) fn ordered(mut steps: Vec<Step>) -> Vec<Step> {
    let mut released = BTreeMap::new();
    for step in steps.iter().filter(|it| !it.same) {
        let (kept, name) = (routes(&step.wanted.spec), &step.wanted.spec.name);
        let held = step.present.iter().flat_map(|it| routes(&it.spec));
        released.extend(
            held.filter(|it| !kept.contains(it))
                .map(|it| (it, name.clone())),
        );
    }
    if released.is_empty() {
        return steps;
    }
    let mut pending = BTreeSet::from_iter(steps.iter().map(|it| it.wanted.spec.name.clone()));
    let mut ordered = Vec::new();
    while !steps.is_empty() {
        let next = steps.iter().position(|step| {
            let holders = routes(&step.wanted.spec)
                .into_iter()
                .filter_map(|it| released.get(&it));
            let dependencies = step.wanted.after.iter().map(|it| &it.service);
            !holders.chain(dependencies).any(|it| pending.contains(it))
        });
        // The first step has no pending dependency.
        let step = steps.remove(next.unwrap_or(0));
        pending.remove(&step.wanted.spec.name);
        ordered.push(step);
    }
    ordered
}
