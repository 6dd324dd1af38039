//! Removes the containers, networks and volumes that nothing uses. The daemon itself prunes images and the build cache.

use std::collections::{BTreeMap, VecDeque};

use skep_proto::network::Network;
use skep_proto::volume_plugin::LOCAL;
use skep_proto::wire;
use tonic::Code;

use crate::{Client, Dialect, Filters, RpcError, rpc};

/// What a prune selects.
#[derive(Clone, Debug)]
pub struct PruneOptions {
    /// Its keys `label` and `label!` count.
    pub filters: Filters,
    /// Only objects that were created before this time, in milliseconds since 1970.
    pub before_ms: Option<u64>,
    /// Named volumes as well as anonymous ones.
    pub named_volumes: bool,
    /// Count the reclaimed bytes, for which the daemon walks all its files. On by default.
    pub measures: bool,
}

impl PruneOptions {
    /// Selects the unused objects that pass `filters`.
    pub fn new(filters: Filters) -> Self {
        Self {
            filters,
            before_ms: None,
            named_volumes: false,
            measures: true,
        }
    }

    fn selects(&self, created_ms: u64, labels: &BTreeMap<String, String>) -> bool {
        self.before_ms
            .is_none_or(|before_ms| created_ms < before_ms)
            && self.filters.prunes(labels)
    }
}

/// A prune has not removed all that it should.
#[derive(Debug, thiserror::Error)]
#[error("cannot remove {count} of the {objects}")]
pub struct PruneError {
    /// The first failure.
    #[source]
    pub cause: RpcError,
    count: usize,
    objects: &'static str,
}

/// What became of one object.
#[derive(Debug)]
pub struct Removal {
    /// The ID of a container, or the name of a network or a volume.
    pub name: String,
    /// Why it was not removed. That is no failure of the prune if the object is in use after all, or gone.
    pub error: Option<RpcError>,
}

enum Kind {
    Container,
    Network { id: String, is_bridge: bool },
    Volume,
}

struct Candidate {
    kind: Kind,
    name: String,
    bytes: u64,
}

/// The objects that a prune has selected. Call [`Self::remove_next`] until it returns `None`, and then [`Self::finish`].
#[must_use]
pub struct Prune {
    /// What the daemon has warned of while it listed the objects.
    pub warnings: Vec<String>,
    client: Client,
    objects: &'static str,
    candidates: VecDeque<Candidate>,
    reclaimed: u64,
    failure: Option<PruneError>,
}

impl Prune {
    fn of(client: &Client, objects: &'static str, candidates: VecDeque<Candidate>) -> Self {
        Self {
            warnings: Vec::new(),
            client: client.clone(),
            objects,
            candidates,
            reclaimed: 0,
            failure: None,
        }
    }

    /// Selects the stopped containers of the node.
    ///
    /// # Errors
    /// Fails if they cannot be listed.
    pub async fn containers(client: &Client, options: &PruneOptions) -> Result<Self, RpcError> {
        let mut containers = client.query(rpc::LIST_CONTAINERS).await?.containers;
        containers.retain(|container| {
            let is_exited = container.state() == wire::ContainerState::Exited;
            let is_stopped = skep_docker::is_prunable(container)
                || (is_exited && options.filters.dialect == Dialect::Docker);
            is_stopped && options.selects(container.created_ms, &container.labels)
        });

        let stored = stored(client, options.measures && !containers.is_empty()).await?;
        let candidates = containers.into_iter().map(|container| {
            // The files of a task stay until the task is removed.
            let bytes = stored
                .container_bytes
                .get(&container.id)
                .filter(|_| container.standalone.is_some());
            Candidate {
                kind: Kind::Container,
                name: container.id,
                bytes: bytes.copied().unwrap_or(0),
            }
        });
        Ok(Self::of(client, "stopped containers", candidates.collect()))
    }

