//! Finds the names of a stack that also lead to other services on a shared network. Pure.

use std::collections::BTreeSet;

use super::desired::{DesiredService, DesiredStack, NAMESPACE};
use super::plan::ExistingObjects;

fn aliases<'a>(service: &'a DesiredService, network: &str) -> Option<&'a Vec<String>> {
    service
        .networks
        .iter()
        .find(|(name, _)| name == network)
        .map(|(_, aliases)| aliases)
}

/// Returns a warning for each such name that a service of the stack does not find on one of the stack's own networks first.
pub(super) fn warnings(desired: &DesiredStack, present: &ExistingObjects) -> BTreeSet<String> {
    let is_foreign = |owner: Option<&String>| owner != Some(&desired.stack);
    let shared = Vec::from_iter(
        present
            .networks
            .iter()
            .filter(|network| is_foreign(network.spec.labels.get(NAMESPACE))),
    );
    let finds_own = |client: &DesiredService, name: &String| {
        let mut own = client
            .networks
            .iter()
            .filter(|(own, _)| shared.iter().all(|network| network.spec.name != *own));
        own.any(|(network, _)| {
            desired
                .services
                .iter()
                .filter_map(|service| aliases(service, network))
                .any(|names| names.contains(name))
        })
    };

    let mut warnings = BTreeSet::new();
    for network in &shared {
        let clients = Vec::from_iter(
            desired
                .services
                .iter()
                .filter(|service| aliases(service, &network.spec.name).is_some()),
        );
        let others = present
            .services
            .iter()
            .filter(|other| !clients.is_empty() && is_foreign(other.spec.labels.get(NAMESPACE)));
        for other in others.map(|other| &other.spec) {
            let attached = other
                .task
                .networks
                .iter()
                .filter(|used| used.network == network.id);
            for name in attached.flat_map(|used| used.aliases.iter().chain([&other.name])) {
                let has_name = |service: &&DesiredService| {
                    service
                        .networks
                        .iter()
                        .any(|(_, aliases)| aliases.contains(name))
                };
                if let Some(own) = desired.services.iter().find(has_name)
                    && let Some(client) = clients.iter().find(|client| !finds_own(client, name))
                {
                    warnings.insert(format!(
                        "the name {name} is ambiguous for {}: on network {} it leads to {}; use the name {}, or a network of \
                         this stack",
                        client.spec.name, network.spec.name, other.name, own.spec.name
                    ));
                }
            }
        }
    }
    warnings
}
