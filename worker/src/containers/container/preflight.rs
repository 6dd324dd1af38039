//! Checks whether this node could create a container, without taking anything that a running one may still hold.

use std::path::{Path, PathBuf};

use skep_image::{Source, StoredImage};
use skep_proto::image::{BUILT_IN, Digest};
use skep_proto::spec::{MountSource, profiles};
use skep_runtime::apparmor;
use skep_runtime::bundle::RootSource;

use super::{
    ContainerManager, MOUNT_TIMEOUT, devices, isolation, mounts, off_runtime, options, plan,
    program, targets,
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
            check_mounts(&request, &image, &volumes)?;
            check_program(&request, &image)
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

fn check_program(request: &ContainerRequest, image: &StoredImage) -> Result<(), ExecError> {
    let spec = &request.spec;
    let arguments = plan::arguments(&image.config, spec)?;
    let environment = plan::default_environment(&image.config, request);
    let search_path = environment
        .iter()
        .find_map(|entry| entry.strip_prefix("PATH="));
    let (Some(command), Some(search_path)) = (arguments.first(), search_path) else {
        return Ok(());
    };
    let workdir = spec.workdir.as_ref().unwrap_or(&image.config.working_dir);
    // A pull has no task whose values could expand a template.
    let has_template = [command.as_str(), search_path, workdir.as_str()]
        .iter()
        .any(|text| text.contains("{{"));
    if has_template || spec.image.name == BUILT_IN {
        return Ok(());
    }

    let mounts = spec.mounts.iter().map(|mount| mount.target.as_str());
    let secrets = spec.secrets.iter().map(|used| used.target.as_str());
    let configs = spec.configs.iter().map(|used| used.target.as_str());
    let mut covered = Vec::new();
    for target in mounts
        .chain(secrets)
        .chain(configs)
        .chain(["/proc", "/dev"])
    {
        let resolved = targets::resolve(&image.layers, target, &[]);
        covered.extend(resolved.map(|target| target.resolved));
        covered.push(PathBuf::from(target));
    }
    // A secret that sets a variable has no path.
    covered.retain(|path| path.is_absolute());

    let root = program::Root {
        layers: &image.layers,
        covered,
        workdir: &Path::new("/").join(workdir),
    };
    root.check(command, search_path)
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
