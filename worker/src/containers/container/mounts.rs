//! Converts the mounts of a container spec to mounts on this node.

use std::fs;
use std::path::{Path, PathBuf};

use procfs_core::process::{MountInfo, MountOptFields};
use skep_proto::spec::{Mount, MountSource, Propagation, VolumeUse};
use skep_runtime::procfs;

use super::super::ExecError;
use super::targets::{self, Target};
use crate::containers::api_socket::{ApiSocket, DEFAULT_EXEC_ROOT};
use crate::node::resources::hostname as node;
use crate::volumes::{AcquiredVolume, Volumes};
use skep_image::StoredImage;
use skep_runtime::bundle::{Attachment, Bind};

/// `VOLUME`s of an image. Each costs a directory and several syncs for every task.
const MAX_DECLARED: usize = 256;

/// Checks that the bind sources exist. Blocks while a file server does not respond.
pub(super) fn check_sources(mounts: &[Mount], volumes: &Volumes) -> Result<(), ExecError> {
    mounts.iter().try_for_each(|mount| match &mount.source {
        // The node has its API at these paths, whatever is there.
        MountSource::Bind { path, .. }
            if ApiSocket::named_by(Path::new(path), Path::new(DEFAULT_EXEC_ROOT)).is_some() =>
        {
            Ok(())
        }
        MountSource::Bind { path, .. } if volumes.for_docker_path(path).is_none() => exists(path),
        _ => Ok(()),
    })
}

/// Points a bind mount of Docker's volume directory at this node's volumes.
pub(super) fn redirect_docker_volumes(mount: &mut Mount, volumes: &Volumes) {
    if let MountSource::Bind {
        path, propagation, ..
    } = &mut mount.source
        && let Some(own) = volumes.for_docker_path(&path)
    {
        *path = own.to_string_lossy().into_owned();
        // As in Docker: a private copy would keep a volume's file system mounted after the node has released it.
        if *propagation == Propagation::default()
            && check_propagation(path, Propagation::Rslave).is_ok()
        {
            *propagation = Propagation::Rslave;
        }
    }
}

/// One mount of a container.
#[derive(Clone, Debug)]
pub(super) struct Planned {
    /// Its target with the image's links resolved.
    pub(super) at: PathBuf,
    pub(super) attachment: Attachment,
    pub(super) owner: Owner,
}

impl Planned {
    /// Under remapped users, volumes and skep's files keep their owners. A bind mount keeps the node's ids, so that the
    /// container's root cannot write the files of the node's root.
    pub(super) fn into_attachment(mut self) -> Attachment {
        if let Attachment::Bind(bind) = &mut self.attachment {
            bind.id_mapped = matches!(self.owner, Owner::Volume | Owner::Names);
        }
        self.attachment
    }
}

/// Whose files a mount shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Owner {
    /// A bind mount or a tmpfs.
    User,
    /// A volume.
    Volume,
    /// skep's `hosts`, `hostname` or `resolv.conf`.
    Names,
    /// The place of a secret or config.
    Secret,
}

/// The mounts of a container spec with their resolved targets, then an anonymous volume for each `VOLUME` of the image that none
/// of them is at.
pub(super) fn with_targets(
    mounts: &[Mount],
    image: &StoredImage,
) -> Result<Vec<(Mount, Target)>, ExecError> {
    if image.config.volumes.len() > MAX_DECLARED {
        let reason = format!("the image declares more than {MAX_DECLARED} volumes");
        return Err(ExecError::new(reason));
    }
    let declared = image.config.volumes.keys();
    let declared = declared.map(|target| Mount {
        source: MountSource::Volume(VolumeUse::default()),
        target: Path::new("/").join(target).to_string_lossy().into_owned(),
        read_only: false,
    });
    let all: Vec<Mount> = mounts.iter().cloned().chain(declared).collect();
    let written: Vec<&str> = all.iter().map(|it| it.target.as_str()).collect();
    let targets = targets::resolve_all(&image.layers, &written)?;
    let mut found: Vec<(Mount, Target)> = Vec::new();
    for (index, (mount, target)) in all.into_iter().zip(targets).enumerate() {
        let same = found.iter().find(|(_, it)| it.resolved == target.resolved);
        let conflict = match same {
            Some((other, _)) => format!("the same directory as the mount target {}", other.target),
            None if target.resolved == Path::new("/") => "the container's root".to_owned(),
            None => {
                found.push((mount, target));
                continue;
            }
        };
        if index < mounts.len() {
            return Err(ExecError::new(format!(
                "through a link of the image, the mount target {} is {conflict}: choose another target",
                mount.target
            )));
        }
    }
    Ok(found)
}

/// What is mounted for a mount of the spec or the image. `given` is its volume, if it is one.
pub(super) fn planned(
    mount: &Mount,
    target: Target,
    given: Option<AcquiredVolume>,
) -> Result<Planned, ExecError> {
    Ok(Planned {
        at: target.resolved,
        owner: given.as_ref().map_or(Owner::User, |_| Owner::Volume),
        attachment: attachment(mount, target.path, given)?,
    })
}

