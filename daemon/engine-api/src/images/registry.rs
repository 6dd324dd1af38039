//! Requests to registries that transfer no image.

use http::StatusCode;
use skep_proto::image::{BUILT_IN, DEFAULT_REGISTRY, Image, familiar};
use skep_proto::spec::Platform;
use skep_proto::wire;

use crate::error::Error;
use crate::request::{self, Call};
use crate::response::{Reply, ok};
use crate::{models, rpc};

/// Asks the registry about an image. One that was loaded into the cluster keeps its own digest.
pub async fn distribution(call: Call) -> Reply {
    skep_proto::validate::image("name", &call.name).map_err(|it| Error::invalid(it.to_string()))?;
    let mut loaded: Vec<Image> = Vec::new();
    if rpc::is_manager(&call.backend.status().await?) {
        for entry in call.backend.query(rpc::LIST_CLUSTER_IMAGES).await?.images {
            loaded.push(wire::message(entry.image, "image")?);
        }
    }
    let is_it = |image: &&Image| match call.name.split_once('@') {
        Some((_, digest)) => image.digest.to_string() == digest,
        None => image.name == familiar(&call.name),
    };
    let (digest, platforms) = match loaded.iter().filter(|it| it.named_by.is_none()).find(is_it) {
        Some(image) if call.name.contains('@') || image.name == BUILT_IN => {
            (image.digest, Vec::new())
        }
        // As in Docker, a tag that no registry has is an error, and the client then writes it alone. With a digest, tools
        // would see a change that they did not make, and a forced update would miss a rebuilt image. No registry is asked,
        // because services get the cluster's image anyway.
        Some(image) => {
            let reason = format!(
                "{} is an image of this cluster, not of a registry",
                image.name
            );
            return Err(Error::new(StatusCode::NOT_FOUND, reason));
        }
        None => {
            let auth = call.registry_auth()?.map(Into::into);
            let resolved = call.host.resolve_image(call.name.clone(), auth).await;
            resolved.map_err(|error| Error::new(StatusCode::FORBIDDEN, format!("{error:#}")))?
        }
    };
    let shown = |Platform { arch, os }| models::ImagePlatform { arch, os };
    let digest = digest.to_string();
    ok(&models::Distribution {
        descriptor: models::Descriptor { digest },
        platforms: platforms.into_iter().map(shown).collect(),
    })
}

pub async fn login(mut call: Call) -> Reply {
    let mut fields = call.fields().await?;
    let address = fields.text("ServerAddress");
    let request = wire::LoginRequest {
        registry: request::registry(address.as_deref().unwrap_or(DEFAULT_REGISTRY)),
        auth: request::login(&mut fields)?,
    };
    let response = call.backend.call(rpc::LOGIN, &request).await;
    let token = response
        .map_err(|it| it.refused_as(StatusCode::UNAUTHORIZED))?
        .identity_token;
    let status = "Login Succeeded";
    ok(&models::Login { status, token })
}
