//! `skep volume backup` and `skep volume restore`.

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use skep_client::rpc;
use skep_proto::option::BackupOptions;
use skep_proto::unit::duration_text;
use skep_proto::wire;
use tokio_stream::StreamExt;

use super::args::{BackupArgs, RestoreArgs};
use crate::commands::archive::{Input, Output, file_path};
use crate::commands::client::Client;
use crate::output;

/// An archive holds files that only their owners may read.
const MODE: u32 = 0o600;

/// Fails if another node has a volume's current data: a nightly job would save old data unnoticed.
pub(super) async fn require_current(client: &Client, name: &str) -> anyhow::Result<()> {
    let message = wire::GetVolumeRequest {
        name: name.to_owned(),
    };
    let status = client.call(rpc::GET_VOLUME, &message).await?.status;
    if status.is_empty() {
        return Ok(());
    }

    let message = wire::InspectBackupSourceRequest {
        volume: name.to_owned(),
    };
    let source = client.call(rpc::INSPECT_BACKUP_SOURCE, &message).await;
    if !source.is_ok_and(|source| source.leaving) {
        bail!(
            "cannot back up volume {name}: it is {status}; find the current copy with: skep volume ls --cluster, or \
             save this one with --allow-outdated"
        );
    }
    output::notice(&format!(
        "Warning: volume {name} is {status}; the backup lacks what is written there"
    ));
    Ok(())
}

/// Saves a volume as it was at one instant.
pub(super) async fn capture(client: &Client, args: BackupArgs) -> anyhow::Result<ExitCode> {
    let mut archive = Output::create(args.output.as_deref(), MODE)?;
    let max_pause = args.max_pause.unwrap_or(BackupOptions::DEFAULT_MAX_PAUSE);
    let message = wire::CaptureVolumeRequest {
        name: args.name,
        max_pause_ms: u64::try_from(max_pause.as_millis()).unwrap_or(u64::MAX),
    };
    let mut chunks = client.stream(rpc::CAPTURE_VOLUME, &message).await?;
    let pause_ms = loop {
        let chunk = chunks.message().await?;
        let chunk = chunk.context("the daemon ended the backup before it finished")?;
        archive.write(&chunk.bytes)?;
        if let Some(pause_ms) = chunk.pause_ms {
            break pause_ms;
        }
    };

    archive.finish()?;
    if pause_ms > 0 {
        output::notice(&format!(
            "Its writers were paused for {}.",
            duration_text(Duration::from_millis(pause_ms))
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Saves a volume while its files may change.
pub(super) async fn back_up(client: &Client, args: BackupArgs) -> anyhow::Result<ExitCode> {
    if args.max_pause.is_some() {
        bail!("--backup-max-pause has no effect with --consistent=false, which pauses nothing");
    }
    let mut archive = Output::create(args.output.as_deref(), MODE)?;
    let message = wire::BackUpVolumeRequest { name: args.name };
    let mut chunks = client.stream(rpc::BACK_UP_VOLUME, &message).await?;
    loop {
        let chunk = chunks.message().await?;
        let chunk = chunk.context("the daemon ended the backup before it finished")?;
        archive.write(&chunk.bytes)?;
        if chunk.summary.is_some() {
            break;
        }
    }
    archive.finish()?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn restore(client: &Client, args: RestoreArgs) -> anyhow::Result<ExitCode> {
    if file_path(args.file.as_deref()).is_none() && std::io::stdin().is_terminal() {
        bail!("refusing to read an archive from a terminal: name a file or redirect");
    }
    let first = wire::VolumeRestoreChunk {
        name: args.name.clone(),
        ..Default::default()
    };
    let input = Input::open(args.file.as_deref()).await?;
    let rest = input
        .chunks()
        .map(|(bytes, failure)| wire::VolumeRestoreChunk {
            name: String::new(),
            bytes: bytes.into(),
            failure,
        });
    let chunks = tokio_stream::once(first).chain(rest);
    let response = client.upload(rpc::RESTORE_VOLUME, chunks).await?;
    if response.skipped_attributes > 0 {
        output::notice(&format!(
            "Warning: {} of the extended attributes and ACLs were not restored; only user.*, security.capability and \
             system.posix_acl_* are, where the file system supports them",
            response.skipped_attributes
        ));
    }
    super::cluster::advise_after_restore(client, &args.name).await;
    output::line(&args.name)?;
    Ok(ExitCode::SUCCESS)
}
