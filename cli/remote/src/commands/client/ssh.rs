//! Connects through an SSH context, to another manager if its host is lost.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, ensure};
use jiff::Timestamp;
use skep_client::{Code, RpcError, rpc};
use skep_deploy::query;
use skep_proto::ids::ClusterId;
use skep_proto::wire::{self, WireId};

use super::{Client, Scope};
use crate::endpoint::failover::{alternatives, destination_of};
use crate::endpoint::ssh::{Admit, Destination, PROVISION, Ssh};
use crate::endpoint::{KnownManagers, Store, TargetOptions};
use crate::output;

/// How long a machine and its daemon may each take to respond, if there is another to try.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A cluster without a quorum must not delay each command for long.
const LEARN_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn connect(
    options: &TargetOptions,
    host: Destination,
    scope: Scope,
) -> anyhow::Result<Client> {
    let Some(name) = options.context()? else {
        return relay(&host.into()).await;
    };
    let store = Store::open()?;
    let file = store.describe(&name)?;
    let others = alternatives(&file, &host);

    let cluster = file.managers.as_ref().map(|known| known.cluster.as_str());
    let cluster = cluster.filter(|cluster| !cluster.is_empty());

    let mut client = match (scope, others.first(), cluster) {
        (Scope::Cluster, Some(_), Some(cluster)) => any_manager(&name, &host, &others, cluster).await?,
        (Scope::Node, Some(other), _) => relay(&host.clone().into()).await.with_context(|| {
            format!(
                "this command acts on one node, so it does not switch to another manager; choose a node, for \
                 example with `skep -H ssh://{other}`"
            )
        })?,
        _ => relay(&host.clone().into()).await?,
    };
    client.context = Some(name.clone());

    // A host in no cluster holds nothing of another one, and may be about to join or to be restored.
    let actual = cluster_of(&client.query(rpc::STATUS).await?)?;
    if let Some(actual) = &actual {
        client.cluster.get_or_init(|| actual.clone());
    }
    match (cluster, actual) {
        (Some(cluster), Some(actual)) if actual != cluster => {
            let text = format!(
                "context \"{name}\" is for cluster {cluster}, but {host} is now in cluster {actual}; name the host that \
                 the context should use, in either cluster, with: skep context update {name} --host ssh://HOST"
            );
            return Err(RpcError::new(Code::PermissionDenied, text).into());
        }
        // The context may be read-only.
        (None, Some(actual)) => drop(set_cluster(&name, actual)),
        _ => {}
    }

    let now = Timestamp::now().as_second();
    if scope == Scope::Cluster && file.managers.is_none_or(|known| known.is_stale(now)) {
        // The command does not depend on it, and the context may be read-only.
        let _ = tokio::time::timeout(LEARN_TIMEOUT, learn_managers(&client, &name)).await;
    }
    Ok(client)
}

/// Connects to the daemon of a machine on which skep is installed.
pub(crate) async fn relay(ssh: &Ssh) -> anyhow::Result<Client> {
    Client::over_ssh(ssh, &[&PROVISION[..], &["relay"]].concat()).await
}

/// Refuses a new connection if the machine has moved from `cluster` to another one. The query needs a second connection,
/// since the channel sends the waiting call as soon as it has the first.
pub(super) fn same_cluster(ssh: Ssh, cluster: Arc<OnceLock<String>>) -> Admit {
    Admit(Box::new(move || {
        let ssh = ssh.clone();
        let expected = cluster.get().cloned();
        Box::pin(async move {
            let Some(expected) = expected else {
                return Ok(());
            };
            let actual = cluster_of(&status(&relay(&ssh).await?).await?)?;
            ensure!(
                actual.is_none_or(|actual| actual == expected),
                "{} has moved from cluster {expected} to another one during this command",
                ssh.destination
            );
            Ok(())
        })
    }))
}

