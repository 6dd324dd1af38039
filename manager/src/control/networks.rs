//! Commands for networks and images.

use std::sync::Arc;

use skep_proto::ids::{NetworkId, RequestId};
use skep_proto::image::Image;
use skep_proto::network::NetworkSpec;
use skep_proto::validate;
use tonic::Status;

use super::{Control, errors, resolve, retry_on_conflict};
use crate::plan;
use crate::raft_store::wall_time;
use crate::state::{Answer, Change, State};

impl Control {
    /// Creates a network. A repeated request returns the same id.
    pub(super) async fn create_net(
        &self,
        request: RequestId,
        spec: NetworkSpec,
    ) -> Result<NetworkId, Status> {
        // Can conflict with the planner, which creates the ingress network right after cluster initialization.
        retry_on_conflict(|| self.make_net(request, &spec)).await
    }

    async fn make_net(&self, request: RequestId, spec: &NetworkSpec) -> Result<NetworkId, Status> {
        let _turn = self.networks.lock().await;
        let state = self.read().await?;
        if let Some(id) = answered(&state, request)? {
            return Ok(id);
        }
        let id = NetworkId::new(rand::random());
        let change = creation(&state, id, spec)?;
        self.commit(request, Answer::Network(id), vec![change])
            .await?;
        answered(&self.store.stale(), request)?.ok_or_else(|| {
            Status::unavailable("the result is not known on this manager yet; try again")
        })
    }

    /// Removes a network that nothing uses.
    pub(super) async fn remove_net(
        &self,
        request: RequestId,
        reference: &str,
    ) -> Result<NetworkId, Status> {
        let state = self.read().await?;
        if let Some(id) = answered(&state, request)? {
            return Ok(id);
        }
        let network = resolve::network(&state, reference)?;
        if network.spec.ingress {
            return Err(Status::failed_precondition(
                "the ingress network belongs to the cluster and cannot be removed",
            ));
        }
        let change = Change::DeleteNetwork {
            network: network.id,
            version: network.version,
        };
        self.commit(request, Answer::Network(network.id), vec![change])
            .await?;
        Ok(network.id)
    }

    /// Registers an image name for the whole cluster.
    pub(super) async fn put_img(&self, request: RequestId, image: Image) -> Result<(), Status> {
        validate::image("IMAGE", &image.name).map_err(|error| errors::invalid(&error))?;
        let image = Image {
            named_by: None,
            ..image
        };
        let state = self.read().await?;
        let known = state
            .image(&image.name)
            .is_some_and(|known| **known == image);
        if known || state.answered(request).is_some() {
            return Ok(());
        }
        let response = Answer::Image(image.digest);
        self.commit(request, response, vec![Change::PutImage(Arc::new(image))])
            .await?;
        Ok(())
    }
}

/// Validates a new network, and returns the change that creates it.
pub(super) fn creation(state: &State, id: NetworkId, spec: &NetworkSpec) -> Result<Change, Status> {
    validate::network(spec).map_err(|error| errors::invalid(&error))?;
    if spec.ingress {
        return Err(Status::failed_precondition(
            "a cluster can have only one ingress network, and it already exists",
        ));
    }
    if state.network_named(&spec.name).is_some() {
        return Err(Status::already_exists(format!(
            "a network named \"{}\" exists already; choose another name",
            spec.name
        )));
    }
    let network = plan::new_network(state, id, spec.clone(), wall_time())
        .map_err(|error| Status::failed_precondition(error.to_string()))?;
    Ok(Change::PutNetwork(Arc::new(network)))
}

fn answered(state: &State, request: RequestId) -> Result<Option<NetworkId>, Status> {
    match state.answered(request).map(|answered| &answered.answer) {
        None => Ok(None),
        Some(Answer::Network(id)) => Ok(Some(*id)),
        Some(_) => Err(Status::invalid_argument(
            "the request id was used for another command",
        )),
    }
}
