//! `skep image pull`, in Docker's wording.

use std::process::ExitCode;

use skep_client::rpc;
use skep_proto::image::Image;
use skep_proto::wire;

use super::args::PullArgs;
use crate::commands::client::Client;
use crate::commands::layer_progress::LayerDisplay;
use crate::{login, output};

/// Pulls an image to this node.
pub(super) async fn run(client: &Client, args: PullArgs) -> anyhow::Result<ExitCode> {
    let message = wire::PullRequest {
        name: args.name.clone(),
        platform: args.platform.unwrap_or_default(),
        prefer_cluster: false,
        auth: login::of_image(&args.name)?
            .as_ref()
            .map(wire::RegistryAuth::from),
    };
    let mut updates = client.stream(rpc::PULL_IMAGE, &message).await?;
    let mut shown = LayerDisplay::new(args.quiet);
    while let Some(message) = updates.message().await? {
        for layer in &message.layers {
            shown.layer(
                &layer.digest,
                (layer.fetched, layer.size),
                words(layer.phase()),
            )?;
        }
        let Some(image) = message.image else { continue };
        shown.end();
        warn_of_fallback(&image);
        let image = Image::try_from(image)?;
        if !args.quiet {
            output::line(&format!("Digest: {}", image.digest))?;
            output::line(&match message.present {
                true => format!("Status: Image is up to date for {}", image.name),
                false => format!("Status: Downloaded newer image for {}", image.name),
            })?;
        }
        output::line(&image.name)?;
        return Ok(ExitCode::SUCCESS);
    }
    Err(anyhow::anyhow!(
        "the daemon ended the pull before it finished; pull again: downloaded data is kept"
    ))
}

/// Warns if a pull got a worker's image, because the registry did not have the name or did not respond.
pub(in crate::commands) fn warn_of_fallback(pulled: &wire::Image) {
    if pulled.named_by.is_some() {
        output::notice(&format!(
            "Warning: {} is from another node instead of its registry, and may be older than the last build or push",
            pulled.name
        ));
    }
}

fn words(phase: wire::LayerPhase) -> &'static str {
    match phase {
        wire::LayerPhase::Fetching => "Downloading",
        wire::LayerPhase::Unpacking => "Extracting",
        wire::LayerPhase::Done => "Pull complete",
        wire::LayerPhase::Present => "Already exists",
        wire::LayerPhase::Waiting | wire::LayerPhase::Unspecified => "Waiting",
    }
}
