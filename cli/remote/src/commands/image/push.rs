//! `skep image push`, in Docker's wording.

use std::process::ExitCode;

use skep_client::rpc;
use skep_proto::image::familiar;
use skep_proto::wire::{self, v1};

use super::args::PushArgs;
use super::progress::LayerDisplay;
use crate::commands::client::Client;
use crate::{login, output};

/// Pushes an image of this node.
pub async fn run(client: &Client, args: PushArgs) -> anyhow::Result<ExitCode> {
    let message = v1::PushRequest {
        name: args.name.clone(),
        auth: login::of_image(&args.name)?
            .as_ref()
            .map(v1::RegistryAuth::from),
        all_tags: args.all_tags,
        platform: args.platform.unwrap_or_default(),
    };
    let mut updates = client.api().stream(rpc::PUSH_IMAGE, &message).await?;
    let name = familiar(&args.name);
    let repository = name.rsplit_once(':').map_or(&*name, |it| it.0);
    if !args.quiet {
        output::line(&format!("The push refers to repository [{repository}]"))?;
    }
    let mut shown = LayerDisplay::new(args.quiet);
    while let Some(message) = updates.message().await? {
        if message.complete {
            return Ok(ExitCode::SUCCESS);
        }
        for layer in &message.layers {
            shown.layer(&layer.digest, (layer.sent, layer.size), &words(layer))?;
        }
        let Some(v1::PushedTag {
            tag,
            digest,
            size,
            warning,
        }) = message.pushed
        else {
            continue;
        };
        std::mem::replace(&mut shown, LayerDisplay::new(args.quiet)).end();
        if !warning.is_empty() {
            output::notice(&format!("Warning: {warning}"));
        }
        let digest = wire::digest(&digest, "digest")?;
        output::line(&match args.quiet {
            true => format!("{repository}:{tag}"),
            false => format!("{tag}: digest: {digest} size: {size}"),
        })?;
    }
    anyhow::bail!(
        "the daemon ended the push before it finished; push again: uploaded layers are skipped"
    )
}

fn words(layer: &v1::UploadProgress) -> String {
    match layer.phase() {
        v1::UploadPhase::Mounted => return format!("Mounted from {}", layer.mounted_from),
        v1::UploadPhase::Uploading => "Pushing",
        v1::UploadPhase::Retrying => "Retrying",
        v1::UploadPhase::Uploaded => "Pushed",
        v1::UploadPhase::Present => "Layer already exists",
        v1::UploadPhase::Waiting | v1::UploadPhase::Unspecified => "Preparing",
    }
    .to_owned()
}
