//! What a stack asks of the cluster, call by call.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::time::{Duration, Instant};

use anyhow::Context;
use skep_deploy::rollout::End;
use skep_deploy::stack::{NAMESPACE, Present, ServicePresent, Wanted};
use skep_proto::ids::{NetworkId, ServiceId};
use skep_proto::network::{Network, NetworkSpec};
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::wire::{self, v1};
use tonic::{Code, Response, Status};

use super::origin::Origin;
use super::stored;
use crate::commands::client::{Client, repeats, request, text_of};
use crate::commands::service::me;
use crate::output;

/// A cluster without a leader gets so long to find one.
const PATIENCE: Duration = Duration::from_secs(15);
/// From one try to the next.
const PAUSE: Duration = Duration::from_millis(50);

/// Whether something is to happen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Run {
    /// It is to happen.
    Change,
    /// It is to happen, and is about the image and its login alone: secrets and configs keep their content.
    Look,
    /// Only say what would.
    Try,
}

/// Calls until there is an answer other than "no leader just now"; what is refused is an [`End`].
pub async fn ask<T, F, Fut>(mut call: F) -> anyhow::Result<T>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let begin = Instant::now();
    loop {
        match call().await {
            Ok(answer) => return Ok(answer.into_inner()),
            Err(status) if repeats(&status) && begin.elapsed() < PATIENCE => {
                tokio::time::sleep(PAUSE).await;
            }
            Err(status) => {
                let error = anyhow::Error::from(end_of(&status));
                return Err(match status.code() {
                    Code::PermissionDenied => error.context(Why::Denied),
                    Code::NotFound => error.context(Why::Missing),
                    _ => error,
                });
            }
        }
    }
}

/// Why a call was refused, besides the [`End`] of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Why {
    /// The token that was shown is not for this.
    Denied,
    /// What was named is not there.
    Missing,
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Denied => "the token is not for this",
            Self::Missing => "it is not there",
        })
    }
}

/// What a call that failed means.
pub fn end_of(status: &Status) -> End {
    let text = text_of(status);
    match status.code() {
        Code::Unavailable | Code::Unknown | Code::DeadlineExceeded => End::NoAnswer(text),
        // Of two who changed the same revision, one came first.
        Code::Aborted => End::Superseded(text),
        _ => End::Refused(text),
    }
}

/// Services, of one stack or all.
pub async fn services(
    client: &Client,
    stack: Option<&str>,
) -> anyhow::Result<Vec<v1::ServiceEntry>> {
    let labels: BTreeMap<String, String> = stack
        .map(|stack| (NAMESPACE.to_owned(), stack.to_owned()))
        .into_iter()
        .collect();
    let message = v1::ListServicesRequest {
        labels,
        ..Default::default()
    };
    let answer = ask(|| crate::commands::cluster::service_pages(client, message.clone())).await?;
    Ok(answer.services)
}

/// All networks.
pub async fn networks(client: &Client) -> anyhow::Result<Vec<Network>> {
    let answer = ask(|| {
        let mut control = client.control.clone();
        async move {
            control
                .list_networks(v1::ListNetworksRequest::default())
                .await
        }
    })
    .await?;
    let networks = answer.networks.into_iter().map(|entry| {
        let network = entry.network.context("an answer without a network")?;
        Ok(Network::try_from(network)?)
    });
    networks.collect()
}

/// What the cluster has.
pub async fn present(client: &Client) -> anyhow::Result<Present> {
    let (networks, files, entries) = tokio::try_join!(
        networks(client),
        stored::all(client),
        services(client, None)
    )?;
    let mut services = Vec::new();
    for entry in entries {
        services.extend(there(entry)?);
    }
    Ok(Present {
        networks,
        files,
        services,
    })
}

/// A service as a plan sees it, unless it is being removed.
fn there(entry: v1::ServiceEntry) -> anyhow::Result<Option<ServicePresent>> {
    let service = Service::try_from(entry.service.context("an answer without a service")?)?;
    let left = match service.spec.mode.is_job() {
        true => entry.desired > 0,
        false => entry.running < entry.desired,
    };
    let there = service.removed.is_none();
    Ok(there.then(|| ServicePresent {
        id: service.id,
        version: service.version,
        revision: service.revision,
        unsettled: left || service.unfinished().is_some(),
        canary: service
            .unfinished()
            .is_some_and(|it| it.canary_of().is_some()),
        spec: service.spec,
    }))
}