/// Replaces each mount of a socket of the Docker Engine API with a link, and adds the directory that it points into.
pub(super) fn link_api_sockets(
    mounts: &mut Vec<Planned>,
    exec_root: &Path,
) -> Result<(), ExecError> {
    for socket in ApiSocket::ALL {
        // For each mount of this socket, whether it is read-only.
        let mut uses = Vec::new();
        for planned in mounts.iter_mut() {
            if let Attachment::Bind(bind) = &mut planned.attachment
                && ApiSocket::named_by(&bind.source, exec_root) == Some(socket)
            {
                uses.push(bind.read_only);
                *bind = Bind {
                    link: true,
                    read_only: true,
                    ..Bind::new(socket.link(exec_root), &bind.target)
                };
            }
        }
        if uses.is_empty() {
            continue;
        }
        if !socket.for_containers(exec_root).exists() {
            let reason = format!(
                "node {} does not serve the Docker Engine API: see its daemon's log",
                node()
            );
            return Err(ExecError::new(reason));
        }
        let directory = Bind {
            // Some images change the mode of Docker's socket. A client of the read-only one must not replace it.
            read_only: socket == ApiSocket::ReadOnly || !uses.contains(&false),
            ..Bind::new(socket.directory(exec_root), socket.mount_point())
        };
        mounts.push(Planned {
            at: socket.mount_point(),
            attachment: Attachment::Bind(directory),
            owner: Owner::User,
        });
    }
    Ok(())
}

fn attachment(
    mount: &Mount,
    target: PathBuf,
    given: Option<AcquiredVolume>,
) -> Result<Attachment, ExecError> {
    match &mount.source {
        MountSource::Bind {
            path,
            propagation,
            recursive,
        } => {
            check_propagation(path, *propagation)?;
            Ok(Attachment::Bind(Bind {
                read_only: mount.read_only,
                recursive: *recursive,
                propagation: *propagation,
                ..Bind::new(path, target)
            }))
        }
        MountSource::Tmpfs {
            size,
            mode,
            options,
        } => Ok(Attachment::Tmpfs {
            target,
            bytes: *size,
            mode: Some(*mode),
            options: options.clone(),
            read_only: mount.read_only,
        }),
        MountSource::Volume(wanted) => {
            let given = given.ok_or_else(|| {
                ExecError::new(format!("no volume was acquired for {}", mount.target))
            })?;
            Ok(Attachment::Bind(Bind {
                below: wanted.subpath.clone(),
                read_only: mount.read_only,
                ..Bind::new(given.path, target)
            }))
        }
    }
}

fn exists(path: &str) -> Result<(), ExecError> {
    fs::metadata(path).map(|_| ()).map_err(|error| {
        let node = node();
        if error.kind() != std::io::ErrorKind::NotFound {
            return ExecError::new(format!(
                "mount source {path} on node {node} cannot be used: {error}"
            ));
        }
        // Scripts recognise Docker's words.
        ExecError::new(format!(
            "invalid mount config for type \"bind\": bind source path does not exist: {path}; create it on node {node}, \
             or constrain the service to nodes that have it"
        ))
    })
}

/// Checks that the host mount of `path` supports the requested propagation.
fn check_propagation(path: &str, propagation: Propagation) -> Result<(), ExecError> {
    let allows_slave = match propagation {
        Propagation::Private | Propagation::Rprivate => return Ok(()),
        Propagation::Shared | Propagation::Rshared => false,
        Propagation::Slave | Propagation::Rslave => true,
    };
    let propagates = |field: &MountOptFields| match field {
        MountOptFields::Shared(_) => true,
        MountOptFields::Master(_) => allows_slave,
        _ => false,
    };
    let mounts = procfs::mounts().unwrap_or_default();
    let real = fs::canonicalize(path).unwrap_or_else(|_| PathBuf::from(path));
    let mount = mounted_on(&mounts, &real);
    if mount.is_some_and(|mount| mount.opt_fields.iter().any(propagates)) {
        return Ok(());
    }

    let point = mount.map_or(&real, |mount| &mount.mount_point).display();
    Err(ExecError::new(format!(
        "{path} is on the mount {point} of node {}, which is private and propagates no mounts; make it shared \
         there (mount --make-rshared {point}) or use bind-propagation=rprivate",
        node()
    )))
}

/// Returns the mount that contains `path`.
fn mounted_on<'m>(mounts: &'m [MountInfo], path: &Path) -> Option<&'m MountInfo> {
    let above = mounts
        .iter()
        .filter(|mount| path.starts_with(&mount.mount_point));
    // Of two mounts on the same point, the later one is on top.
    above.max_by_key(|mount| mount.mount_point.as_os_str().len())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "\
        22 1 0:20 / / rw,relatime shared:1 - ext4 /dev/sda rw\n\
        23 22 0:21 / /srv rw master:4 - ext4 /dev/sdb rw\n\
        24 22 0:22 / /srv rw - ext4 /dev/sdc rw\n";

    #[test]
    fn the_topmost_mount_counts() {
        let mounts = Vec::from_iter(
            TABLE
                .lines()
                .map(|line| MountInfo::from_line(line).unwrap()),
        );
        let on = |path: &str| mounted_on(&mounts, Path::new(path)).unwrap().mnt_id;
        assert_eq!(["/etc/x", "/srv/x", "/srvx"].map(on), [22, 24, 22]);
    }

    #[test]
    fn a_missing_source_is_reported_with_its_node() {
        let error = exists("/no/such").unwrap_err().to_string();
        assert!(
            error.contains("/no/such") && error.contains(&node()),
            "{error}"
        );
    }
}
