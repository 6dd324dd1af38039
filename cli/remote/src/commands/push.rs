//! `skep image push`, in Docker's wording.

use clap::Args;
use skep_client::rpc;
use skep_proto::image::familiar;
use skep_proto::wire;

use super::client::Client;
use super::layer_progress::LayerDisplay;
use crate::{login, output};

/// Pushes an image of this node.
pub(crate) async fn run(client: &Client, args: PushArgs) -> anyhow::Result<()> {
    let message = wire::PushRequest {
        name: args.name.clone(),
        auth: login::of_image(&args.name)?
            .as_ref()
            .map(wire::RegistryAuth::from),
        all_tags: args.all_tags,
        platform: args.platform.unwrap_or_default(),
    };
    let mut updates = client.stream(rpc::PUSH_IMAGE, &message).await?;
    let name = familiar(&args.name);
    let repository = name.rsplit_once(':').map_or(&*name, |it| it.0);
    if !args.quiet {
        output::line(&format!("The push refers to repository [{repository}]"))?;
    }
    let mut shown = LayerDisplay::new(args.quiet);
    while let Some(message) = updates.message().await? {
        if message.complete {
            return Ok(());
        }
        for layer in &message.layers {
            shown.layer(&layer.digest, (layer.sent, layer.size), &words(layer))?;
        }
        let Some(wire::PushedTag {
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

fn words(layer: &wire::UploadProgress) -> String {
    match layer.phase() {
        wire::UploadPhase::Mounted => return format!("Mounted from {}", layer.mounted_from),
        wire::UploadPhase::Uploading => "Pushing",
        wire::UploadPhase::Retrying => "Retrying",
        wire::UploadPhase::Uploaded => "Pushed",
        wire::UploadPhase::Present => "Layer already exists",
        wire::UploadPhase::Waiting | wire::UploadPhase::Unspecified => "Preparing",
    }
    .to_owned()
}

/// Arguments of `skep image push`.
#[derive(Args, Debug)]
pub(crate) struct PushArgs {
    /// `NAME[:TAG]`
    pub name: String,
    /// Push all tags that this node has of the repository.
    #[arg(long, short)]
    pub all_tags: bool,
    /// Platform, if this node has the name for several.
    #[arg(long, value_name = "OS/ARCH")]
    pub platform: Option<String>,
    /// Print only the image name.
    #[arg(long, short)]
    pub quiet: bool,
}
