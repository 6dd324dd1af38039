//! Gets the addresses of containers on attachable overlays, and keeps the managers' record of them true.
//!
//! The view says which addresses the managers hold for this node, and netd which are in use. So nothing is stored here:
//! an address without an interface is freed, and a running container that lacks one of its overlays is attached again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use skep_proto::assignment::AssignedAttachment;
use skep_proto::endpoint::{ContainerEndpoint, EndpointConfig};
use skep_proto::ids::TaskId;
use skep_proto::network::Network;
use skep_proto::view::NetworkView;
use skep_proto::wire::endpoint_request::Action;
use skep_proto::wire::{self, WireId};
use tokio::time::Instant;
use tonic::Code;

use super::bridge_table::attachment;
use super::{Config, Error, Standalone, StandaloneRunner, warn};
use crate::cluster::overlay_client::{Grant, grants};
use crate::containers::ExecError;
use crate::containers::error::NotFound;
use crate::containers::record::Record;

/// How long an operation waits for a leader: longer than an election, and than a session takes after a daemon start.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(15);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a container that could not be attached again is tried once more.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// An overlay and the containers on it.
type Response = (Network, Vec<ContainerEndpoint>);

/// Describes an overlay as far as a view does: without its labels, its times and whether it is attachable.
fn network_of(view: &NetworkView) -> Network {
    let mut network = skep_proto::endpoint::default_bridge(view.subnet);
    (network.id, network.vni, network.gateway) = (view.id, view.vni, view.gateway);
    let spec = &mut network.spec;
    spec.name.clone_from(&view.name);
    (spec.internal, spec.ingress, spec.encrypted) = (view.internal, view.ingress, view.encrypted);
    network
}

impl Config {
    /// Sends a request about an overlay. Returns `None` if there is no such network, or no cluster.
    pub(crate) async fn overlay(
        &self,
        network: &str,
        action: Option<Action>,
        retry_for: Duration,
    ) -> Result<Option<Response>, Error> {
        let Some(managers) = self.network.managers() else {
            return Ok(None);
        };
        let response = match managers.call(network, action, retry_for).await {
            Ok(response) => response,
            Err(status) if status.code() == Code::NotFound => return Ok(None),
            Err(status) if status.code() == Code::Unavailable => {
                let reason = format!("cannot use the overlay {network}: {}", status.message());
                return Err(ExecError::new(reason).into());
            }
            Err(status) => return Err(Error::Conflict(status.message().to_owned())),
        };
        let network = wire::message(response.network, "network").map_err(Error::failed)?;
        let endpoints = wire::list(response.endpoints, "endpoints").map_err(Error::failed)?;
        Ok(Some((network, endpoints)))
    }
}

impl Standalone {
    /// Returns an overlay as this node's view has it, and a container's address on it.
    pub(crate) fn on_overlay(&self, id: TaskId, name: &str) -> Option<(Network, Option<Ipv4Addr>)> {
        let (_, view) = self.engine.get()?.netd.assigned_view()?;
        let found = view.networks.iter().find(|it| it.name == name)?;
        let own = found
            .endpoints
            .iter()
            .find(|it| it.task == id.to_standalone());
        Some((network_of(found), own.map(|it| it.address)))
    }

    /// Returns the overlays that this node has, without a request to the managers.
    pub(crate) fn overlays(&self) -> Vec<Network> {
        self.assignment()
            .iter()
            .flat_map(|it| &it.view.networks)
            .map(network_of)
            .collect()
    }

    /// Frees the address of a container on another node that is down.
    pub(crate) async fn evict(&self, network: &str, container: String) -> Result<(), Error> {
        let action = Some(Action::Evict(container.clone()));
        let response = self
            .config()
            .overlay(network, action, LEADER_TIMEOUT)
            .await?;
        response.map(drop).ok_or(NotFound::None(container).into())
    }
}

