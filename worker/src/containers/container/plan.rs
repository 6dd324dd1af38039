//! Builds the container plan from a request and its image. Reads and writes small files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use skep_proto::image::Digest;
use skep_proto::log::LogRetention;
use skep_proto::spec::{ContainerSpec, profiles};

use super::super::request::NAME;
use super::super::{ContainerRequest, ExecError};
use super::mounts::Planned;
use super::volumes::Acquired;
use super::{devices, files, isolation, logging, options, targets};
use skep_image::{ImageConfig, Rootfs};
use skep_runtime::bundle::{Bundle, ContainerPlan, LogLimits, Network, RootSource, User};

/// Default size of /dev/shm in bytes.
const SHM: u64 = 64 << 20;

/// Builds the container plan. `files` is the directory of the per-container files.
pub(super) fn plan(
    request: &ContainerRequest,
    rootfs: &Rootfs,
    files: &Path,
    netns: PathBuf,
    acquired: Acquired,
) -> Result<ContainerPlan, ExecError> {
    let (spec, image) = (&request.spec, &rootfs.image.config);
    let root = RootSource::Overlay {
        lower: rootfs.lower.clone(),
        upper: rootfs.upper.clone(),
        work: rootfs.work.clone(),
    };
    let id = request.id.to_string();
    let hostname = hostname(request);
    let (user, home) = user(&root, spec, image)?;
    files::write(files, request, &hostname)?;
    let covers: Vec<&Path> = acquired.mounts.iter().map(|it| &*it.at).collect();
    let cwd = workdir(image, spec, &rootfs.lower, &covers);
    let init = spec.init.then(|| files::init(files, &acquired.mounts));
    let mut attachments: Vec<_> = acquired
        .mounts
        .into_iter()
        .map(Planned::into_attachment)
        .collect();
    let mut args = arguments(image, spec)?;
    if let Some((attachment, path)) = init {
        attachments.push(attachment);
        args.insert(0, path.to_owned());
    }
    let privileges = &spec.privileges;
    Ok(ContainerPlan {
        args,
        env: environment(image, spec, &hostname, &home),
        cwd,
        user,
        mounts: attachments,
        hostname,
        network: if request.host_network {
            Network::Host
        } else {
            Network::Join(netns)
        },
        capabilities: options::capabilities(privileges),
        read_only: spec.read_only,
        no_new_privileges: privileges.no_new_privileges,
        privileged: privileges.privileged,
        devices: devices::find(privileges)?,
        seccomp: options::seccomp(request)?,
        oom_score_adj: spec.oom_score_adj,
        sysctls: spec.sysctls.clone(),
        rlimits: options::rlimits(&spec.ulimits)?,
        shm_bytes: spec.shm_size.unwrap_or(SHM),
        tty: spec.tty,
        log: log_bounds(request)?,
        labels: labels(request),
        stop_signal: spec.stop_signal.map_or_else(|| stop_signal(image), Ok)?,
        stop_grace: spec.stop_grace,
        writes_to: [vec![rootfs.upper.clone()], acquired.volumes].concat(),
        root,
        id,
        ..isolation::resources(request)?
    })
}

/// Returns the bundle of a plan, with the log settings and the AppArmor profile of the request.
pub(super) fn bundle(
    plan: &ContainerPlan,
    request: &ContainerRequest,
    image: Digest,
    files: &Path,
) -> Result<Bundle, ExecError> {
    let mut bundle = Bundle {
        log_attributes: logging::configure(plan, request, image, files)?,
        log_compress: logging::compresses(request),
        ..plan.bundle()
    };
    files::allow_init(files, &mut bundle);
    let confined = bundle.confine(profiles::apparmor(&request.spec));
    confined.map_err(|error| ExecError::from_chain(&error))?;
    Ok(bundle)
}

pub(super) fn user(
    root: &RootSource,
    spec: &ContainerSpec,
    image: &ImageConfig,
) -> Result<(User, String), ExecError> {
    let wanted = spec.user.as_ref().unwrap_or(&image.user);
    let (mut user, home) =
        User::find(root, wanted).map_err(|error| ExecError::from_chain(&error))?;
    user.join(root, &spec.groups)
        .map_err(|error| ExecError::from_chain(&error))?;
    Ok((user, home))
}

