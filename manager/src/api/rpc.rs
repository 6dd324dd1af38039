//! The `Control` gRPC service: converts requests and responses. Apart from `show`, the only file of this module that
//! uses generated types.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::ids::RequestId;
use skep_proto::image::Image;
use skep_proto::limits::REASON;
use skep_proto::network::NetworkSpec;
use skep_proto::node::{NodeSpec, Role};
use skep_proto::spec::ServiceSpec;
use skep_proto::time::WallTime;
use skep_proto::wire::{self, WireError, WireId};
use tonic::{Request, Response, Status};

use super::conceal::Values;
use super::images::image_options;
use super::rollout::{ChangeRequest, RolloutOptions, UpdateAction};
use super::run_mode::RunMode;
use super::settings::Settings;
use super::{Control, events, retry_on_conflict, show, tasks, watch};
use crate::access::Access;
use crate::actor;
use crate::plan::Author;
use crate::plan::stop::Guard;
use crate::rpc::{errors, limits, resolve};

type RpcResult<T> = Result<Response<T>, Status>;

pub(super) fn request_id(bytes: &[u8]) -> Result<RequestId, Status> {
    wire::request_id(bytes).map_err(|error| errors::malformed(&error))
}

pub(super) fn spec<W, T>(message: Option<W>) -> Result<T, Status>
where
    T: TryFrom<W, Error = WireError>,
{
    wire::message(message, "spec").map_err(|error| errors::malformed(&error))
}

fn stale(read: Option<wire::Read>) -> bool {
    read.is_some_and(|read| read.stale)
}

/// Returns the author of the current request.
fn author(by: String, why: String) -> Result<Author, Status> {
    limits::check(REASON, "--reason", why.len())?;
    limits::check(REASON, "by", by.len())?;
    let (at, by) = (WallTime::now(), actor::author(by));
    Ok(Author { by, why, at })
}

fn run(only_try: bool) -> RunMode {
    if only_try {
        RunMode::Try
    } else {
        RunMode::Change
    }
}

#[tonic::async_trait]
impl wire::control_server::Control for Control {
    async fn events(
        &self,
        request: Request<wire::EventsRequest>,
    ) -> RpcResult<events::EventStream> {
        let events = self.event_stream(request.into_inner()).await?;
        Ok(Response::new(events))
    }

    async fn create_service(
        &self,
        request: Request<wire::CreateServiceRequest>,
    ) -> RpcResult<wire::CreateServiceAnswer> {
        let message = request.into_inner();
        let spec: ServiceSpec = spec(message.spec)?;
        limits::images(&spec, None)?;
        let from = wire::RegistryAuthFrom::Spec;
        let mut image = image_options(message.registry_auth, from, message.no_resolve_image)?;
        image.keep_platforms = message.keep_platforms;
        let author = author(message.by, message.why)?;
        let request = request_id(&message.request)?;
        let mut warnings = super::warnings::of_new(&self.store.stale(), &spec);
        let (id, unresolved) = self.create(request, spec, image, author).await?;
        warnings.extend(unresolved);
        if let Some(service) = self.store.stale().service(id) {
            warnings.extend(self.blocked_ports(&service.spec));
        }
        Ok(Response::new(wire::CreateServiceAnswer {
            id: id.to_bytes(),
            warnings,
        }))
    }

    async fn update_service(
        &self,
        request: Request<wire::UpdateServiceRequest>,
    ) -> RpcResult<wire::UpdateServiceAnswer> {
        let always_revises = skep_proto::engine_api::is_caller(&request);
        let message = request.into_inner();
        let from = message.registry_auth_from();
        let spec: ServiceSpec = spec(message.spec)?;
        let mut image = image_options(message.registry_auth, from, message.no_resolve_image)?;
        image.keep_platforms = message.keep_platforms;
        limits::images(&spec, message.before.as_ref())?;
        let how = RolloutOptions::of(message.canary, message.before);
        let req = ChangeRequest {
            always_revises,
            request: request_id(&message.request)?,
            reference: message.reference,
            revision: message.revision,
            author: author(message.by, message.why)?,
            run: run(message.only_try),
        };
        let requested = spec.mode;
        let level = message.client_level;
        let mut changed = self.update(req, spec, image, how, level).await?;
        let kept = super::warnings::of_count(requested, &changed.service.spec);
        changed.warnings.extend(kept);
        changed
            .warnings
            .extend(self.blocked_ports(&changed.service.spec));
        Ok(Response::new(show::changed(&changed)))
    }

