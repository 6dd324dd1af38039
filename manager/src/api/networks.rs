//! Commands for networks and images.

use std::sync::Arc;

use skep_proto::cluster::Cluster;
use skep_proto::ids::{NetworkId, RequestId};
use skep_proto::image::Image;
use skep_proto::network::{NetworkSpec, Predefined, unsupported_reason};
use skep_proto::spec::{PublishMode, ServiceSpec};
use skep_proto::time::WallTime;
use skep_proto::validate;
use tonic::Status;

use super::{Control, retry_on_conflict, warnings};
use crate::access::Access;
use crate::plan;
use crate::rpc::errors;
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
        let access = Access::current(&state)?;
        let network = access.network(reference)?;
        access.check_owner(&network.spec.name, &network.spec.labels)?;
        if let Some(reason) =
            Predefined::of(network.id).and_then(|it| unsupported_reason(it.name()))
        {
            return Err(Status::invalid_argument(format!(
                "\"{reference}\": {reason}"
            )));
        }
        let mut changes = vec![Change::DeleteNetwork {
            network: network.id,
            version: network.version,
        }];
        if network.spec.ingress {
            let mut ports = state
                .ports()
                .filter(|(_, _, _, mode)| *mode == PublishMode::Ingress);
            if let Some(service) = ports.find_map(|(_, _, id, _)| state.service(id)) {
                return Err(Status::failed_precondition(format!(
                    "the ingress network is in use by service \"{}\"; remove its published ports first",
                    service.spec.name
                )));
            }
            if let Some((service, _)) = crate::routes::served(&state).routes.first() {
                return Err(Status::failed_precondition(format!(
                    "the ingress network is in use by service \"{}\"; remove its routes first",
                    service.spec.name
                )));
            }
            let mut cluster = Cluster::clone(&*self.cluster(&state)?);
            cluster.spec.ingress_removed = true;
            changes.push(Change::PutCluster(Arc::new(cluster)));
        }
        self.commit(request, Answer::Network(network.id), changes)
            .await?;
        Ok(network.id)
    }

    /// Registers an image name for the whole cluster. If a manager gave the name and `image` names a node, the name
    /// becomes that node's instead, and so comes after the registry.
    pub(super) async fn put_img(&self, request: RequestId, image: Image) -> Result<(), Status> {
        validate::image("IMAGE", &image.name).map_err(|error| errors::invalid(&error))?;
        let _turn = self.store.image_names.lock().await;
        let state = self.read().await?;
        let is_preferred = state
            .image(&image.name)
            .is_some_and(|known| known.named_by.is_none());
        if is_preferred && image.named_by.is_some() && state.answered(request).is_none() {
            let (response, name) = (Answer::Image(image.digest), image.name.clone());
            let changes = vec![
                Change::DeleteImage { name },
                Change::PutImage(Arc::new(image)),
            ];
            return self.commit(request, response, changes).await.map(drop);
        }

        let image = Image {
            named_by: None,
            ..image
        };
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
    Access::current(state)?.check_network(spec)?;
    authorized_creation(state, id, spec)
}

/// Like [`creation`], for a valid spec whose caller checks the token's rights.
pub(super) fn authorized_creation(
    state: &State,
    id: NetworkId,
    spec: &NetworkSpec,
) -> Result<Change, Status> {
    if let Some(other) = state.ingress().filter(|_| spec.ingress) {
        return Err(Status::failed_precondition(format!(
            "a cluster can have only one ingress network; remove the current one with: skep network rm {}",
            other.spec.name
        )));
    }
    if spec.encrypted {
        check_some_node_encrypts(state)?;
    }
    if state.network_named(&spec.name).is_some() {
        return Err(Status::already_exists(format!(
            "a network named \"{}\" exists already; choose another name",
            spec.name
        )));
    }
    let network = plan::new_network(state, id, spec.clone(), WallTime::now())
        .map_err(|error| Status::failed_precondition(error.to_string()))?;
    Ok(Change::PutNetwork(Arc::new(network)))
}

fn check_some_node_encrypts(state: &State) -> Result<(), Status> {
    match warnings::nodes_without_encryption(state) {
        (count, Some(nodes)) if count == state.nodes().count() => {
            Err(Status::failed_precondition(format!(
                "no node can run an encrypted network: {nodes}; use a kernel with WireGuard (modprobe wireguard), or omit \
             the option encrypted"
            )))
        }
        _ => Ok(()),
    }
}

/// Checks that the cluster has the networks that the attachments and ports of a service need.
pub(super) fn check_service(state: &State, spec: &ServiceSpec) -> Result<(), Status> {
    let is_removed =
        state.ingress().is_none() && state.cluster().is_some_and(|it| it.spec.ingress_removed);
    if is_removed
        && spec
            .ports
            .iter()
            .any(|port| port.mode == PublishMode::Ingress)
    {
        return Err(Status::failed_precondition(
            "--publish: the cluster has no ingress network; create one with: skep network create --ingress ingress",
        ));
    }
    if spec.task.predefined_network().is_some() {
        return Ok(());
    }
    for used in &spec.task.networks {
        let Some(network) = state.network(used.network) else {
            return Err(Status::not_found(format!(
                "network {} does not exist; list networks with: skep network ls",
                used.network
            )));
        };
        if network.spec.ingress {
            return Err(Status::invalid_argument(
                "--network: the ingress network is reserved for --publish and cannot be named here",
            ));
        }
    }
    Ok(())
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
