//! `skep image save`.

use std::path::PathBuf;
use std::process::ExitCode;

use skep_proto::wire::v1;
use tonic::Streaming;

use super::args::SaveArgs;
use crate::commands::archive::Output;
use crate::commands::client::{Client, rpc_error};

/// Writes images of this node to an archive.
pub(super) async fn run(client: &Client, args: SaveArgs) -> anyhow::Result<ExitCode> {
    let message = v1::SaveImagesRequest {
        references: args.images,
        platform: args.platform.unwrap_or_default(),
    };
    let response = client.images.clone().save(message).await;
    let chunks = response.map_err(|status| rpc_error(&status))?.into_inner();
    write_archive(chunks, args.output).await?;
    Ok(ExitCode::SUCCESS)
}

/// Writes an archive to a file, or else to the standard output.
pub async fn write_archive(
    mut chunks: Streaming<v1::ArchiveChunk>,
    output: Option<PathBuf>,
) -> anyhow::Result<()> {
    let mut archive = Output::create(output.as_deref(), 0o666)?;
    while let Some(chunk) = chunks
        .message()
        .await
        .map_err(|status| rpc_error(&status))?
    {
        archive.write(&chunk.bytes)?;
    }
    archive.finish()
}