    async fn check_changes(
        &self,
        request: Request<tonic::Streaming<wire::PlannedChange>>,
    ) -> RpcResult<wire::CheckChangesAnswer> {
        self.check_stack(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn rollback_service(
        &self,
        request: Request<wire::RollbackServiceRequest>,
    ) -> RpcResult<wire::UpdateServiceAnswer> {
        let always_revises = skep_proto::engine_api::is_caller(&request);
        let message = request.into_inner();
        let req = ChangeRequest {
            always_revises,
            request: request_id(&message.request)?,
            reference: message.reference,
            revision: message.revision,
            author: author(message.by, message.why)?,
            run: run(message.only_try),
        };
        let changed = self.roll_back(req, message.to).await?;
        Ok(Response::new(show::changed(&changed)))
    }

    async fn change_rollout(
        &self,
        request: Request<wire::ChangeRolloutRequest>,
    ) -> RpcResult<wire::UpdateServiceAnswer> {
        let message = request.into_inner();
        let turn = match wire::RolloutAction::try_from(message.action) {
            Ok(wire::RolloutAction::Pause) => UpdateAction::Pause,
            Ok(wire::RolloutAction::Resume) => UpdateAction::Resume,
            Ok(wire::RolloutAction::Promote) => UpdateAction::Promote,
            Ok(wire::RolloutAction::Abort) => UpdateAction::Abort,
            _ => return Err(Status::invalid_argument("action: has no value")),
        };
        let req = ChangeRequest {
            always_revises: false,
            request: request_id(&message.request)?,
            reference: message.reference,
            revision: message.revision,
            author: author(message.by, message.why)?,
            run: RunMode::Change,
        };
        let changed = self.turn(req, turn).await?;
        Ok(Response::new(show::changed(&changed)))
    }

    async fn remove_service(
        &self,
        request: Request<wire::RemoveServiceRequest>,
    ) -> RpcResult<wire::RemoveServiceAnswer> {
        let message = request.into_inner();
        let request = request_id(&message.request)?;
        let response = retry_on_conflict(|| self.remove(request, &message.reference)).await?;
        Ok(Response::new(response))
    }

    async fn rebalance_services(
        &self,
        request: Request<wire::RebalanceServicesRequest>,
    ) -> RpcResult<wire::RebalanceServicesAnswer> {
        let message = request.into_inner();
        limits::filters("references", &message.references)?;
        let response = self.rebalance(&message.references, run(message.only_try));
        response.await.map(Response::new)
    }

    async fn list_services(
        &self,
        request: Request<wire::ListServicesRequest>,
    ) -> RpcResult<wire::ListServicesAnswer> {
        let with_previous = skep_proto::engine_api::is_caller(&request);
        let message = request.into_inner();
        let state = self.read_as(stale(message.read)).await?;
        let mut list = super::service_list::list(&state, &message, with_previous)?;
        let values = Values::current(&state);
        for entry in &mut list.services {
            values.in_service(&mut entry.service);
        }
        Ok(Response::new(list))
    }

    async fn get_service(
        &self,
        request: Request<wire::GetRequest>,
    ) -> RpcResult<wire::ServiceEntry> {
        let message = request.into_inner();
        let state = self.read_as(stale(message.read)).await?;
        let found = Access::current(&state)?.service(&message.reference)?;
        let mut entry = show::service(&state, &found);
        Values::current(&state).in_service(&mut entry.service);
        Ok(Response::new(entry))
    }

    async fn watch_service(
        &self,
        request: Request<wire::WatchServiceRequest>,
    ) -> RpcResult<watch::ProgressStream> {
        Ok(Response::new(self.snapshots(request.into_inner()).await?))
    }

    async fn list_tasks(
        &self,
        request: Request<wire::ListTasksRequest>,
    ) -> RpcResult<wire::ListTasksAnswer> {
        let message = request.into_inner();
        let state = self.read_as(stale(message.read)).await?;
        let mut list = tasks::list(&state, &message, self.view().conditions())?;
        let values = Values::current(&state);
        let of_page = list.specs.iter_mut().map(|listed| &mut listed.spec);
        for spec in of_page.chain(list.tasks.iter_mut().map(|entry| &mut entry.spec)) {
            values.in_task(spec);
        }
        Ok(Response::new(list))
    }

    async fn get_task(&self, request: Request<wire::GetRequest>) -> RpcResult<wire::TaskEntry> {
        let message = request.into_inner();
        let state = self.read_as(stale(message.read)).await?;
        let found = Access::current(&state)?.task(&message.reference)?;
        let mut entry = show::task(
            &state,
            &mut Guard::new(&state, self.view().conditions()),
            &found,
        );
        Values::current(&state).in_task(&mut entry.spec);
        Ok(Response::new(entry))
    }

    async fn why_task(&self, request: Request<wire::GetRequest>) -> RpcResult<wire::WhyTaskAnswer> {
        let message = request.into_inner();
        let state = self.read_as(stale(message.read)).await?;
        let found = Access::current(&state)?.task(&message.reference)?;
        let mut why = show::why(&state, &found, self.view().conditions());
        if let Some(entry) = &mut why.task {
            Values::current(&state).in_task(&mut entry.spec);
        }
        Ok(Response::new(why))
    }

    async fn list_nodes(
        &self,
        request: Request<wire::ListNodesRequest>,
    ) -> RpcResult<wire::ListNodesAnswer> {
        let message = request.into_inner();
        limits::filters("references", &message.references)?;
        let state = self.read_as(stale(message.read)).await?;
        let passes = |it: &&Arc<skep_proto::node::Node>| {
            let id = it.id.to_string();
            let named =
                |text: &String| it.description.hostname.starts_with(text) || id.starts_with(text);
            message.references.is_empty() || message.references.iter().any(named)
        };
        let nodes = state
            .nodes()
            .filter(passes)
            .map(|it| self.show_node(&state, it))
            .collect();
        Ok(Response::new(wire::ListNodesAnswer { nodes }))
    }

    async fn get_node(&self, request: Request<wire::GetRequest>) -> RpcResult<wire::NodeEntry> {
        let message = request.into_inner();
        let state = self.read_as(stale(message.read)).await?;
        let found = resolve::node(&state, &message.reference)?;
        Ok(Response::new(self.show_node(&state, &found)))
    }

    async fn update_node(
        &self,
        request: Request<wire::UpdateNodeRequest>,
    ) -> RpcResult<wire::NodeEntry> {
        let message = request.into_inner();
        let spec: NodeSpec = spec(message.spec)?;
        let request = request_id(&message.request)?;
        let id = self
            .update_nod(request, &message.reference, message.version, spec)
            .await?;
        let state = self.store.stale();
        let found = resolve::node(&state, &id.to_string())?;
        Ok(Response::new(self.show_node(&state, &found)))
    }

    async fn drain_node(
        &self,
        request: Request<wire::DrainNodeRequest>,
    ) -> RpcResult<wire::NodeEntry> {
        let message = request.into_inner();
        let request = request_id(&message.request)?;
        let id = retry_on_conflict(|| self.start_drain(request, &message.reference, message.force))
            .await?;
        let state = self.store.stale();
        let found = resolve::node(&state, &id.to_string())?;
        Ok(Response::new(self.show_node(&state, &found)))
    }

    async fn remove_node(
        &self,
        request: Request<wire::RemoveNodeRequest>,
    ) -> RpcResult<wire::RemoveNodeAnswer> {
        let message = request.into_inner();
        let request = request_id(&message.request)?;
        let id = retry_on_conflict(|| self.remove_nod(request, &message.reference, message.force))
            .await?;
        Ok(Response::new(wire::RemoveNodeAnswer { id: id.to_bytes() }))
    }

    async fn remove_manager(
        &self,
        request: Request<wire::RemoveManagerRequest>,
    ) -> RpcResult<wire::RemoveManagerAnswer> {
        let message = request.into_inner();
        let request = request_id(&message.request)?;
        let id = self
            .remove_mgr(request, &message.reference, message.force)
            .await?;
        Ok(Response::new(wire::RemoveManagerAnswer {
            id: id.to_bytes(),
        }))
    }

    async fn create_network(
        &self,
        request: Request<wire::CreateNetworkRequest>,
    ) -> RpcResult<wire::CreateNetworkAnswer> {
        let message = request.into_inner();
        let spec: NetworkSpec = spec(message.spec)?;
        let id = self.create_net(request_id(&message.request)?, spec).await?;
        Ok(Response::new(wire::CreateNetworkAnswer {
            id: id.to_bytes(),
            warnings: super::warnings::of_network(&self.store.stale(), id),
        }))
    }

    async fn list_networks(
        &self,
        request: Request<wire::ListNetworksRequest>,
    ) -> RpcResult<wire::ListNetworksAnswer> {
        let message = request.into_inner();
        limits::filters("references", &message.references)?;
        let state = self.read_as(stale(message.read)).await?;
        let passes = |it: &&Arc<skep_proto::network::Network>| {
            let id = it.id.to_string();
            let named = |text: &String| it.spec.name.starts_with(text) || id.starts_with(text);
            message.references.is_empty() || message.references.iter().any(named)
        };
        let access = Access::current(&state)?;
        let visible = state
            .networks()
            .filter(passes)
            .filter(|network| access.sees_network(network));
        let networks = visible
            .map(|network| show::network(&state, network, !access.owns(&network.spec.labels)))
            .collect();
        Ok(Response::new(wire::ListNetworksAnswer { networks }))
    }

    async fn get_network(
        &self,
        r: Request<wire::GetNetworkRequest>,
    ) -> RpcResult<wire::NetworkEntry> {
        let message = r.into_inner();
        let state = self.read_as(stale(message.read)).await?;
        let access = Access::current(&state)?;
        let found = access.network(&message.reference)?;
        let alone = message.alone || !access.owns(&found.spec.labels);
        Ok(Response::new(show::network(&state, &found, alone)))
    }

    async fn remove_network(
        &self,
        request: Request<wire::RemoveNetworkRequest>,
    ) -> RpcResult<wire::RemoveNetworkAnswer> {
        let message = request.into_inner();
        let id = self
            .remove_net(request_id(&message.request)?, &message.reference)
            .await?;
        Ok(Response::new(wire::RemoveNetworkAnswer {
            id: id.to_bytes(),
        }))
    }

    async fn create_file(
        &self,
        request: Request<wire::CreateFileRequest>,
    ) -> RpcResult<wire::CreateFileAnswer> {
        Ok(Response::new(
            self.handle_create_file(request.into_inner()).await?,
        ))
    }

    async fn list_files(
        &self,
        request: Request<wire::ListFilesRequest>,
    ) -> RpcResult<wire::ListFilesAnswer> {
        Ok(Response::new(
            self.handle_list_files(request.into_inner()).await?,
        ))
    }

    async fn get_file(&self, request: Request<wire::GetFileRequest>) -> RpcResult<wire::FileEntry> {
        Ok(Response::new(
            self.handle_get_file(request.into_inner()).await?,
        ))
    }

    async fn remove_file(
        &self,
        request: Request<wire::RemoveFileRequest>,
    ) -> RpcResult<wire::RemoveFileAnswer> {
        Ok(Response::new(
            self.handle_remove_file(request.into_inner()).await?,
        ))
    }

    async fn rotate_file(
        &self,
        request: Request<wire::RotateFileRequest>,
    ) -> RpcResult<wire::RotateFileAnswer> {
        Ok(Response::new(
            self.handle_rotate_file(request.into_inner()).await?,
        ))
    }

    async fn put_image(
        &self,
        request: Request<wire::PutImageRequest>,
    ) -> RpcResult<wire::PutImageAnswer> {
        let message = request.into_inner();
        let image: Image =
            wire::message(message.image, "image").map_err(|error| errors::malformed(&error))?;
        self.put_img(request_id(&message.request)?, image).await?;
        Ok(Response::new(wire::PutImageAnswer {}))
    }

    async fn forget_image(
        &self,
        request: Request<wire::ForgetImageRequest>,
    ) -> RpcResult<wire::ForgetImageAnswer> {
        let message = request.into_inner();
        let request = request_id(&message.request)?;
        let known = self.untag_image(request, &message.name).await?;
        Ok(Response::new(wire::ForgetImageAnswer { known }))
    }

    async fn replicate_image(
        &self,
        request: Request<wire::ReplicateImageRequest>,
    ) -> RpcResult<wire::ReplicateImageAnswer> {
        let image = wire::digest(&request.into_inner().image, "image");
        let image = image.map_err(|error| errors::malformed(&error))?;
        Ok(Response::new(self.replicate(image).await?))
    }

    async fn list_images(
        &self,
        request: Request<wire::ListImagesRequest>,
    ) -> RpcResult<wire::ListImagesAnswer> {
        let state = self.read_as(stale(request.into_inner().read)).await?;
        let images = state.images().map(|it| self.show_image(it)).collect();
        Ok(Response::new(wire::ListImagesAnswer { images }))
    }

    async fn get_cluster(
        &self,
        request: Request<wire::GetClusterRequest>,
    ) -> RpcResult<wire::ClusterEntry> {
        let state = self.read_as(stale(request.into_inner().read)).await?;
        let mut entry = self.show_cluster(&*self.cluster(&state)?);
        if Access::current(&state)?.is_limited() {
            entry = wire::ClusterEntry {
                id: entry.id,
                created_ms: entry.created_ms,
                feature_level: entry.feature_level,
                ..Default::default()
            };
        }
        Ok(Response::new(entry))
    }

    async fn update_cluster(
        &self,
        request: Request<wire::UpdateClusterRequest>,
    ) -> RpcResult<wire::ClusterEntry> {
        let message = request.into_inner();
        let request = request_id(&message.request)?;
        let filters_ports = message.host_firewall;
        let settings = Settings::try_from(message).map_err(|error| errors::malformed(&error))?;
        if filters_ports {
            self.filter_all_ports().await?;
        }
        let cluster = self.update_clu(request, settings).await?;
        Ok(Response::new(self.show_cluster(&cluster)))
    }

    async fn unlock_key(
        &self,
        request: Request<wire::UnlockKeyRequest>,
    ) -> RpcResult<wire::UnlockKeyAnswer> {
        let message = request.into_inner();
        let request = request_id(&message.request)?;
        let response = retry_on_conflict(|| self.unlock_with(request, message.rotate)).await?;
        Ok(Response::new(response))
    }

    async fn swarm_root(
        &self,
        request: Request<wire::SwarmRootRequest>,
    ) -> RpcResult<wire::SwarmRootAnswer> {
        Ok(Response::new(self.root(request.into_inner()).await?))
    }

    async fn join_tokens(
        &self,
        request: Request<wire::JoinTokensRequest>,
    ) -> RpcResult<wire::JoinTokensAnswer> {
        let message = request.into_inner();
        let mut rotate = BTreeSet::new();
        for role in &message.rotate {
            let role: Role = wire::enumeration::<wire::Role, Role>(*role, "rotate")
                .map_err(|error| errors::malformed(&error))?;
            rotate.insert(role);
        }
        let request = request_id(&message.request)?;
        let cluster = retry_on_conflict(|| self.tokens(request, rotate.clone())).await?;
        let response = show::join_tokens(&self.store.stale(), &cluster);
        Ok(Response::new(response))
    }
}
