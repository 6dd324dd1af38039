//! `skep commit`.

use std::process::ExitCode;

use anyhow::Context;
use clap::{ArgAction, Args};
use skep_client::rpc;
use skep_proto::wire;

use crate::commands::client::{Client, show_warnings};
use crate::output;

/// Arguments of `skep commit`.
#[derive(Args, Debug)]
pub(crate) struct CommitArgs {
    /// Author of the image.
    #[arg(long, short)]
    pub author: Option<String>,
    /// Apply a Dockerfile instruction, such as CMD, ENV or LABEL.
    #[arg(long, short, value_name = "INSTRUCTION")]
    pub change: Vec<String>,
    /// Comment in the image's history.
    #[arg(long, short)]
    pub message: Option<String>,
    /// Pause a running container during the commit.
    #[arg(
        long,
        short,
        action = ArgAction::Set,
        num_args = 0..=1,
        require_equals = true,
        default_value = "true",
        default_missing_value = "true",
        value_name = "BOOL"
    )]
    pub pause: bool,
    /// ID, ID prefix or name.
    pub container: String,
    /// Name of the image.
    pub image: Option<String>,
}

pub(super) async fn run(client: &Client, args: CommitArgs) -> anyhow::Result<ExitCode> {
    let request = wire::CommitContainerRequest {
        reference: args.container,
        author: args.author.unwrap_or_default(),
        message: args.message.unwrap_or_default(),
        changes: args.change,
        config: String::new(),
        without_pause: !args.pause,
        name: args.image.clone().unwrap_or_default(),
    };
    let image = client.call(rpc::COMMIT_CONTAINER, &request).await?;
    let digest = wire::digest(&image.digest, "digest")?.to_string();
    if let Some(name) = args.image {
        let reference = digest.clone();
        let request = wire::TagImageRequest { reference, name };
        let response = client.call(rpc::TAG_IMAGE, &request).await;
        let response = response
            .with_context(|| format!("the image {digest} is stored, but cannot be named"))?;
        show_warnings(&response.warnings);
    }
    output::line(&digest)?;
    Ok(ExitCode::SUCCESS)
}
