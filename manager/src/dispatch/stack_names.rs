//! Keeps a name such as `db` from leading to another stack on a shared network while the own `db` is absent: before its turn
//! in a deploy, or during the removal of the stack. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::spec::ServiceSpec;
use skep_proto::view::{EndpointView, ServiceView};

use crate::state::State;
use crate::state::stacks::{Phase, stack_of};

/// Gives one service of each stack on a network the names of that stack which others have there too.
pub(super) fn reserve(state: &State, services: &mut Vec<ServiceView>, endpoints: &[EndpointView]) {
    let mut stacks = BTreeMap::from_iter(
        services
            .iter()
            .map(|service| (service.id, service.stack.clone())),
    );
    let mut removed = Vec::new();
    for service in endpoints
        .iter()
        .filter_map(|endpoint| state.service(endpoint.service))
    {
        if let Some(stack) = stack_of(&service.spec).filter(|_| !stacks.contains_key(&service.id)) {
            stacks.insert(service.id, stack.clone());
            removed.push(ServiceView {
                id: service.id,
                name: String::new(),
                aliases: Vec::new(),
                vip: None,
                stack: stack.clone(),
                reserved_names: Vec::new(),
            });
        }
    }
    let mut unserved = BTreeSet::from_iter(stacks.values());
    if unserved.len() < 2 {
        return;
    }
    services.extend(removed);

    let mut holders: BTreeMap<String, BTreeSet<&String>> = BTreeMap::new();
    let named = services.iter().flat_map(|service| {
        service
            .aliases
            .iter()
            .chain([&service.name])
            .map(|name| (name, service.id))
    });
    let hosts = endpoints
        .iter()
        .filter_map(|endpoint| Some((endpoint.hostname.as_ref()?, endpoint.service)));
    for (name, id) in named.chain(hosts) {
        holders
            .entry(name.to_ascii_lowercase())
            .or_default()
            .extend(stacks.get(&id));
    }

    for service in services
        .iter_mut()
        .filter(|service| !service.stack.is_empty())
    {
        if unserved.remove(&service.stack) {
            let is_foreign = |name: &String| {
                holders
                    .get(name)
                    .is_some_and(|stacks| stacks.iter().any(|stack| **stack != service.stack))
            };
            service.reserved_names = own_names(state, &service.stack)
                .into_iter()
                .filter(is_foreign)
                .collect();
        }
    }
}

/// Returns the names that the files of a stack give to its services.
fn own_names(state: &State, stack: &str) -> BTreeSet<String> {
    let of_spec = |spec: &ServiceSpec| {
        let aliases = spec.task.networks.iter().flat_map(|used| &used.aliases);
        Vec::from_iter(aliases.chain(&spec.task.container.hostname).cloned())
    };
    let removed = state
        .removed_services()
        .filter(|service| stack_of(&service.spec).is_some_and(|own| own == stack));
    let mut names = Vec::from_iter(
        state
            .stack_services(stack)
            .chain(removed)
            .flat_map(|service| of_spec(&service.spec)),
    );

    // The release that is under way, and the one before it.
    let prefix = format!("{stack}_");
    let releases = state.releases(stack).iter().rev();
    for release in releases.filter(|release| {
        release.number > 0 && release.phase != Phase::RolledBack && !release.is_removal()
    }) {
        names.extend(
            state
                .staged(release)
                .filter(|staged| staged.base.is_none())
                .flat_map(|staged| of_spec(&staged.spec)),
        );
        names.extend(
            release
                .spec
                .members
                .iter()
                .filter_map(|member| Some(member.name.strip_prefix(&prefix)?.to_owned())),
        );
        if !release.is_open() {
            break;
        }
    }
    names.iter().map(|name| name.to_ascii_lowercase()).collect()
}
