//! Reads the services and networks that several endpoints refer to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use skep_proto::ids::NetworkId;
use skep_proto::network::{Network, unsupported_reason};
use skep_proto::service::Service;
use skep_proto::wire;

use crate::error::{Error, Result};
use crate::phrases::Phrase;
use crate::rpc::pages::{ServiceEntry, ServicePage};
use crate::rpc::{self, Backend};

/// Reads all pages of the service list, with or without the task counts.
pub async fn services(backend: &Backend, counts: bool) -> Result<Vec<ServiceEntry>> {
    let request = wire::ListServicesRequest {
        without_counts: !counts,
        without_templates: true,
        ..Default::default()
    };
    let mut services = Vec::new();
    let mut pages = backend.pages(rpc::LIST_SERVICES.decoded_as::<ServicePage>(), request);
    while let Some(page) = pages.next().await? {
        services.extend(page.services);
    }
    Ok(services)
}

pub async fn service(backend: &Backend, reference: &str) -> Result<Service> {
    let entry = backend.call(rpc::GET_SERVICE, &rpc::get(reference)).await;
    let entry = entry.map_err(|error| Phrase::missing("service", reference).start(error))?;
    Ok(wire::message(entry.service, "service")?)
}

/// The networks of the cluster.
pub struct Networks(pub BTreeMap<NetworkId, Network>);

impl Networks {
    pub async fn read(backend: &Backend) -> Result<Self> {
        let mut networks = BTreeMap::new();
        for entry in backend.query(rpc::LIST_NETWORKS).await?.networks {
            let network: Network = wire::message(entry.network, "network")?;
            networks.insert(network.id, network);
        }
        Ok(Self(networks))
    }

    /// Finds a network by name, ID or unique ID prefix.
    pub fn find(&self, reference: &str) -> Result<NetworkId> {
        if let Some(named) = self.0.values().find(|it| it.spec.name == reference) {
            return Ok(named.id);
        }
        if let Some(predefined) = skep_proto::network::Predefined::named(reference) {
            return Ok(predefined.id());
        }
        if let Some(reason) = unsupported_reason(reference) {
            return Err(Error::not_found(format!(
                "network {reference} not found: {reason}"
            )));
        }
        let mut ids = self
            .0
            .keys()
            .filter(|id| !reference.is_empty() && id.to_string().starts_with(reference));
        match (ids.next(), ids.next()) {
            (Some(id), None) => Ok(*id),
            (Some(_), Some(_)) => Err(Error::invalid(format!(
                "network {reference} is ambiguous; use a longer prefix"
            ))),
            (None, _) => Err(Error::not_found(format!("network {reference} not found"))),
        }
    }

    /// Formats an address with the prefix length of its network, which may have been removed since.
    pub fn cidr(&self, network: NetworkId, address: Ipv4Addr) -> String {
        let prefix = self.0.get(&network).map_or(32, |it| it.subnet.prefix_len());
        format!("{address}/{prefix}")
    }
}

/// How long a removal waits for the tasks of removed services: several default stop grace periods.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);
const RELEASE_POLL: Duration = Duration::from_millis(100);

/// Removes a network, secret or config that the services named in `users` refer to.
///
/// `docker stack rm` does this right after it has removed the services, and they hold the object until their tasks have
/// stopped. So a refusal is repeated for a while, unless a service that stays is the reason.
pub async fn remove_when_released<'a>(
    backend: &Backend,
    users: &[String],
    remove: &(dyn Fn() -> BoxFuture<'a, Result<()>> + Sync),
) -> Result<()> {
    let refusal = match remove().await {
        Err(error) if error.is_refusal() => error,
        result => return result,
    };
    let services = services(backend, false).await?.into_iter();
    let names: BTreeSet<String> = services
        .filter_map(|it| Some(rpc::decode::<wire::Service>(it.service).ok()?.spec?.name))
        .collect();
    if users.iter().any(|it| names.contains(it)) {
        return Err(refusal);
    }
    let start = Instant::now();
    let mut changes = backend.client.changes(RELEASE_POLL);
    loop {
        changes.wait().await;
        match remove().await {
            Err(error) if error.is_refusal() && start.elapsed() < RELEASE_TIMEOUT => {}
            result => return result,
        }
    }
}
