//! Refuses a stack in which the name of one of its services would lead to another stack. Pure.
//!
//! A task finds the names of its own stack first, but only on the networks that it is attached to.

use super::desired::{DesiredService, DesiredStack, NAMESPACE};
use super::plan::ExistingObjects;

/// A service that would reach another stack by the name of a service of its own.
#[derive(Debug, thiserror::Error)]
#[error(
    "the name {name} is ambiguous for {client}: on network {network} it leads to {other}, because {client} shares no network \
     with {own}; attach both to one network, or rename {own}"
)]
pub(super) struct AmbiguousName {
    name: String,
    client: String,
    network: String,
    other: String,
    own: String,
}

fn aliases<'a>(service: &'a DesiredService, network: &str) -> Option<&'a Vec<String>> {
    service
        .networks
        .iter()
        .find(|(name, _)| name == network)
        .map(|(_, aliases)| aliases)
}

/// Returns a service of the stack that has `name`, unless `client` finds one on its networks.
fn out_of_reach<'a>(
    desired: &'a DesiredStack,
    client: &DesiredService,
    name: &String,
) -> Option<&'a DesiredService> {
    let mut found = None;
    for service in &desired.services {
        for (network, names) in &service.networks {
            if !names.contains(name) {
                continue;
            }
            if aliases(client, network).is_some() {
                return None;
            }
            found = Some(service);
        }
    }
    found
}

pub(super) fn check(
    desired: &DesiredStack,
    present: &ExistingObjects,
) -> Result<(), Box<AmbiguousName>> {
    let others = present.services.iter().map(|other| &other.spec);
    for other in others.filter(|other| other.labels.get(NAMESPACE) != Some(&desired.stack)) {
        for used in &other.task.networks {
            let mut networks = present.networks.iter();
            let Some(network) = networks.find(|network| network.id == used.network) else {
                continue;
            };
            let network = &network.spec.name;
            let clients = desired.services.iter();
            for client in clients.filter(|client| aliases(client, network).is_some()) {
                for name in used.aliases.iter().chain([&other.name]) {
                    if let Some(own) = out_of_reach(desired, client, name) {
                        return Err(Box::new(AmbiguousName {
                            name: name.clone(),
                            client: client.spec.name.clone(),
                            network: network.clone(),
                            other: other.name.clone(),
                            own: own.spec.name.clone(),
                        }));
                    }
                }
            }
        }
    }
    Ok(())
}