fn hostname(request: &ContainerRequest) -> String {
    match &request.spec.hostname {
        Some(own) => own.clone(),
        None if request.host_network => crate::node::resources::hostname(),
        None => request.id.hostname(),
    }
}

/// Returns the working directory. If it passes a link to nothing, this is the link's target, which the runtime creates.
fn workdir(
    image: &ImageConfig,
    spec: &ContainerSpec,
    layers: &[PathBuf],
    covers: &[&Path],
) -> PathBuf {
    match spec.workdir.as_ref().unwrap_or(&image.working_dir).as_str() {
        "" => PathBuf::from("/"),
        // The runtime reports a path that does not resolve.
        wanted => targets::resolve(layers, wanted, covers)
            .map_or_else(|_| PathBuf::from(wanted), |target| target.path),
    }
}

/// Returns the log limits; `None` discards the output.
fn log_bounds(request: &ContainerRequest) -> Result<Option<LogLimits>, ExecError> {
    match LogRetention::of(request.log.as_ref()).map_err(ExecError::new)? {
        LogRetention::None => Ok(None),
        LogRetention::Files {
            max_bytes,
            max_files,
        } => Ok(Some(LogLimits {
            max_bytes,
            max_files,
        })),
    }
}

fn labels(request: &ContainerRequest) -> BTreeMap<String, String> {
    let mut labels = request.spec.labels.clone();
    labels.retain(|key, _| !profiles::LABELS.contains(&key.as_str()));
    labels.extend(request.owner_labels.clone());
    labels.extend([
        (NAME.to_owned(), request.name.clone()),
        ("skep.image".to_owned(), request.spec.image.to_string()),
    ]);
    labels
}

/// Returns the entrypoint followed by the arguments: the spec's if set, or else the image's. If the spec sets an
/// entrypoint, the image's arguments are ignored, since they were meant for another program.
pub(crate) fn arguments(
    image: &ImageConfig,
    spec: &ContainerSpec,
) -> Result<Vec<String>, ExecError> {
    let (entrypoint, default) = match spec.entrypoint.as_slice() {
        [] => (&image.entrypoint, image.cmd.as_slice()),
        _ => (&spec.entrypoint, Default::default()),
    };
    // `[""]` is Docker's way to clear an inherited entrypoint.
    let entrypoint = match entrypoint.as_slice() {
        [only] if only.is_empty() => &[],
        words => words,
    };
    let rest = match spec.args.as_slice() {
        [] => default,
        own => own,
    };
    let all: Vec<String> = entrypoint.iter().chain(rest).cloned().collect();
    if all.is_empty() {
        return Err(ExecError::new(
            "the image has no default command: specify one after the image name",
        ));
    }
    Ok(all)
}

/// Returns the environment as far as it is known before the first start, when the user's home directory is looked up.
pub(crate) fn default_environment(image: &ImageConfig, request: &ContainerRequest) -> Vec<String> {
    let mut all = environment(image, &request.spec, &hostname(request), "");
    all.retain(|entry| entry != "HOME=");
    all
}

/// Builds the environment. For each name, the last entry wins.
fn environment(
    image: &ImageConfig,
    spec: &ContainerSpec,
    hostname: &str,
    home: &str,
) -> Vec<String> {
    let mut all: Vec<String> = ContainerPlan::default().env;
    all.extend([format!("HOSTNAME={hostname}"), format!("HOME={home}")]);
    all.extend(spec.tty.then(|| "TERM=xterm".to_owned()));
    let name = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
    for entry in image.env.iter().chain(&spec.env) {
        all.retain(|known| name(known) != name(entry));
        // A name without a value unsets the variable.
        if entry.contains('=') {
            all.push(entry.clone());
        }
    }
    all
}

fn stop_signal(image: &ImageConfig) -> Result<i32, ExecError> {
    match image.stop_signal.as_str() {
        "" => Ok(libc::SIGTERM),
        name => skep_proto::unit::signal(name)
            .map_err(|_| ExecError::new(format!("the image's stop signal {name} is unknown"))),
    }
}

#[cfg(test)]
mod tests;
