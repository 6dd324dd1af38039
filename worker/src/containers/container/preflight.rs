//! Checks whether this node could create a container, without taking anything that a running one may still hold.

use skep_image::{Source, StoredImage};
use skep_proto::image::Digest;
use skep_proto::spec::{MountSource, profiles};
use skep_runtime::apparmor;
use skep_runtime::bundle::RootSource;

use super::{
    ContainerManager, MOUNT_TIMEOUT, devices, isolation, mounts, off_runtime, options, plan,
};
use crate::containers::{ContainerRequest, ExecError};
use crate::volumes::Volumes;

impl<S: Source + 'static> ContainerManager<S> {
    /// Pulls and verifies the image for a container that may never exist, and checks that container. Cancel-safe.
    pub(crate) async fn pull_ahead(&self, request: &ContainerRequest) -> Result<(), ExecError> {
        let image = self.origins.bring(request).await?;
        self.check_with(request, image).await
    }

    /// Checks a container whose image has been pulled for it. Cancel-safe.
    pub(crate) async fn preflight(&self, request: &ContainerRequest) -> Result<(), ExecError> {
        let image = self.origins.obtained(request).await?;
        self.check_with(request, image).await
    }

    async fn check_with(&self, request: &ContainerRequest, image: Digest) -> Result<(), ExecError> {
        isolation::namespaces(request, self.remap)?;
        let image = self.store.image(&image);
        let image = image.ok_or_else(|| ExecError::passing("the image is not on this node"))?;

        let (request, volumes) = (request.clone(), self.volumes.clone());
        let checked = off_runtime(move || {
            check_process(&request, &image)?;
            check_mounts(&request, &image, &volumes)
        });
        let checked = tokio::time::timeout(MOUNT_TIMEOUT, checked).await;
        checked.unwrap_or_else(|_| {
            Err(ExecError::passing(
                "a mount source does not respond: check its server",
            ))
        })
    }
}

fn check_process(request: &ContainerRequest, image: &StoredImage) -> Result<(), ExecError> {
    let spec = &request.spec;
    plan::arguments(&image.config, spec)?;
    if let Some(top) = image.layers.first() {
        // Only read, so the top layer can stand in for the writable one.
        let root = RootSource::Overlay {
            lower: image.layers.clone(),
            upper: top.clone(),
            work: top.clone(),
        };
        plan::user(&root, spec, &image.config)?;
    }

    devices::find(&spec.privileges)?;
    isolation::resources(request)?;
    options::rlimits(&spec.ulimits)?;
    options::seccomp(request)?;
    apparmor::check(profiles::apparmor(spec)).map_err(|error| ExecError::from_chain(&error))
}

fn check_mounts(
    request: &ContainerRequest,
    image: &StoredImage,
    volumes: &Volumes,
) -> Result<(), ExecError> {
    // A pull has no task whose values could expand a template.
    let mut wanted = request.spec.mounts.clone();
    wanted.retain(
        |mount| !matches!(&mount.source, MountSource::Bind { path, .. } if path.contains("{{")),
    );
    mounts::check_sources(&wanted, volumes)?;

    for (mut mount, target) in mounts::with_targets(&wanted, image)? {
        mounts::redirect_docker_volumes(&mut mount, volumes);
        if matches!(mount.source, MountSource::Bind { .. }) {
            mounts::planned(&mount, target, None)?;
        }
    }
    Ok(())
}