async fn any_manager(
    context: &str,
    host: &Destination,
    others: &[Destination],
    cluster: &str,
) -> anyhow::Result<Client> {
    let own = relay(&Ssh::with_timeout(host.clone(), RESPONSE_TIMEOUT)).await;
    let cause = match &own {
        Ok(client) => match cluster_of_manager(client).await {
            Ok(actual) if actual == cluster => return own,
            Ok(_) => "it is now in another cluster".to_owned(),
            Err(error) => format!("{error:#}"),
        },
        Err(error) => format!("{error:#}"),
    };

    let Some(mut client) = first_manager(others, cluster).await else {
        return own;
    };
    client.is_substitute = true;
    if let Some(ssh) = client.ssh() {
        let other = &ssh.destination;
        output::notice(&format!(
            "Warning: using the manager {other} instead of {host}: {cause}\nTo keep using it: skep context update \
             {context} --host ssh://{other}"
        ));
    }
    Ok(client)
}

/// Connects to the first of `destinations` that is a manager of `cluster`.
pub(crate) async fn first_manager(destinations: &[Destination], cluster: &str) -> Option<Client> {
    for destination in destinations {
        let ssh = Ssh::with_timeout(destination.clone(), RESPONSE_TIMEOUT);
        if let Ok(client) = relay(&ssh).await
            && cluster_of_manager(&client)
                .await
                .is_ok_and(|id| id == cluster)
        {
            client.cluster.get_or_init(|| cluster.to_owned());
            return Some(client);
        }
    }
    None
}

async fn status(client: &Client) -> anyhow::Result<wire::StatusAnswer> {
    let status = tokio::time::timeout(RESPONSE_TIMEOUT, client.query(rpc::STATUS)).await;
    let status = status.ok().context("its daemon does not respond")?;
    Ok(status?)
}

/// Returns the ID of a manager's cluster. Fails for any other daemon.
async fn cluster_of_manager(client: &Client) -> anyhow::Result<String> {
    let status = status(client).await?;
    ensure!(
        status.state() == wire::LocalState::Active && status.role() == wire::Role::Manager,
        "it is not an active manager"
    );
    cluster_of(&status)?.context("it is in no cluster")
}

fn cluster_of(status: &wire::StatusAnswer) -> anyhow::Result<Option<String>> {
    let Some(bytes) = &status.cluster else {
        return Ok(None);
    };
    Ok(Some(wire::id::<ClusterId>(bytes, "cluster")?.to_string()))
}

/// Binds a context to a cluster. If that is another one than before, the next command learns its managers.
fn set_cluster(context: &str, cluster: String) -> anyhow::Result<()> {
    let store = Store::open()?;
    let mut file = store.describe(context)?;
    if file
        .managers
        .as_ref()
        .is_some_and(|known| known.cluster == cluster)
    {
        return Ok(());
    }
    file.managers = Some(KnownManagers {
        cluster,
        ..KnownManagers::default()
    });
    store.save(context, &file)
}

/// Binds a context to the cluster that the user has just put its host into.
pub(crate) async fn adopt_cluster(client: &Client, context: &str) -> anyhow::Result<()> {
    let cluster = cluster_of(&status(client).await?)?;
    set_cluster(context, cluster.unwrap_or_default())
}

/// Stores the managers of the cluster in an SSH context.
pub(crate) async fn learn_managers(client: &Client, context: &str) -> anyhow::Result<()> {
    let (store, cluster) = (Store::open()?, cluster_of_manager(client).await?);
    let own = status(client).await?.node;
    let mut nodes = query::nodes(client).await?;
    // They are tried in the order in which they joined, and not in that of their random IDs.
    nodes.sort_by_key(|(node, _)| node.number);

    let mut file = store.describe(context)?;
    let host: Destination = file.host.parse()?;
    let connected = client.ssh().map(|ssh| &ssh.destination);
    let mut destinations = Vec::new();
    for (node, _) in nodes.iter().filter(|(node, _)| node.manages()) {
        let destination = match connected.filter(|_| own == Some(node.id.to_bytes())) {
            Some(connected) => connected.clone(),
            None => destination_of(node, &file.machines, &host)?,
        };
        if destination != host {
            destinations.push(destination.to_string());
        }
    }

    file.managers = Some(KnownManagers {
        cluster,
        destinations,
        time: Timestamp::now().as_second(),
    });
    store.save(context, &file)
}
