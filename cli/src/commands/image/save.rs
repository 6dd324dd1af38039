//! `skep image save`. The archive file is written atomically.

use std::fs::{self, File};
use std::io::{ErrorKind, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};
use skep_proto::wire::v1;
use tonic::Streaming;

use super::args::SaveArgs;
use super::local::size;
use crate::commands::client::{Client, rpc_error};

/// Writes images of this node to an archive.
pub(super) async fn run(client: &Client, args: SaveArgs) -> anyhow::Result<ExitCode> {
    let message = v1::SaveImagesRequest {
        references: args.images,
    };
    if args.output.is_none() && std::io::stdout().is_terminal() {
        bail!("refusing to write an archive to a terminal: use --output or redirect");
    }
    let response = client.images.clone().save(message).await;
    let chunks = response.map_err(|status| rpc_error(&status))?.into_inner();
    write_archive(chunks, args.output).await?;
    Ok(ExitCode::SUCCESS)
}

/// Writes an archive to a file, or else to the standard output.
pub async fn write_archive(
    chunks: Streaming<v1::ArchiveChunk>,
    output: Option<PathBuf>,
) -> anyhow::Result<()> {
    match output {
        None => receive(chunks, &mut std::io::stdout(), "standard output").await?,
        // Write directly to a pipe or device.
        Some(path) if path.metadata().is_ok_and(|about| !about.is_file()) => {
            let file = fs::OpenOptions::new().write(true).open(&path);
            let mut file = file.with_context(|| format!("cannot open {}", path.display()))?;
            receive(chunks, &mut file, &path.display().to_string()).await?;
        }
        Some(path) => {
            let (part, mut file) = PartialFile::beside(&path)?;
            receive(chunks, &mut file, &path.display().to_string()).await?;
            part.put(&file, &path)?;
        }
    }
    Ok(())
}

async fn receive(
    mut chunks: Streaming<v1::ArchiveChunk>,
    out: &mut (dyn Write + Send),
    place: &str,
) -> anyhow::Result<()> {
    let mut written = 0_u64;
    while let Some(chunk) = chunks
        .message()
        .await
        .map_err(|status| rpc_error(&status))?
    {
        out.write_all(&chunk.bytes)
            .map_err(|error| failed(&error, place, written))?;
        written = written.saturating_add(u64::try_from(chunk.bytes.len()).unwrap_or(u64::MAX));
    }
    out.flush().map_err(|error| failed(&error, place, written))
}

fn failed(error: &std::io::Error, place: &str, written: u64) -> anyhow::Error {
    let written = size(written);
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => anyhow::anyhow!(
            "no space for the archive in {place}: {error} after {written}; free some, or choose another file with \
             --output"
        ),
        _ => anyhow::anyhow!("cannot write the archive to {place}: {error} after {written}"),
    }
}

/// A temporary file that is removed on drop unless it was renamed into place.
struct PartialFile(PathBuf);

impl PartialFile {
    fn beside(place: &Path) -> anyhow::Result<(Self, File)> {
        let mut name = place
            .file_name()
            .with_context(|| format!("{} has no file name", place.display()))?
            .to_owned();
        name.push(format!(".{}.part", std::process::id()));
        let path = place.with_file_name(name);
        let file = File::create_new(&path);
        let file = file.with_context(|| format!("cannot create {}", path.display()))?;
        Ok((Self(path), file))
    }

    fn put(self, file: &File, path: &Path) -> anyhow::Result<()> {
        let put = file.sync_all().and_then(|()| fs::rename(&self.0, path));
        put.with_context(|| format!("cannot create {}", path.display()))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // After the rename it no longer exists. If removal fails, the `.part` suffix marks it as incomplete.
        let _ = fs::remove_file(&self.0);
    }
}
