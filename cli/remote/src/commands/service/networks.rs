//! Maps between network names, which users know, and the network IDs in specs.

use std::collections::{BTreeMap, BTreeSet};

use skep_client::{Code, RpcError, rpc};
use skep_proto::ids::NetworkId;
use skep_proto::network::Network;
use skep_proto::spec::ServiceSpec;
use skep_proto::wire;

use crate::commands::client::Client;

/// Network names by ID. A network without an entry is shown by its ID.
#[derive(Default, Debug)]
pub(crate) struct NetworkNames(BTreeMap<NetworkId, String>);

impl NetworkNames {
    /// Fetches the names of the networks in `specs`, skipping those that are removed or that the token may not read.
    ///
    /// # Errors
    /// Fails if the cluster does not respond.
    pub(crate) async fn of<'a>(
        client: &Client,
        specs: impl IntoIterator<Item = &'a ServiceSpec>,
    ) -> anyhow::Result<Self> {
        let used = specs.into_iter().flat_map(|spec| &spec.task.networks);
        let ids: BTreeSet<NetworkId> = used.map(|used| used.network).collect();
        let mut names = BTreeMap::new();
        for id in ids {
            match get(client, &id.to_string()).await {
                Ok(network) => drop(names.insert(id, network.spec.name)),
                Err(error) if is_not_shown(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Self(names))
    }

    /// Returns the network's name, or its ID if the name is unknown.
    pub(crate) fn name(&self, network: NetworkId) -> String {
        let name = self.0.get(&network).cloned();
        name.unwrap_or_else(|| network.to_string())
    }
}

#[cfg(test)]
impl<const N: usize> From<[(NetworkId, &str); N]> for NetworkNames {
    fn from(names: [(NetworkId, &str); N]) -> Self {
        let names = names.into_iter();
        Self(names.map(|(id, name)| (id, name.to_owned())).collect())
    }
}

fn is_not_shown(error: &anyhow::Error) -> bool {
    let cause = error.downcast_ref::<RpcError>().map(|cause| cause.code);
    matches!(cause, Some(Code::NotFound | Code::PermissionDenied))
}

/// Resolves a network name to its ID.
pub(super) async fn network_id(client: &Client, name: &str) -> anyhow::Result<NetworkId> {
    Ok(get(client, name).await?.id)
}

async fn get(client: &Client, reference: &str) -> anyhow::Result<Network> {
    let message = wire::GetNetworkRequest {
        reference: reference.to_owned(),
        alone: true,
        ..Default::default()
    };
    let entry = client.call(rpc::GET_NETWORK, &message).await?;
    let network = entry.network;
    let network = network.ok_or_else(|| anyhow::anyhow!("the response has no network"))?;
    Ok(Network::try_from(network)?)
}
