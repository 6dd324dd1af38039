//! Keeps the images that no registry has in the repository, each once, and loads them for a rebuild.

use std::io::{self, BufReader, BufWriter, Write};

use skep_image::Progress;
use skep_proto::error::with_causes;
use skep_proto::image::Digest;
use skep_proto::wire;
use tokio_util::io::SyncIoBridge;

use super::snapshot::IMAGE_FILE;
use super::stream::{CHUNK, Consumer, Producer, Verdict};
use super::{BackupError, Backups, Repository};
use crate::cluster::images::ClusterImages;

fn refused(error: impl std::error::Error) -> BackupError {
    BackupError::Refused(with_causes(&error))
}

/// The work ends when the other end of its stream is dropped.
fn start(work: impl FnOnce() -> Result<(), BackupError> + Send + 'static) -> Verdict {
    let task = skep_runtime::blocking::spawn(work);
    Box::pin(async { task.await.map_err(refused)? })
}

/// Saves the images of a cluster's state that the repository lacks. Returns an error for each that no node can provide.
pub(super) async fn save(
    backups: &Backups,
    repository: &Repository<'_>,
    cluster: &ClusterImages,
    state: &wire::BackupEntry,
) -> Result<Vec<String>, BackupError> {
    let mut errors = Vec::new();
    if state.images.is_empty() {
        return Ok(errors);
    }
    repository
        .activity
        .enter("listing the images in the repository");
    let mut present = repository.list().await?.images;
    // Another cluster removes its images when it no longer needs them.
    present.retain(|entry| entry.cluster == state.cluster);

    let is_missing = |image: &&String| !present.iter().any(|entry| entry.images.contains(image));
    for image in Vec::from_iter(state.images.iter().filter(is_missing)) {
        repository.activity.enter("saving an image");
        let mut entry = state.clone();
        entry.images = vec![image.clone()];
        match save_one(backups, repository, cluster, entry, image).await {
            Err(BackupError::Refused(reason)) => {
                errors.push(format!("image {image:.19}: {reason}"))
            }
            saved => saved?,
        }
    }
    Ok(errors)
}

async fn save_one(
    backups: &Backups,
    repository: &Repository<'_>,
    cluster: &ClusterImages,
    mut entry: wire::BackupEntry,
    image: &str,
) -> Result<(), BackupError> {
    let digest: Digest = image
        .parse()
        .map_err(|_| BackupError::Refused("it is no digest".to_owned()))?;
    let store = backups.0.standalone.config().store.with_lease();
    store.add_to_lease(digest);
    let stored = match store.image(&digest) {
        Some(stored) => stored,
        None => cluster
            .fetch(digest, &Progress::default())
            .await
            .map_err(refused)?,
    };
    entry.sources = [(IMAGE_FILE.to_owned(), stored.size)].into();

    let (reader, writer) = tokio::io::duplex(CHUNK);
    let mut writer = BufWriter::with_capacity(CHUNK, SyncIoBridge::new(writer));
    let producer = Producer {
        output: Box::new(reader),
        verdict: start(move || {
            store
                .save(&[(stored, Vec::new())], &mut writer)
                .map_err(refused)?;
            writer.flush().map_err(refused)
        }),
    };
    let response = repository
        .save_stream(&entry, IMAGE_FILE, None, producer)
        .await?;
    if response.incomplete.is_empty() {
        return Ok(());
    }
    // The next run would take it for the image.
    repository
        .forget(&[response.saved.unwrap_or_default().id], false)
        .await?;
    Err(BackupError::Failed(response.incomplete))
}

/// Loads an image from the newest of the `snapshots` that has it.
pub(super) async fn load(
    backups: &Backups,
    repository: &Repository<'_>,
    snapshots: &[wire::BackupEntry],
    image: &String,
) -> Result<(), BackupError> {
    let store = &backups.0.standalone.config().store;
    let is_here = || {
        image
            .parse()
            .is_ok_and(|digest| store.image(&digest).is_some())
    };
    if is_here() {
        return Ok(());
    }
    let snapshot = snapshots.iter().rfind(|entry| entry.images.contains(image));
    let snapshot = snapshot
        .ok_or_else(|| BackupError::Refused("the repository does not have it".to_owned()))?;

    let (reader, writer) = tokio::io::duplex(CHUNK);
    let mut reader = BufReader::with_capacity(CHUNK, SyncIoBridge::new(reader));
    let target = store.clone();
    let consumer = Consumer {
        input: Box::new(writer),
        verdict: start(move || {
            target.load(&mut reader).map_err(refused)?;
            io::copy(&mut reader, &mut io::sink())
                .map(drop)
                .map_err(refused)
        }),
    };
    repository
        .read_stream(&snapshot.id, IMAGE_FILE, consumer, false)
        .await?;
    is_here().ok_or_else(|| BackupError::Refused("its snapshot holds another image".to_owned()))
}
