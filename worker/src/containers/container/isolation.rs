//! A container's namespaces and resources on this node, and changes to its resources.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use skep_image::Source;
use skep_proto::spec::{IpcMode, Mount, MountSource, PidMode};
use skep_proto::validate;
use skep_runtime::bundle::{ContainerPlan, Ipc, Namespaces, Pid, Remap, Resources, Tuning};
use skep_runtime::cgroup::Layout;
use skep_runtime::runtime::Container;

use super::{ContainerManager, off_runtime};
use crate::containers::{ContainerRequest, ExecError, Joined, UserRemap};

/// Whether a container needs the node's cgroup namespace, because a mount hides its own cgroups behind the node's. A program
/// finds its limits there by the paths in `/proc/self/cgroup`. With cgroup v2, Docker has a private namespace too.
pub(super) fn needs_node_cgroups(mounts: &[Mount], layout: Layout) -> bool {
    let shows_cgroups = |mount: &Mount| {
        let target = Path::new(&mount.target);
        matches!(&mount.source, MountSource::Bind { path, .. } if Path::new(path) == target)
            && ["/sys", "/sys/fs", "/sys/fs/cgroup"]
                .map(Path::new)
                .contains(&target)
    };
    layout != Layout::Unified && mounts.iter().any(shows_cgroups)
}

/// Returns the namespaces of a container on a node with this setting.
pub(super) fn namespaces(
    request: &ContainerRequest,
    node: UserRemap,
) -> Result<Namespaces, ExecError> {
    let (modes, joins) = (&request.spec.namespaces, &request.joins);
    let process = |joined: Option<Joined>| {
        let missing = || ExecError::new("only a standalone container can join another container");
        joined.map(|it| it.pid).ok_or_else(missing)
    };
    let is_remapped = node.applies(modes.user);
    if is_remapped {
        validate::remapped(&request.spec).map_err(|error| ExecError::new(error.reason))?;
        if joins
            .pid
            .iter()
            .chain(&joins.ipc)
            .any(|it| it.ids != Some(node.ids))
        {
            return Err(ExecError::new(
                "a container with remapped users can join only one with the same ids; use --userns host",
            ));
        }
    }
    Ok(Namespaces {
        pid: match modes.pid {
            PidMode::Private => Pid::Private,
            PidMode::Host => Pid::Host,
            PidMode::Container(_) => Pid::Join(process(joins.pid)?),
        },
        ipc: match modes.ipc {
            IpcMode::Private => Ipc::Private,
            IpcMode::Shareable => Ipc::Shareable,
            IpcMode::None => Ipc::None,
            IpcMode::Host => Ipc::Host,
            IpcMode::Container(_) => Ipc::Join(process(joins.ipc)?),
        },
        // A debugger can trace only the processes of its own user namespace.
        remap: is_remapped.then(|| Remap {
            ids: node.ids,
            join: joins.pid.map(|it| it.pid),
        }),
    })
}

/// Returns a plan with only the request's resources. Blocks briefly.
pub(super) fn resources(request: &ContainerRequest) -> Result<ContainerPlan, ExecError> {
    for (control, path) in request.spec.cgroup.disks.keys() {
        disk(path)
            .map_err(|reason| ExecError::new(format!("{}: {path}: {reason}", control.flag())))?;
    }
    Ok(present_resources(request))
}

/// As [`resources`], but without the disks that are gone.
fn present_resources(request: &ContainerRequest) -> ContainerPlan {
    let (limits, reservations, options) =
        (request.limits, request.reservations, &request.spec.cgroup);
    let some = |amount: u64| (amount > 0).then_some(amount);
    let paths = options.disks.keys().map(|(_, path)| path);
    ContainerPlan {
        limits: Resources {
            memory_bytes: limits.memory,
            nano_cpus: limits.nano_cpus,
            pids: limits.pids,
        },
        reservations: Resources {
            memory_bytes: some(reservations.memory),
            nano_cpus: some(reservations.nano_cpus),
            pids: None,
        },
        tuning: Tuning {
            options: options.clone(),
            disks: paths
                .filter_map(|path| Some((path.clone(), disk(path).ok()?)))
                .collect(),
        },
        ..ContainerPlan::default()
    }
}

fn disk(path: &str) -> Result<(u32, u32), String> {
    let about = std::fs::metadata(path).map_err(|error| error.to_string())?;
    match about.file_type().is_block_device() {
        true => Ok((
            rustix::fs::major(about.rdev()),
            rustix::fs::minor(about.rdev()),
        )),
        false => Err("it is not a block device".to_owned()),
    }
}

impl<S: Source + 'static> ContainerManager<S> {
    /// Sets how users are remapped.
    #[must_use]
    pub(crate) fn with_remap(self, remap: UserRemap) -> Self {
        Self { remap, ..self }
    }

    /// Checks that this node can apply the resources of a container.
    pub(crate) async fn check_resources(&self, request: ContainerRequest) -> Result<(), ExecError> {
        let runtime = self.runtime.clone();
        off_runtime(move || {
            let limits = resources(&request)?.cgroup_limits();
            let checked = runtime.cgroups().check(&request.id.to_string(), &limits);
            checked.map_err(|error| ExecError::from_chain(&error))
        })
        .await
    }

    /// Changes the resources of a running container from those of `old`. A failure changes nothing.
    pub(crate) async fn change_resources(
        &self,
        container: Container,
        old: ContainerRequest,
        new: ContainerRequest,
    ) -> Result<(), ExecError> {
        off_runtime(move || {
            let (old, new) = (present_resources(&old), resources(&new)?);
            let changed = container
                .group()
                .update(&old.cgroup_limits(), &new.cgroup_limits());
            changed.map_err(|error| ExecError::from_chain(&error))
        })
        .await
    }
}