    /// Selects the unused volumes of the node.
    ///
    /// # Errors
    /// Fails if they cannot be listed.
    pub async fn volumes(client: &Client, options: &PruneOptions) -> Result<Self, RpcError> {
        // Measuring takes long, and the list of users must be recent.
        let stored = stored(client, options.measures).await?;
        let listed = client.query(rpc::LIST_VOLUMES).await?;

        let unused = listed.volumes.into_iter().filter(|volume| {
            // As in Docker, a volume that mounts a file system or belongs to a plugin stays: other nodes may use its data.
            let is_plain = volume.driver == LOCAL && volume.options.is_empty();
            is_plain
                && volume.users.is_empty()
                && (volume.anonymous || options.named_volumes)
                && options.selects(volume.created_ms, &volume.labels)
        });
        let candidates = unused.map(|volume| Candidate {
            kind: Kind::Volume,
            bytes: stored.volume_bytes.get(&volume.name).copied().unwrap_or(0),
            name: volume.name,
        });
        Ok(Self {
            warnings: listed.warnings,
            ..Self::of(client, "unused volumes", candidates.collect())
        })
    }

    /// Selects the unused bridges of the node and, on a manager, the unused overlays.
    ///
    /// # Errors
    /// Fails if they cannot be listed.
    pub async fn networks(client: &Client, options: &PruneOptions) -> Result<Self, RpcError> {
        let mut unused = unused_bridges(client).await?;
        unused.extend(unused_overlays(client).await?);
        unused
            .retain(|network| options.selects(network.created.unix_millis(), &network.spec.labels));
        unused.sort_by(|one, other| one.spec.name.cmp(&other.spec.name));

        let candidates = unused.into_iter().map(|network| Candidate {
            kind: Kind::Network {
                id: network.id.to_string(),
                is_bridge: network.is_bridge(),
            },
            name: network.spec.name,
            bytes: 0,
        });
        Ok(Self::of(client, "unused networks", candidates.collect()))
    }

    /// Tries to remove the next object.
    pub async fn remove_next(&mut self) -> Option<Removal> {
        let candidate = self.candidates.pop_front()?;
        let error = candidate.remove(&self.client).await.err();
        match &error {
            None => self.reclaimed = self.reclaimed.saturating_add(candidate.bytes),
            Some(error) if candidate.is_used_or_gone(&self.client, error).await => {}
            Some(error) => self.record_failure(error),
        }
        Some(Removal {
            name: candidate.name,
            error,
        })
    }

    fn record_failure(&mut self, error: &RpcError) {
        let failure = self.failure.get_or_insert_with(|| PruneError {
            cause: error.clone(),
            count: 0,
            objects: self.objects,
        });
        failure.count += 1;

        // Without a leader or a connection, each further removal would wait and fail too.
        if error.is_transient() {
            failure.count += std::mem::take(&mut self.candidates).len();
        }
    }

    /// Returns the reclaimed bytes.
    ///
    /// # Errors
    /// Fails if an unused object could not be removed.
    pub fn finish(self) -> Result<u64, PruneError> {
        self.failure.map_or(Ok(self.reclaimed), Err)
    }
}

impl Candidate {
    async fn remove(&self, client: &Client) -> Result<(), RpcError> {
        match &self.kind {
            Kind::Container => {
                let request = wire::RemoveContainerRequest {
                    reference: self.name.clone(),
                    ..Default::default()
                };
                client.call(rpc::REMOVE_CONTAINER, &request).await.map(drop)
            }
            Kind::Network { id, is_bridge } => {
                let request = wire::RemoveNetworkRequest {
                    reference: id.clone(),
                    ..Default::default()
                };
                if *is_bridge {
                    client.call(rpc::REMOVE_BRIDGE, &request).await.map(drop)
                } else {
                    client.call(rpc::REMOVE_NETWORK, &request).await.map(drop)
                }
            }
            Kind::Volume => {
                let request = wire::RemoveVolumeRequest {
                    name: self.name.clone(),
                };
                client.call(rpc::REMOVE_VOLUME, &request).await.map(drop)
            }
        }
    }

    async fn is_used_or_gone(&self, client: &Client, error: &RpcError) -> bool {
        if !matches!(self.kind, Kind::Volume) || error.code != Code::FailedPrecondition {
            return matches!(
                error.code,
                Code::NotFound | Code::FailedPrecondition | Code::Aborted
            );
        }

        // A daemon gives this code to a volume that is in use or being moved, but also to an I/O error. After such an error
        // the volume may be unknown, although its files remain.
        let request = wire::GetVolumeRequest {
            name: self.name.clone(),
        };
        let volume = client.call(rpc::GET_VOLUME, &request).await;
        volume.is_ok_and(|volume| !volume.users.is_empty() || !volume.status.is_empty())
    }
}

