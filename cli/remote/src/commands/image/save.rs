//! `skep image save`.

use std::path::PathBuf;
use std::process::ExitCode;

use skep_client::{Responses, rpc};
use skep_proto::wire;

use super::args::SaveArgs;
use crate::commands::archive::Output;
use crate::commands::client::Client;

/// Writes images of this node to an archive.
pub(super) async fn run(client: &Client, args: SaveArgs) -> anyhow::Result<ExitCode> {
    let message = wire::SaveImagesRequest {
        references: args.images,
        platform: args.platform.unwrap_or_default(),
    };
    let chunks = client.stream(rpc::SAVE_IMAGES, &message).await?;
    write_archive(chunks, args.output).await?;
    Ok(ExitCode::SUCCESS)
}

/// Writes an archive to a file, or else to the standard output.
pub(crate) async fn write_archive(
    mut chunks: Responses<wire::ArchiveChunk>,
    output: Option<PathBuf>,
) -> anyhow::Result<()> {
    let mut archive = Output::create(output.as_deref(), 0o666)?;
    while let Some(chunk) = chunks.message().await? {
        archive.write(&chunk.bytes)?;
    }
    archive.finish()
}
