//! The volumes of a task, those it names and those that its image wants, and from them all of its mounts.

use std::path::{Path, PathBuf};

use skep_proto::spec::{Mount, MountSource, VolumeUse};

use super::super::{ContainerRequest, ExecError};
use super::mounts::{self, Owner, Planned};
use super::{ContainerExec, files, off_runtime, targets};
use crate::volumes::{AcquiredVolume, VolumeOrigin, VolumeRequest, Volumes};
use skep_image::{Source, StoredImage};

/// The mounts and volumes acquired for a task.
#[derive(Debug, Default)]
pub(super) struct Acquired {
    /// In the order in which they are mounted.
    pub(super) mounts: Vec<Planned>,
    /// The content directories of its volumes.
    pub(super) volumes: Vec<PathBuf>,
    /// A notice for the user; empty if there is none.
    pub(super) note: String,
}

impl<S: Source + 'static> ContainerExec<S> {
    /// Has plugins create the named volumes among `mounts`. Cancel-safe.
    pub(crate) async fn prepare_volumes(&self, mounts: &[Mount]) -> Result<(), ExecError> {
        if !mounts
            .iter()
            .any(|it| matches!(it.source, MountSource::Volume(_)))
        {
            return Ok(());
        }
        let (volumes, mounts) = (self.volumes.clone(), mounts.to_vec());
        off_runtime(move || {
            let prepared = volumes.prepare_plugin_volumes(&mounts);
            prepared.map_err(|error| ExecError::from_chain(&error))
        })
        .await
    }
}

/// Gives a task its volumes and plans its mounts. `own` is where containers have their own files. Blocks for as long as a
/// server of files does not answer.
pub(super) fn acquire(
    volumes: &Volumes,
    request: &ContainerRequest,
    image: &StoredImage,
    own: &Path,
) -> Result<Acquired, ExecError> {
    let mut acquired = Acquired::default();
    let mut notes = Vec::new();
    for (mut mount, target) in mounts::with_targets(&request.spec.mounts, image)? {
        mounts::redirect_docker_volumes(&mut mount, volumes);
        let mut given = None;
        if let MountSource::Volume(wanted) = &mount.source {
            let req = VolumeRequest {
                task: request.id,
                task_name: &request.name,
                wanted,
                target: &target.resolved.to_string_lossy(),
                layers: &image.layers,
            };
            let volume = volumes.acquire(&req);
            let volume = volume.map_err(|error| ExecError::from_chain(&error))?;
            notes.extend(note(wanted, &volume));
            acquired.volumes.push(volume.path.clone());
            given = Some(volume);
        }
        acquired
            .mounts
            .push(mounts::planned(&mount, target, given)?);
    }
    if let Some(exec_root) = volumes.api_root() {
        mounts::link_api_sockets(&mut acquired.mounts, exec_root)?;
    }
    let covers: Vec<&Path> = acquired.mounts.iter().map(|it| &*it.at).collect();
    let own = files::mounts(own, request)
        .into_iter()
        .map(|(attachment, owner)| {
            let target = attachment.target();
            // Without a user's mount there is nothing to compare it with.
            let resolved = (!covers.is_empty())
                .then(|| targets::resolve(&image.layers, &target.to_string_lossy(), &covers));
            let at = resolved
                .and_then(Result::ok)
                .map_or(target, |it| it.resolved);
            Planned {
                at,
                attachment,
                owner,
            }
        });
    // A user's mount of the very file, such as /etc/hosts, takes its place.
    let own = own.filter(|it| it.owner != Owner::Names || !covers.contains(&&*it.at));
    let own: Vec<Planned> = own.collect();
    acquired.mounts.extend(own);
    // Parents first. The sort is stable, so skep's own files lie on top.
    acquired.mounts.sort_by_key(|it| it.at.components().count());
    acquired.note = notes.join("; ");
    Ok(acquired)
}

/// Returns a notice if a named volume was just created here, since the user may have expected another node's data.
fn note(volume_use: &VolumeUse, given: &AcquiredVolume) -> Option<String> {
    volume_use.name.as_ref()?;
    let name = &given.name;
    match given.made {
        VolumeOrigin::Before => None,
        VolumeOrigin::Empty => Some(format!("volume {name} is new on this node, and empty")),
        VolumeOrigin::Filled => Some(format!(
            "volume {name} is new on this node, with the image's content"
        )),
    }
}
