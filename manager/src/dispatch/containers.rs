//! Serves the requests of nodes to attach their standalone containers to overlays, and to detach them.

use std::time::{Duration, Instant};

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::network::Network;
use skep_proto::validate;
use skep_proto::wire::endpoint_request::Action;
use skep_proto::wire::{self, WireError};
use tonic::Status;

use super::Dispatch;
use crate::plan::containers::{self, AttachError, AttachRequest};
use crate::rpc::resolve;
use crate::state::{ApplyError, Change, Entry, State};

/// Maximum number of attempts to commit a change while tasks and other containers take addresses.
const MAX_ATTEMPTS: usize = 20;
/// How long an attachment waits for the nodes of its network. A later node misses the container's first packets.
const PROGRAMMED_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) async fn serve(
    dispatch: &Dispatch,
    node: NodeId,
    request: wire::EndpointRequest,
) -> Result<wire::EndpointAnswer, Status> {
    let state = dispatch.store.read().await;
    let state = state.map_err(|error| Status::unavailable(error.to_string()))?;
    let network = resolve::network(&state, &request.network)?;
    containers::check_attachable(&network).map_err(refused)?;
    let endpoints = match request.action {
        None => Vec::from_iter(state.containers_on(network.id).map(|it| it.as_ref().into())),
        Some(Action::Attach(it)) => {
            vec![attach(dispatch, &network, read_request(node, it)?).await?]
        }
        Some(Action::Detach(it)) => {
            let container: TaskId = wire::id(&it.container, "container").map_err(malformed)?;
            let change = |state: &State| {
                containers::detach(state, network.id, (node, container), it.revision)
            };
            commit(dispatch, &|state| Ok(Vec::from_iter(change(state)))).await?;
            Vec::new()
        }
        Some(Action::Evict(reference)) => {
            commit(dispatch, &|state| evict(state, &network, node, &reference)).await?;
            Vec::new()
        }
    };
    Ok(wire::EndpointAnswer {
        network: Some(network.as_ref().into()),
        endpoints,
    })
}

fn refused(error: AttachError) -> Status {
    Status::failed_precondition(error.to_string())
}

fn malformed(error: WireError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn read_request(node: NodeId, from: wire::AttachContainer) -> Result<AttachRequest, Status> {
    let container: TaskId = wire::id(&from.container, "container").map_err(malformed)?;
    if !container.is_standalone() {
        return Err(Status::invalid_argument(
            "only a standalone container can be attached",
        ));
    }
    validate::container_name(&from.name)
        .and(validate::dns_names(
            from.aliases.iter().chain(&from.hostname),
        ))
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let address = from.address.map(|it| wire::ipv4(&it, "address"));
    Ok(AttachRequest {
        node,
        container,
        name: from.name,
        hostname: from.hostname,
        aliases: from.aliases,
        address: address.transpose().map_err(malformed)?,
    })
}

async fn attach(
    dispatch: &Dispatch,
    network: &Network,
    request: AttachRequest,
) -> Result<wire::ContainerEndpoint, Status> {
    let changes =
        |state: &State| containers::attach(state, network, request.clone()).map_err(refused);
    commit(dispatch, &changes).await?;
    let (started, mut wanted) = (Instant::now(), None);
    loop {
        let state = dispatch.store.stale();
        let endpoint = containers::find(&state, network.id, request.node, request.container);
        let endpoint =
            endpoint.ok_or_else(|| Status::unavailable("the container was detached meanwhile"))?;
        // A node creates its key when it gets its first encrypted network, and the others need that key.
        let has_key = state
            .node(request.node)
            .is_some_and(|it| !it.description.network.keys.is_empty());
        wanted = wanted
            .or((has_key || !state.sends_encrypted(network)).then(|| state.revision(network.id)));
        let seen = dispatch.live.seen(Instant::now(), 0);
        let is_known = |revision| containers::is_programmed(&state, &seen, network.id, revision);
        if wanted.is_some_and(is_known) || started.elapsed() >= PROGRAMMED_TIMEOUT {
            return Ok(endpoint.as_ref().into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn evict(
    state: &State,
    network: &Network,
    caller: NodeId,
    reference: &str,
) -> Result<Vec<Change>, Status> {
    let name = &network.spec.name;
    let found = state.containers_on(network.id);
    let found: Vec<_> = found
        .filter(|it| it.name == reference || it.container.to_string() == reference)
        .collect();
    let Some(first) = found.first() else {
        return Err(Status::not_found(format!(
            "no container {reference} is on network {name}"
        )));
    };
    let lost: Vec<Change> = found
        .iter()
        .filter(|it| state.is_down(it.node))
        .map(|it| containers::end(it))
        .collect();
    if lost.is_empty() || !state.node(caller).is_some_and(|it| it.manages()) {
        return Err(Status::failed_precondition(format!(
            "container {reference} is on node {}; disconnect it there, or on a manager if that node is down",
            first.node
        )));
    }
    Ok(lost)
}

async fn commit(
    dispatch: &Dispatch,
    changes: &(dyn Fn(&State) -> Result<Vec<Change>, Status> + Sync),
) -> Result<(), Status> {
    // Concurrent requests would all choose the same address.
    let _turn = dispatch.endpoints.lock().await;
    for _ in 0..MAX_ATTEMPTS {
        let entry = Entry {
            changes: changes(&dispatch.store.stale())?,
            atomic: true,
            ..Entry::default()
        };
        if entry.changes.is_empty() {
            return Ok(());
        }
        let outcome = dispatch.store.propose(entry).await;
        let outcome = outcome.map_err(|error| Status::unavailable(error.to_string()))?;
        match outcome.dropped.first().map(|it| &it.reason) {
            None => return Ok(()),
            Some(
                ApplyError::Stale { .. }
                | ApplyError::AddressTaken { .. }
                | ApplyError::Exists { .. },
            ) => {}
            Some(reason @ ApplyError::TooMany { .. }) => {
                return Err(Status::failed_precondition(reason.to_string()));
            }
            // The next request sees what is missing.
            Some(reason) => return Err(Status::unavailable(reason.to_string())),
        }
    }
    Err(Status::unavailable(
        "the network changed concurrently; try again",
    ))
}
