//! The volumes of a task, those it names and those that its image wants, and from them all of its mounts.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use skep_proto::assignment::MountData;
use skep_proto::ids::TaskId;
use skep_proto::spec::{ContainerSpec, Mount, MountSource, VolumeUse};

use super::super::{ContainerRequest, ExecError};
use super::mounts::{self, Owner, Planned};
use super::targets::{self, Target};
use super::{ContainerManager, files, off_runtime};
use crate::containers::request::NAME;
use crate::volumes::{
    AcquiredVolume, VolumeError, VolumeOrigin, VolumeRequest, Volumes, files_open_for_writing,
};
use skep_image::{Source, StoredImage};
use skep_runtime::runtime::Container;
use tokio::sync::Notify;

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

impl<S: Source + 'static> ContainerManager<S> {
    /// Checks a task's named volumes and the disks of its bind mounts, and has plugins create their volumes. So a task
    /// that cannot get them fails or waits before the one that it replaces is stopped. Cancel-safe.
    pub(crate) async fn prepare_volumes(
        &self,
        task: TaskId,
        spec: &ContainerSpec,
    ) -> Result<(), ExecError> {
        let mut directories: Vec<PathBuf> = spec.written_paths().map(PathBuf::from).collect();
        let is_volume = |mount: &Mount| matches!(mount.source, MountSource::Volume(_));
        if directories.is_empty() && !spec.mounts.iter().any(is_volume) {
            return Ok(());
        }
        let (volumes, mounts) = (self.volumes.clone(), spec.mounts.clone());
        off_runtime(move || {
            let prepared = volumes.prepare_plugin_volumes(&mounts);
            prepared.map_err(|error| ExecError::from_chain(&error))?;

            // Somebody may yet mount the disk, or stop the other writer.
            let wait = |error: VolumeError| ExecError::passing(error.to_string());
            for mount in &mounts {
                if let MountSource::Volume(wanted) = &mount.source
                    && let Some(name) = &wanted.name
                {
                    volumes
                        .check_options(name, wanted)
                        .map_err(|error| ExecError::from_chain(&error))?;
                    volumes.check_content(name).map_err(wait)?;
                    if !mount.read_only {
                        volumes.check_writer(name, task).map_err(wait)?;
                        directories.extend(volumes.bound_directory(name, wanted));
                    }
                }
            }

            for directory in directories {
                match volumes.check_disk_of(&directory) {
                    Ok(()) => {}
                    Err(missing) if missing.is_local => {
                        return Err(ExecError::passing(missing.to_string()));
                    }
                    // Another node may have the share mounted.
                    Err(missing) => return Err(ExecError::new(missing.to_string())),
                }
            }
            Ok(())
        })
        .await
    }

    /// Says which of its mounts a task has written to. With `keeps_anonymous`, such an anonymous volume outlives the task from
    /// now on. A write to one of the others notifies `wake`.
    pub(crate) async fn mount_data(
        &self,
        task: TaskId,
        spec: &ContainerSpec,
        keeps_anonymous: bool,
        wake: &Arc<Notify>,
    ) -> Result<Vec<MountData>, ExecError> {
        let Ok(container) = self.container(task) else {
            return Ok(Vec::new());
        };
        let named = spec
            .written_sources()
            .map(|source| (source.to_owned(), None));
        let mut sources = Vec::from_iter(named);
        for mount in container.mounts().iter().filter(|_| keeps_anonymous) {
            let is_writable = !mount.options.iter().any(|option| option == "ro");
            let name = (mount.source.as_deref()).and_then(|path| self.volumes.name_at(path));
            // A bind mount of Docker's directory leads to a volume too.
            let is_in_spec = |name: &String| {
                spec.mounts.iter().any(|own| {
                    own.data_source() == Some(name)
                        || !own.is_anonymous() && Path::new(&own.target) == mount.target
                })
            };
            let target = mount.target.to_string_lossy().into_owned();
            let name = name.filter(|name| is_writable && !is_in_spec(name));
            sources.extend(name.map(|name| (name, Some(target))));
        }
        if sources.is_empty() {
            return Ok(Vec::new());
        }

        let (volumes, since, wake) = (self.volumes.clone(), container.created_ms(), wake.clone());
        let mounts = spec.mounts.clone();
        off_runtime(move || {
            let open = files_open_for_writing(&container.group().processes());
            let is_open = |source: &str| {
                let mut own = mounts
                    .iter()
                    .filter(|mount| mount.data_source() == Some(source));
                own.any(|mount| open.iter().any(|file| file.starts_with(&mount.target)))
            };

            let mut found = Vec::new();
            for (source, target) in sources {
                let is_unwritten = if target.is_none() {
                    !is_open(&source) && volumes.is_unwritten(&source, since, &wake)
                } else {
                    let kept = volumes.keep_if_written(&source, since, &wake);
                    match kept.map_err(|error| ExecError::from_chain(&error))? {
                        Some(is_kept) => !is_kept,
                        None => continue,
                    }
                };
                found.push(MountData {
                    source,
                    target,
                    is_unwritten,
                });
            }
            Ok(found)
        })
        .await
    }
}

/// Counts a container that was found running as a writer of its volumes.
pub(super) fn restore_writer(volumes: &Volumes, id: TaskId, container: &Container) {
    if container.ended().is_some() {
        return;
    }
    let name = container
        .labels()
        .get(NAME)
        .map_or(container.id(), String::as_str);
    let writable = container
        .mounts()
        .iter()
        .filter(|mount| !mount.options.iter().any(|option| option == "ro"));
    for volume in writable.filter_map(|mount| volumes.name_at(mount.source.as_deref()?)) {
        volumes.restore_writer(&volume, id, name);
    }
}

/// Names an anonymous volume after the one that the task's predecessor has written to at its target.
fn take_over(
    volumes: &Volumes,
    request: &ContainerRequest,
    mount: &mut Mount,
    target: &Target,
) -> Result<(), ExecError> {
    let mut kept = request.kept_volumes.iter();
    let found =
        kept.find(|(at, _)| [&*target.resolved, Path::new(&mount.target)].contains(&Path::new(at)));
    if let Some((_, name)) = found
        && let MountSource::Volume(wanted) = &mut mount.source
        && wanted.name.is_none()
    {
        let is_kept = volumes.can_take_over(name, request.id);
        if is_kept.map_err(|error| ExecError::from_chain(&error))? {
            wanted.name = Some(name.clone());
        }
    }
    Ok(())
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
    let all = mounts::with_targets(&request.spec.mounts, image)?;
    for (mut mount, target) in all {
        mounts::redirect_docker_volumes(&mut mount, volumes);
        take_over(volumes, request, &mut mount, &target)?;
        let mut given = None;
        if let MountSource::Volume(wanted) = &mount.source {
            if let Some(name) = wanted.name.as_ref().filter(|_| !mount.read_only) {
                let claimed = volumes.claim_for_writing(name, request.id, &request.name);
                claimed.map_err(|error| ExecError::new(error.to_string()))?;
            }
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
        VolumeOrigin::Empty => Some(format!(
            "started with a new, empty volume {name} on this node"
        )),
        VolumeOrigin::Filled => Some(format!(
            "started with a new volume {name} on this node, filled from the image"
        )),
    }
}