impl StandaloneRunner {
    /// Gets a container's address on an overlay. One that has an address keeps it.
    pub(super) async fn join_overlay(
        &self,
        id: TaskId,
        record: &Record,
        used: &EndpointConfig,
        retry_for: Duration,
    ) -> Result<AssignedAttachment, Error> {
        let action = Action::Attach(wire::AttachContainer {
            container: id.to_standalone().to_bytes(),
            name: record.name.clone(),
            hostname: record.spec.task.container.hostname.clone(),
            aliases: used.aliases.clone(),
            address: used.address.map(|it| it.octets().to_vec()),
        });
        let response = self
            .shared
            .config
            .overlay(&used.network, Some(action), retry_for)
            .await?;
        let given = response.and_then(|(network, endpoints)| {
            Some(attachment(&network, used, endpoints.first()?.address))
        });
        given.ok_or_else(|| {
            Error::Conflict(format!(
                "network {0} not found: the overlay was removed, or this node has left its cluster; create it again, or run: \
                 skep network disconnect {0} {1}",
                used.network, record.name
            ))
        })
    }

    /// Returns the addresses that the managers hold for this node's containers.
    fn all_grants(&self) -> Vec<Grant> {
        let view = self.netd.assigned_view();
        view.map(|(me, view)| grants(me, &view)).unwrap_or_default()
    }

    pub(super) fn grants(&self, id: TaskId) -> Vec<Grant> {
        let mut own = self.all_grants();
        own.retain(|it| it.container == id.to_standalone());
        own
    }

    /// Frees the overlay addresses that a container has no interface for, in its turn.
    pub(super) async fn release_overlays(&self, id: TaskId) {
        // Read first: an attachment that comes later has a newer revision.
        let mut unused = self.grants(id);
        let Some(managers) = self
            .shared
            .config
            .network
            .managers()
            .filter(|_| !unused.is_empty())
        else {
            return;
        };
        let held = self.netd.interfaces(id).await.unwrap_or_default();
        unused.retain(|it| held.overlays.get(&it.network) != Some(&it.address));
        managers.release(unused).await;
    }

    /// Finishes the changes of networks that a previous daemon began, and then follows the managers. Never returns.
    pub(super) async fn maintain_endpoints(self: Arc<Self>) {
        self.maintain_overrides().await;
        for entry in self.shared.table.recorded() {
            let _turn = entry.turn().await;
            warn(
                entry.id,
                "cannot connect a container to its networks",
                self.converge(&entry).await,
            );
        }
        let mut failed: BTreeMap<TaskId, Instant> = BTreeMap::new();
        loop {
            skep_proto::tick::wait(CHECK_INTERVAL).await;
            self.maintain_overrides().await;
            if !self
                .shared
                .config
                .network
                .managers()
                .is_some_and(|it| it.is_connected())
            {
                continue;
            }
            let mut due: BTreeSet<TaskId> =
                self.all_grants().iter().map(|it| it.container).collect();
            for entry in self
                .shared
                .table
                .recorded()
                .iter()
                .filter(|it| it.run().is_some())
            {
                let has_overlay = entry
                    .record()
                    .spec
                    .options
                    .endpoints
                    .iter()
                    .any(|it| it.overlay);
                due.extend(has_overlay.then_some(entry.id.to_standalone()));
            }
            failed.retain(|id, _| due.contains(id));
            due.retain(|id| {
                failed
                    .get(id)
                    .is_none_or(|at| at.elapsed() >= RETRY_INTERVAL)
            });
            for id in due {
                let result = self.check_endpoints(id).await;
                if result.is_ok() {
                    failed.remove(&id);
                } else if failed.insert(id, Instant::now()).is_none() {
                    warn(
                        id,
                        "cannot connect a container to its overlay again; retrying",
                        result,
                    );
                }
            }
        }
    }

    async fn check_endpoints(&self, id: TaskId) -> Result<(), Error> {
        let of_task = || {
            let mut recorded = self.shared.table.recorded().into_iter();
            recorded.find(|entry| entry.id.to_standalone() == id)
        };
        let Some(entry) = self.shared.of_user(id).or_else(of_task) else {
            self.release_overlays(id).await;
            return Ok(());
        };
        // An operation may have an address that it has not used yet.
        let Some(_turn) = entry.turn().now_or_never() else {
            return Ok(());
        };
        let converged = self.converge(&entry).await;
        self.release_overlays(entry.id).await;
        converged
    }
}
