//! Removes what a stopped daemon has left on the machine, for `skep uninstall`.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use futures_util::future::BoxFuture;
use rustix::mount::{UnmountFlags, unmount};
use skep_netd::LinuxKernel;
use skep_runtime::cgroup::Hierarchies;
use skep_runtime::procfs;
use skep_worker::api_socket::ApiSocket;

use crate::config::{CGROUP, DEFAULT_DATA_ROOT, Settings};
use crate::engine_api::link_docker_socket;

/// The daemon's directories in the exec root, which it may share with other programs.
const RUNTIME_DIRECTORIES: [&str; 7] = [
    "api",
    "build",
    "exec",
    "net",
    "netns",
    crate::proxy::DIRECTORY,
    "standalone",
];

/// Removes the cgroups, network devices, rules, mounts and runtime files. The data root stays.
///
/// # Errors
/// Fails if a container still runs, or with what cannot be removed. It can be repeated.
pub fn runtime_state(config: &Settings) -> BoxFuture<'_, anyhow::Result<()>> {
    Box::pin(async move {
        remove_cgroups()?;
        let root = &config.exec_root;
        let kernel = LinuxKernel::open(&root.join("netns"))?;
        let removed =
            skep_netd::teardown::remove_all(&kernel, &skep_netd::Config::new(root.join("net")))
                .await;
        removed.context("cannot remove skep's networks")?;
        link_docker_socket(&ApiSocket::Full.on_node(root), false)
            .context("cannot remove the link at Docker's socket path")?;
        let directories = RUNTIME_DIRECTORIES.map(|name| root.join(name));
        let sockets = ApiSocket::ALL.map(|it| it.on_node(root));
        for path in directories.iter().chain(&sockets).chain([&config.socket]) {
            for mount in mounts_in(path)?.iter().rev() {
                unmount(mount, UnmountFlags::DETACH)
                    .with_context(|| format!("cannot unmount {}", mount.display()))?;
            }
            remove(path)?;
        }
        // It stays if it holds other files.
        drop(fs::remove_dir(root));
        Ok(())
    })
}

/// Checks that deleting the data root deletes nothing but skep's data.
///
/// # Errors
/// Fails for a configured data root, and for one that holds a mount, such as the share of a volume.
pub fn check_purge(data_root: &Path) -> anyhow::Result<()> {
    ensure!(
        data_root == Path::new(DEFAULT_DATA_ROOT) && !data_root.is_symlink(),
        "the data root {} is a link or not the default, and may hold other files; uninstall without --purge, then delete it",
        data_root.display()
    );
    match mounts_in(data_root)?.last() {
        Some(mount) => anyhow::bail!(
            "a file system is mounted on {}; unmount it, or uninstall without --purge",
            mount.display()
        ),
        None => Ok(()),
    }
}

/// Deletes the data root.
///
/// # Errors
/// As for [`check_purge`], or with what cannot be removed.
pub fn purge(data_root: &Path) -> anyhow::Result<()> {
    check_purge(data_root)?;
    remove(data_root)
}

fn remove(path: &Path) -> anyhow::Result<()> {
    skep_fs::tree::remove(path).with_context(|| format!("cannot remove {}", path.display()))
}

/// Returns the mount points at and below `path`, oldest first.
fn mounts_in(path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let mounts = procfs::mounts().context("cannot read the mounts")?;
    let points = mounts.into_iter().map(|mount| mount.mount_point);
    Ok(points.filter(|it| it.starts_with(&path)).collect())
}

fn remove_cgroups() -> anyhow::Result<()> {
    let hierarchies = Hierarchies::detect()?;
    let mut groups = Vec::new();
    for root in hierarchies.legacy.values().chain(&hierarchies.unified) {
        let parent = root.join(CGROUP);
        // Several controllers may share a hierarchy.
        if !groups.contains(&parent) {
            list_cgroups(&parent, &mut groups)
                .with_context(|| format!("cannot read {}", parent.display()))?;
        }
    }
    for group in &groups {
        let processes = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
        ensure!(
            processes.is_empty(),
            "containers are still running, in {}; start the daemon and stop them first",
            group.display()
        );
    }
    groups.iter().try_for_each(|it| {
        fs::remove_dir(it).with_context(|| format!("cannot remove {}", it.display()))
    })
}

/// Appends `group` and its descendants, children first.
fn list_cgroups(group: &Path, found: &mut Vec<PathBuf>) -> io::Result<()> {
    let entries = match fs::read_dir(group) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            list_cgroups(&entry.path(), found)?;
        }
    }
    found.push(group.to_owned());
    Ok(())
}
