//! Checks whether this node could create a container, without taking anything that a running one may still hold.

use std::path::{Path, PathBuf};

use skep_image::{Source, StoredImage};
use skep_proto::image::{BUILT_IN, Digest};
use skep_proto::spec::{ContainerSpec, MountSource, VolumeUse, profiles};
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

    check_sysctls(spec)?;
    devices::find(&spec.privileges)?;
    isolation::resources(request)?;
    options::rlimits(&spec.ulimits)?;
    options::seccomp(request)?;
    apparmor::check(profiles::apparmor(spec)).map_err(|error| ExecError::from_chain(&error))
}

fn check_program(request: &ContainerRequest, image: &StoredImage) -> Result<(), ExecError> {
    let spec = &request.spec;
    let workdir = spec.workdir.as_ref().unwrap_or(&image.config.working_dir);
    if is_template(workdir) || spec.image.name == BUILT_IN {
        return Ok(());
    }
    let root = program::Root {
        layers: &image.layers,
        covered: covered_paths(spec, image),
        workdir: &Path::new("/").join(workdir),
    };
    if root.is_directory(root.workdir) == Some(false) {
        return Err(ExecError::new(format!(
            "cannot enter {workdir}: it is not a directory"
        )));
    }

    let arguments = plan::arguments(&image.config, spec)?;
    let environment = plan::default_environment(&image.config, request);
    let search_path = environment
        .iter()
        .find_map(|entry| entry.strip_prefix("PATH="));
    match (arguments.first(), search_path) {
        (Some(command), Some(path)) if !is_template(command) && !is_template(path) => {
            root.check(command, path)
        }
        _ => Ok(()),
    }
}

/// A pull has no task whose values could expand a template.
fn is_template(text: &str) -> bool {
    text.contains("{{")
}

/// Returns the paths at which the container does not see its image.
fn covered_paths(spec: &ContainerSpec, image: &StoredImage) -> Vec<PathBuf> {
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
        covered.push(Path::new("/").join(target));
    }
    covered
}

/// The settings of an interface are left out, because the node has other interfaces than the container.
fn check_sysctls(spec: &ContainerSpec) -> Result<(), ExecError> {
    let is_unknown = |key: &&String| {
        let is_of_interface =
            key.contains(".conf.") || key.contains(".neigh.") || key.contains('/');
        !is_of_interface && !Path::new("/proc/sys").join(key.replace('.', "/")).exists()
    };
    match spec.sysctls.keys().find(is_unknown) {
        Some(key) => Err(ExecError::new(format!(
            "this node's kernel has no sysctl {key}"
        ))),
        None => Ok(()),
    }
}

/// Checks the directories that the options of a local volume name.
fn check_volume(volume: &VolumeUse, volumes: &Volumes) -> Result<(), ExecError> {
    if volume
        .driver
        .as_deref()
        .is_some_and(|driver| driver != "local")
    {
        return Ok(());
    }
    let option = |name: &str| volume.options.get(name).map_or("", String::as_str);
    let is_bind = option("o")
        .split(',')
        .any(|flag| matches!(flag, "bind" | "rbind"));
    let device = option("device");
    if is_bind && !is_template(device) && !Path::new(device).exists() {
        return Err(ExecError::new(format!(
            "the device {device} of a volume does not exist"
        )));
    }

    if let (Some(name), Some(subpath)) = (&volume.name, &volume.subpath)
        && !is_template(subpath)
        && volumes.lacks_subpath(name, subpath)
    {
        return Err(ExecError::new(format!(
            "volume {name} has no directory {subpath}"
        )));
    }
    Ok(())
}

fn check_mounts(
    request: &ContainerRequest,
    image: &StoredImage,
    volumes: &Volumes,
) -> Result<(), ExecError> {
    let mut wanted = request.spec.mounts.clone();
    wanted.retain(
        |mount| !matches!(&mount.source, MountSource::Bind { path, .. } if is_template(path)),
    );
    mounts::check_sources(&wanted, volumes)?;

    for (mut mount, target) in mounts::with_targets(&wanted, image)? {
        mounts::redirect_docker_volumes(&mut mount, volumes);
        match &mount.source {
            MountSource::Bind { path, .. } => {
                // Another mount may hide what the image has at the target.
                let mut covered = covered_paths(&request.spec, image);
                covered
                    .retain(|other| *other != target.resolved && other != Path::new(&mount.target));
                let root = program::Root {
                    layers: &image.layers,
                    covered,
                    workdir: Path::new("/"),
                };
                let source = std::fs::metadata(path).ok().map(|source| source.is_dir());
                let kinds = source.zip(root.is_directory(&target.resolved));
                if kinds.is_some_and(|(source, target)| source != target) {
                    return Err(ExecError::new(format!(
                        "cannot mount {path} on {}: one is a directory, and the other is not",
                        mount.target
                    )));
                }
                mounts::planned(&mount, target, None)?;
            }
            MountSource::Volume(volume) => check_volume(volume, volumes)?,
            MountSource::Tmpfs { .. } => {}
        }
    }
    Ok(())
}
