//! Warns of the services that new tasks cannot reach. A node whose daemon is silent does not learn where to reply. Pure.

use std::collections::BTreeSet;

use skep_proto::service::Service;

use crate::state::{Serving, State};

pub(crate) fn warning(state: &State, service: &Service) -> Option<String> {
    state.serving_nodes().next()?;
    let is_silent = |peer: &Service| {
        let backends = state
            .tasks_of(peer.id)
            .filter(|task| state.serving(task) != Serving::No);
        let mut nodes = backends.filter_map(|task| task.node).peekable();
        nodes.peek().is_some() && nodes.all(|node| state.serving_since(node).is_some())
    };
    let networks = service.spec.task.networks.iter();
    let names: BTreeSet<&str> = networks
        .flat_map(|used| state.services_on(used.network))
        .filter(|peer| peer.id != service.id && !peer.spec.mode.is_job() && is_silent(peer))
        .map(|peer| peer.spec.name.as_str())
        .collect();

    names.first()?;
    Some(format!(
        "new tasks of {} cannot reach {} until the daemon there responds again; see: skep status",
        service.spec.name,
        Vec::from_iter(names).join(", ")
    ))
}
