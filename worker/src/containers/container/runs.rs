//! Containers that can be started again. Their root file system and volumes last from creation to removal, and each start
//! is a run with a new supervisor.

use std::path::{Path, PathBuf};

use skep_image::Source;
use skep_proto::ids::TaskId;
use skep_proto::image::Digest;
use skep_proto::spec::{Mount, MountSource};
use skep_proto::standalone::{StandaloneOptions, has_host_cgroupns};
use skep_runtime::bundle::{Bundle, RootSource};
use skep_runtime::runtime::Container;

use super::{ContainerManager, chain, files, mounts, off_runtime};
use crate::containers::{ContainerRequest, ExecError};
use crate::volumes::VolumeRequest;

/// The settings of a run that a task does not have.
pub(crate) struct RunOptions {
    /// The log file that all runs append to.
    pub(crate) log: PathBuf,
    pub(crate) container: StandaloneOptions,
    /// See [`Bundle::volatile`].
    pub(crate) volatile: bool,
    /// The writable layer of another container that has exited, to use in place of its own.
    pub(crate) layer: Option<PathBuf>,
}

impl<S: Source + 'static> ContainerManager<S> {
    /// Creates a container's root file system and volumes. Returns its mounts with those of the image, each volume by name.
    pub(crate) async fn prepare_storage(
        &self,
        request: &ContainerRequest,
        image: Digest,
    ) -> Result<Vec<Mount>, ExecError> {
        let (store, volumes, request) = (self.store.clone(), self.volumes.clone(), request.clone());
        off_runtime(move || {
            let rootfs = store.prepare_rootfs(request.id, &image);
            let image = rootfs.map_err(|error| ExecError::from_chain(&error))?.image;
            let mut all = Vec::new();
            for (mut mount, target) in mounts::with_targets(&request.spec.mounts, &image)? {
                if let MountSource::Volume(wanted) = &mut mount.source {
                    let volume = volumes.acquire(&VolumeRequest {
                        task: request.id,
                        task_name: &request.name,
                        wanted,
                        target: &target.resolved.to_string_lossy(),
                        layers: &image.layers,
                    });
                    wanted.name = Some(volume.map_err(|error| ExecError::from_chain(&error))?.name);
                }
                all.push(mount);
            }
            let unmounted = volumes.unmount(request.id);
            unmounted.map_err(|error| ExecError::from_chain(&error))?;
            Ok(all)
        })
        .await
    }

    /// Creates a run, without starting its program. After a failure, the container's storage stays.
    pub(crate) async fn create_run(
        &self,
        request: &ContainerRequest,
        netns: &Path,
        options: RunOptions,
    ) -> Result<Container, ExecError> {
        let image = self.origins.obtained(request).await?;
        let (store, id) = (self.store.clone(), request.id);
        off_runtime(move || {
            store
                .clear_volatile_mark(id)
                .map_err(|error| ExecError::from_chain(&error))
        })
        .await?;
        self.volumes.mark_started(request.id);
        let connect = |bundle: &mut Bundle| {
            bundle.log_path = Some(options.log);
            bundle.input = options.container.open_stdin;
            bundle.apply_standalone(&options.container);
            if has_host_cgroupns(&request.spec) {
                bundle.share_cgroup_namespace();
            }
            bundle.volatile = options.volatile;
            if let (RootSource::Overlay { upper, .. }, Some(layer)) =
                (&mut bundle.root, options.layer)
            {
                *upper = layer;
            }
        };
        let container = self.make(request, image, netns, connect).await?;
        self.forward_log(request.id, &container);
        self.containers.add_run(request.id, &container);

        let (directory, domain) = (self.files.clone(), options.container.domainname);
        if !domain.is_empty() {
            off_runtime(move || files::add_domain(&directory, id, &domain)).await?;
        }
        Ok(container)
    }

    /// Kills and deletes a container's run, if it has one. Its log stays, and is still sent to its collector.
    pub(crate) async fn delete_run(&self, id: TaskId) -> Result<(), ExecError> {
        if let Ok(container) = self.container(id) {
            container.delete().await.map_err(chain)?;
            self.forwarders.complete(id);
            self.containers.remove_run(id);
        }
        Ok(())
    }

    /// Sends what a previous daemon has not delivered of the log of a container without a run.
    pub(crate) fn forward_stopped_log(&self, id: TaskId, log: PathBuf) {
        self.start_forwarder(id, log, Box::new(|| true));
    }

    /// Does the part of a removal that a user's next command may depend on: it ends the container's use of its volumes and
    /// image, and sends the rest of its log.
    pub(crate) async fn release_claims(&self, id: TaskId) -> Result<(), ExecError> {
        self.forwarders.finish(id).await;
        let (store, volumes) = (self.store.clone(), self.volumes.clone());
        off_runtime(move || {
            volumes
                .release(id)
                .map_err(|error| ExecError::from_chain(&error))?;
            store.forget_use(&id.to_string());
            Ok(())
        })
        .await
    }

    /// Takes up the runs that a previous daemon left. Nothing is removed.
    pub(crate) async fn recover_runs(&self) -> Result<(), ExecError> {
        for container in self.runtime.recover().await.map_err(chain)? {
            if let Ok(id) = container.id().parse() {
                self.placeholders.recover(id);
                super::volumes::restore_writer(&self.volumes, id, &container);
                self.forward_log(id, &container);
                self.containers.add_run(id, &container);
            }
        }
        Ok(())
    }
}