/// What there is of these services and the networks they are on, asked for one by one; one that is not there is left
/// out.
pub async fn present_of(client: &Client, wanted: &Wanted) -> anyhow::Result<Present> {
    let (mut services, mut networks) = (Vec::new(), BTreeMap::new());
    for service in &wanted.services {
        let entry = ask(|| {
            let (mut control, message) = (client.control.clone(), get(&service.spec.name));
            async move { control.get_service(message).await }
        });
        match entry.await {
            Ok(entry) => services.extend(there(entry)?),
            Err(error) if error.downcast_ref() == Some(&Why::Missing) => {}
            Err(error) => return Err(error),
        }
    }
    for used in services.iter().flat_map(|it| &it.spec.task.networks) {
        if networks.contains_key(&used.network) {
            continue;
        }
        let entry = ask(|| {
            let message = v1::GetNetworkRequest {
                reference: used.network.to_string(),
                alone: true,
                ..Default::default()
            };
            let mut control = client.control.clone();
            async move { control.get_network(message).await }
        });
        let network = entry
            .await?
            .network
            .context("an answer without a network")?;
        networks.insert(used.network, Network::try_from(network)?);
    }
    let networks = networks.into_values().collect();
    Ok(Present::of_services(&wanted.stack, services, networks))
}

fn get(reference: &str) -> v1::GetRequest {
    v1::GetRequest {
        reference: reference.to_owned(),
        read: None,
    }
}

/// Makes a network.
pub async fn create_network(client: &Client, spec: &NetworkSpec) -> anyhow::Result<NetworkId> {
    let message = v1::CreateNetworkRequest {
        request: request(),
        spec: Some(v1::NetworkSpec::from(spec)),
    };
    let answer = ask(|| {
        let (mut control, message) = (client.control.clone(), message.clone());
        async move { control.create_network(message).await }
    })
    .await?;
    warn(&answer.warnings);
    Ok(wire::id(&answer.id, "id")?)
}

/// Makes a service.
pub async fn create_service(
    client: &Client,
    spec: &ServiceSpec,
    origin: Origin,
) -> anyhow::Result<ServiceId> {
    let message = v1::CreateServiceRequest {
        request: request(),
        registry_auth: origin.auth,
        no_resolve_image: origin.no_resolve_image,
        spec: Some(v1::ServiceSpec::from(spec)),
        by: me(),
        why: String::new(),
    };
    let answer = ask(|| {
        let (mut control, message) = (client.control.clone(), message.clone());
        async move { control.create_service(message).await }
    })
    .await?;
    warn(&answer.warnings);
    Ok(wire::id(&answer.id, "id")?)
}

/// Changes a service that is `old`, or only says what would come of it.
pub async fn update_service(
    client: &Client,
    old: &ServicePresent,
    spec: &ServiceSpec,
    origin: Origin,
    run: Run,
) -> anyhow::Result<v1::UpdateServiceAnswer> {
    let message = v1::UpdateServiceRequest {
        request: request(),
        registry_auth: origin.auth,
        no_resolve_image: origin.no_resolve_image,
        only_try: run == Run::Try,
        reference: old.id.to_string(),
        revision: Some(old.revision),
        spec: Some(v1::ServiceSpec::from(spec)),
        by: me(),
        newest_files: run == Run::Change,
        ..Default::default()
    };
    let answer = ask(|| {
        let (mut control, message) = (client.control.clone(), message.clone());
        async move { control.update_service(message).await }
    })
    .await?;
    warn(&answer.warnings);
    Ok(answer)
}

/// Removes a service.
pub async fn remove_service(client: &Client, reference: &str) -> anyhow::Result<()> {
    let message = v1::RemoveServiceRequest {
        request: request(),
        reference: reference.to_owned(),
    };
    ask(|| {
        let (mut control, message) = (client.control.clone(), message.clone());
        async move { control.remove_service(message).await }
    })
    .await?;
    Ok(())
}

/// Removes a network.
pub async fn remove_network(client: &Client, id: NetworkId) -> anyhow::Result<()> {
    let message = v1::RemoveNetworkRequest {
        request: request(),
        reference: id.to_string(),
    };
    ask(|| {
        let (mut control, message) = (client.control.clone(), message.clone());
        async move { control.remove_network(message).await }
    })
    .await?;
    Ok(())
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        output::notice(&format!("Warning: {warning}"));
    }
}