async fn stored(client: &Client, is_needed: bool) -> Result<wire::StoredAnswer, RpcError> {
    if is_needed {
        client.query(rpc::STORED).await
    } else {
        Ok(wire::StoredAnswer::default())
    }
}

async fn unused_bridges(client: &Client) -> Result<Vec<Network>, RpcError> {
    let entries = match client.query(rpc::LIST_BRIDGES).await {
        // A remote client reaches no daemon.
        Err(error) if error.code == Code::FailedPrecondition => Vec::new(),
        response => response?.networks,
    };

    // For the Engine API, a node also lists the overlays that it has.
    let mut networks = unused_networks(entries)?;
    networks.retain(Network::is_bridge);
    Ok(networks)
}

async fn unused_overlays(client: &Client) -> Result<Vec<Network>, RpcError> {
    // A remote client gets no status, and always reaches a manager.
    if let Ok(status) = client.query(rpc::STATUS).await
        && (status.state() != wire::LocalState::Active || status.role() != wire::Role::Manager)
    {
        return Ok(Vec::new());
    }
    unused_networks(client.query(rpc::LIST_NETWORKS).await?.networks)
}

fn unused_networks(entries: Vec<wire::NetworkEntry>) -> Result<Vec<Network>, RpcError> {
    let mut unused = Vec::new();
    for entry in entries {
        let network: Network = wire::message(entry.network, "network")?;
        if !network.spec.ingress && entry.services.is_empty() && entry.containers.is_empty() {
            unused.push(network);
        }
    }
    Ok(unused)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{failed, ok, scripted};

    fn options(dialect: Dialect) -> PruneOptions {
        PruneOptions {
            measures: false,
            ..PruneOptions::new(Filters::new(dialect, BTreeMap::new()))
        }
    }

    fn volume(name: &str) -> wire::Volume {
        wire::Volume {
            name: name.to_owned(),
            driver: LOCAL.to_owned(),
            anonymous: true,
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn a_prune_goes_on_after_a_failure_and_then_fails() {
        let used = wire::Volume {
            users: vec!["web.1".to_owned()],
            ..volume("a")
        };
        let refused = || failed(Code::FailedPrecondition);
        for (replies, expected, failures) in [
            (vec![ok(&())], "ab", None),
            (vec![failed(Code::NotFound)], "b", None),
            (vec![refused(), ok(&used)], "b", None),
            (vec![refused(), failed(Code::NotFound)], "b", Some(1)),
            (vec![refused(), ok(&volume("a"))], "b", Some(1)),
            (vec![failed(Code::Internal)], "b", Some(1)),
            (vec![failed(Code::Unavailable)], "", Some(2)),
        ] {
            let listed = ok(&wire::ListVolumesAnswer {
                volumes: vec![volume("a"), volume("b")],
                warnings: Vec::new(),
            });
            let (client, _) = scripted([listed].into_iter().chain(replies).chain([ok(&())]));

            let mut prune = Prune::volumes(&client, &options(Dialect::Skep))
                .await
                .unwrap();
            let mut removed = String::new();
            while let Some(removal) = prune.remove_next().await {
                removed.extend(removal.error.is_none().then_some(removal.name));
            }

            assert_eq!(removed, expected);
            assert_eq!(prune.finish().err().map(|error| error.count), failures);
        }
    }

    #[tokio::test]
    async fn only_docker_prunes_the_containers_of_tasks() {
        let task = wire::ContainerEntry {
            state: wire::ContainerState::Exited.into(),
            ..Default::default()
        };
        let listed = wire::ListContainersAnswer {
            containers: vec![task],
        };
        for (dialect, count) in [(Dialect::Skep, 0), (Dialect::Docker, 1)] {
            let (client, _) = scripted([ok(&listed)]);
            let prune = Prune::containers(&client, &options(dialect)).await.unwrap();
            assert_eq!(prune.candidates.len(), count, "{dialect:?}");
        }
    }
}
