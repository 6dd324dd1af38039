//! The calls that ask a node about its volumes, or have it rename or delete one.

pub(crate) mod standby;

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::task::Slot;
use skep_proto::validate;
use skep_proto::wire;
use skep_proto::wire::node_volumes_client::NodeVolumesClient;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::decision::{CopyReports, Output, VolumeRequest};
use crate::raft_store::RaftStore;
use crate::rpc::errors;
use crate::state::{CopyReport, State, VolumeUser};
use crate::streams::NodeChannels;

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes that a node may report at once: far more than its longest list of volumes takes.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

/// Limits the duration of a call to a node.
pub(crate) async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let result = timeout(CALL_TIMEOUT, call).await;
    result.unwrap_or_else(|_| {
        Err(Status::deadline_exceeded(
            "the node did not respond in time",
        ))
    })
}

pub(crate) struct VolumeCalls {
    store: RaftStore,
    nodes: NodeChannels,
}

impl VolumeCalls {
    pub(crate) fn new(store: RaftStore, nodes: NodeChannels) -> Self {
        Self { store, nodes }
    }

    pub(crate) async fn serve(
        &self,
        node: NodeId,
        request: &VolumeRequest,
    ) -> Result<Output, Status> {
        match request {
            VolumeRequest::InspectAll => in_time(self.inspect(node, Vec::new())).await,
            VolumeRequest::Inspect(names) => in_time(self.inspect(node, names.clone())).await,
            VolumeRequest::SetAside {
                name,
                number,
                new_name,
            } => in_time(self.set_aside(node, name, *number, new_name)).await,
        }
    }

    /// Deletes copies of the volumes of a removed stack. A failure does not keep the others.
    pub(crate) async fn delete(&self, node: NodeId, names: &[String]) -> Result<Output, Status> {
        // A deposed leader must not delete a volume that the next deploy has created.
        let state = self.store.read().await;
        let state = state.map_err(|error| errors::not_read(&error))?;
        let doomed = BTreeSet::from_iter(state.doomed_volumes().map(|(name, _)| name));
        if !names.iter().all(|name| doomed.contains(name)) {
            return Err(Status::aborted("the removal of the stack has moved on"));
        }

        let mut client = in_time(self.client(node)).await?;
        let mut result = Ok(Output::Nothing);
        for name in names {
            let request = wire::NodeCopyRequest { name: name.clone() };
            if let Err(status) = in_time(client.delete_copy(request)).await
                && status.code() != Code::NotFound
            {
                result = Err(status);
            }
        }
        result
    }

    async fn set_aside(
        &self,
        node: NodeId,
        name: &str,
        number: u64,
        new_name: &str,
    ) -> Result<Output, Status> {
        // A deposed leader must not rename a copy that is in use by now.
        let state = self
            .store
            .read()
            .await
            .map_err(|error| errors::not_read(&error))?;
        let requested = state
            .volume(name)
            .and_then(|volume| volume.copies.get(&node)?.set_aside);
        if requested != Some(number) {
            return Ok(Output::Nothing);
        }
        drop(state);

        let message = wire::SetCopyAsideRequest {
            name: name.to_owned(),
            new_name: new_name.to_owned(),
        };
        let response = self.client(node).await?.set_copy_aside(message).await?;
        Ok(Output::SetAside(response.get_ref().renamed))
    }

    /// Without `names`, it asks about all volumes.
    async fn inspect(&self, node: NodeId, names: Vec<String>) -> Result<Output, Status> {
        let mut reports = CopyReports {
            asked: self.store.now(),
            copies: Vec::new(),
            running: Vec::new(),
        };
        let message = inspect_request(&self.store.stale(), node, names);
        let mut stream = self
            .client(node)
            .await?
            .inspect_copies(message)
            .await?
            .into_inner();

        let mut bytes = 0;
        while let Some(details) = stream.message().await? {
            bytes += size_of_val(&details) + prost::Message::encoded_len(&details);
            if bytes > MAX_RESPONSE_BYTES {
                return Err(Status::resource_exhausted("its report is too large"));
            }
            validate::volume_name("name", &details.name)
                .map_err(|error| errors::invalid(&error))?;

            let running = details.uses.iter().filter_map(|used| used.running.as_ref());
            reports
                .running
                .extend(running.filter_map(|id| wire::id::<TaskId>(id, "running").ok()));
            reports.copies.push(report(details));
        }
        Ok(Output::Copies(reports))
    }

    pub(crate) async fn client(&self, id: NodeId) -> Result<NodeVolumesClient<Channel>, Status> {
        if self.store.peek(|state| state.node(id).is_none()) {
            return Err(Status::not_found("the node is unknown"));
        }
        // Clients would repeat their request after `Unavailable`.
        let channel = self.nodes.open(id).await;
        channel
            .map(NodeVolumesClient::new)
            .map_err(|status| Status::failed_precondition(status.message()))
    }
}

/// Returns the request about some of a node's copies, which also tells the node the outdated and the current ones among them.
pub fn inspect_request(
    state: &State,
    node: NodeId,
    names: Vec<String>,
) -> wire::InspectCopiesRequest {
    let outdated = names.iter().filter(|name| {
        state.volume(name).is_some_and(|volume| {
            let copy = volume.copies.get(&node);
            copy.is_some_and(|copy| copy.outdated && !copy.closed) && volume.is_idle(state, node)
        })
    });
    let outdated = outdated.cloned().collect();
    let current = names
        .iter()
        .flat_map(|name| current_for(state, node, name))
        .collect();
    wire::InspectCopiesRequest {
        names,
        outdated,
        current,
        index: state.applied(),
        node: wire::WireId::to_bytes(node),
    }
}

/// Returns the slots for which a node's copy is current.
fn current_for(state: &State, node: NodeId, name: &str) -> Vec<wire::CurrentCopy> {
    // Restored records may be older than what the node has noted.
    let volume = state
        .volume(name)
        .filter(|_| state.volume_restore().is_none());
    let volume = volume.filter(|volume| {
        let copy = volume.usable(node);
        copy.is_some_and(|copy| !copy.shared && copy.set_aside.is_none())
    });
    let users = volume.into_iter().flat_map(|volume| {
        let users = volume.users_on(node);
        users.filter(|(user, binding)| volume.lacks_note(state, user, binding))
    });
    let slots = users.filter_map(|(user, binding)| match user.slot {
        Slot::Replica(slot) => Some(wire::CurrentCopy {
            name: name.to_owned(),
            service: user.service.to_string(),
            slot,
            index: binding.generation,
        }),
        Slot::Node(_) => None,
    });
    slots.collect()
}

fn report(details: wire::CopyDetails) -> CopyReport {
    let uses = details.uses.iter().map(|used| {
        (
            VolumeUser::new(&used.service, Slot::Replica(used.slot)),
            used.index,
        )
    });
    CopyReport {
        uses: uses.collect(),
        name: details.name,
        missing: false,
        shared: details.shared,
        plugin: details.plugin,
        local_directory: details.local_directory,
        empty: details.empty,
        closed: details.closed,
        moved_in: details.moved_in,
        outdated_at: details.outdated_at,
        former_node: details
            .former_node
            .and_then(|id| wire::id(&id, "former_node").ok()),
    }
}
