//! The volumes of this node.

use http::StatusCode;
use skep_client::Prune;
use skep_docker::read::{ApiVersion, finish_body};
use skep_proto::volume_plugin::{LOCAL, Scope};
use skep_proto::wire;

use crate::error::{Error, Result};
use crate::events;
use crate::models::{Pruned, Volume, VolumeList};
use crate::request::Call;
use crate::response::{Reply, created, empty, ok};
use crate::rpc::{self, Backend};
use crate::time::rfc3339;

pub fn shown(volume: &wire::Volume) -> Volume {
    let volume = volume.clone();
    Volume {
        name: volume.name,
        driver: volume.driver,
        scope: Scope::of(&volume.scope).as_str(),
        mountpoint: volume.path,
        created: rfc3339(volume.created_ms),
        labels: volume.labels,
        options: volume.options,
        usage: None,
    }
}

pub async fn list(call: Call) -> Reply {
    let filters = call.filters(&["name", "label", "driver", "dangling"])?;
    let dangling = filters.flag("dangling")?;
    let mut volumes = call.backend.query(rpc::LIST_VOLUMES).await?.volumes;
    volumes.retain(|it| {
        filters.part("name", &it.name)
            && filters.labels("label", &it.labels)
            && filters.exact("driver", &it.driver)
            && dangling.is_none_or(|dangling| dangling == it.users.is_empty())
    });
    ok(&VolumeList {
        volumes: volumes.iter().map(shown).collect(),
        warnings: (),
    })
}

/// No volume has an invalid name.
fn not_found_if_invalid(error: Error) -> Error {
    match error.code {
        Some(tonic::Code::InvalidArgument) => Error::not_found(error.message),
        _ => error,
    }
}

pub async fn inspect(call: Call) -> Reply {
    let request = wire::GetVolumeRequest { name: call.name };
    let volume = call.backend.call(rpc::GET_VOLUME, &request).await;
    ok(&shown(&volume.map_err(not_found_if_invalid)?))
}

pub async fn create(mut call: Call) -> Reply {
    let mut fields = call.fields().await?;
    let request = wire::CreateVolumeRequest {
        driver: fields.text("Driver").unwrap_or_else(|| LOCAL.to_owned()),
        name: fields.text("Name"),
        options: fields.table("DriverOpts"),
        labels: fields.table("Labels"),
    };
    finish_body(fields, &["ClusterVolumeSpec"])?;
    let volume = shown(&call.backend.call(rpc::CREATE_VOLUME, &request).await?);
    let details = [("driver", volume.driver.clone())];
    events::record(
        &call.backend,
        &format!("volume/{}", volume.name),
        "create",
        &details,
    )
    .await;
    created(&volume)
}

async fn delete(backend: &Backend, name: &str) -> Result<()> {
    let request = wire::RemoveVolumeRequest {
        name: name.to_owned(),
    };
    let removed = backend.call(rpc::REMOVE_VOLUME, &request).await;
    removed.map_err(|it| not_found_if_invalid(it).refused_as(StatusCode::CONFLICT))?;
    record_removal(backend, name).await;
    Ok(())
}

async fn record_removal(backend: &Backend, name: &str) {
    events::record(backend, &format!("volume/{name}"), "destroy", &[]).await;
}

pub async fn remove(call: Call) -> Reply {
    match delete(&call.backend, &call.name).await {
        Err(error) if error.status == StatusCode::NOT_FOUND && call.flag("force") => {}
        removed => removed?,
    }
    empty(StatusCode::NO_CONTENT)
}

pub async fn prune(call: Call) -> Reply {
    let filters = call.filters(&["label", "label!", "all"])?;
    let mut options = filters.prune_options()?;
    // Older clients tell their users that all unused volumes go.
    options.named_volumes = filters
        .flag("all")?
        .unwrap_or(call.version < ApiVersion(1, 42));
    let mut prune = Prune::volumes(&call.backend.client, &options).await?;

    let mut deleted = Vec::new();
    while let Some(removal) = prune.remove_next().await {
        if removal.error.is_none() {
            record_removal(&call.backend, &removal.name).await;
            deleted.push(removal.name);
        }
    }
    ok(&Pruned {
        volumes: Some(deleted),
        reclaimed: Some(prune.finish()?),
        ..Pruned::default()
    })
}
