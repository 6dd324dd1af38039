//! Node status, machine information and disk usage.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Statx, StatxFlags, statx};
use skep_manager::Manager;
use skep_proto::wire::{self, WireId};
use skep_runtime::apparmor;
use skep_worker::Counts;
use skep_worker::features::{self, Presence};
use skep_worker::resources;
use skep_worker::volumes::Volumes;
use skep_worker::{REMOVED, standalone};

use super::state::{Active, LOCKED, Node, Phase, known_managers};
use crate::membership::Membership;

/// Maximum number of files examined per disk usage category; the rest are not counted.
const MAX_FILES: usize = 1_000_000;

impl Node {
    /// Returns the daemon's status.
    pub async fn status(&self) -> wire::StatusAnswer {
        let hostname = resources::describe(&self.config.labels).hostname;
        let engine = skep_proto::version::full().to_owned();
        let phase = self.phase.lock().await;
        let active = match &*phase {
            Phase::Active(active) => active,
            Phase::Locked(locked) => return locked_status(&locked.membership, engine, hostname),
            Phase::Inactive => {
                let state = wire::LocalState::Inactive.into();
                return wire::StatusAnswer {
                    state,
                    message: self.orphaned().unwrap_or_default(),
                    engine,
                    hostname,
                    ..Default::default()
                };
            }
        };
        let membership = &active.membership;
        let leader = active.manager.as_ref().and_then(Manager::leader);
        let managers = known_managers(membership);
        let (state, message) = match active.worker.cluster_info().borrow().removed {
            true => (wire::LocalState::Error, REMOVED),
            false => (wire::LocalState::Active, ""),
        };
        wire::StatusAnswer {
            state: state.into(),
            message: message.to_owned(),
            node: Some(membership.node.to_bytes()),
            cluster: Some(membership.cluster.to_bytes()),
            role: wire::Role::from(active.identity.peer().role).into(),
            advertise: Some(wire::Address::from(membership.advertise)),
            listen: Some(wire::Address::from(membership.listen)),
            managers: managers.into_iter().map(wire::Address::from).collect(),
            leader: leader.map(WireId::to_bytes),
            engine,
            hostname,
            connected: active.worker.connected().borrow().is_some(),
        }
    }

    /// Returns information about this machine.
    ///
    /// # Errors
    /// Fails if the daemon is shutting down.
    pub async fn describe(&self) -> anyhow::Result<wire::DescribeAnswer> {
        let described = resources::describe(&self.config.labels);
        let memory = described.usable_memory();
        let looked = skep_runtime::blocking::spawn(|| {
            let features = features::features().into_iter();
            let features = features.map(|feature| wire::Feature {
                name: feature.name.to_owned(),
                present: feature.presence == Presence::Found,
            });
            // Its absence is no reason for a warning.
            let apparmor = (apparmor::support() == apparmor::Support::On).then(|| wire::Feature {
                name: "apparmor".to_owned(),
                present: true,
            });
            (
                features::control_groups(),
                features.chain(apparmor).collect(),
            )
        });
        let ((cgroups, controllers), features) = looked.await?;
        let (volumes, labels) = (self.volumes.clone(), self.config.labels.clone());
        let labels =
            skep_runtime::blocking::spawn(move || volumes.with_plugin_labels(&labels)).await?;
        let counts = self.counts().await?;
        let kernel = described.labels.get(resources::KERNEL);
        Ok(wire::DescribeAnswer {
            data_root: self.config.data_root.display().to_string(),
            exec_root: self.config.exec_root.display().to_string(),
            kernel: kernel.cloned().unwrap_or_default(),
            system: system_name(),
            arch: described.arch,
            cpus: u32::try_from(described.resources.nano_cpus / 1_000_000_000).unwrap_or(u32::MAX),
            memory,
            cgroups: cgroups.to_owned(),
            controllers,
            features,
            labels,
            images: u32::try_from(self.store.images().len()).unwrap_or(u32::MAX),
            running: counts.running,
            paused: counts.paused,
            stopped: counts.stopped,
            ..Default::default()
        })
    }

    /// Describes the damaged images.
    pub(crate) async fn image_damage(&self) -> Vec<String> {
        let store = self.store.clone();
        skep_runtime::blocking::spawn(move || store.damage())
            .await
            .unwrap_or_default()
    }

    /// Describes the damaged standalone containers, images and volumes.
    pub(crate) async fn damage(&self) -> Vec<String> {
        let volumes = self.volumes.clone();
        let volumes = skep_runtime::blocking::spawn(move || volumes.damage()).await;
        [
            self.standalone.damage(),
            self.image_damage().await,
            volumes.unwrap_or_default(),
        ]
        .concat()
    }

    /// Returns this node's disk usage.
    ///
    /// # Errors
    /// Fails if the images or volumes cannot be read.
    pub async fn stored(&self) -> anyhow::Result<wire::StoredAnswer> {
        let mut running = match self.phase.lock().await.worker() {
            None => BTreeSet::new(),
            Some(worker) => {
                let all = worker.containers().tasks().into_iter();
                let running = all.filter(|one| one.ended().is_none());
                running.map(|one| one.id().to_owned()).collect()
            }
        };
        running.extend(
            self.standalone
                .running()
                .iter()
                .map(|it| it.id().to_owned()),
        );
        let images = self.disk_use().await?;
        let (root, volumes) = (self.config.data_root.clone(), self.volumes.clone());
        let walked = skep_runtime::blocking::spawn(move || {
            anyhow::Ok((containers(&root, &running), sizes_of(&volumes)?))
        });
        let ((containers, container_bytes), (volumes, volume_bytes)) = walked.await??;
        let (store, paths) = (self.store.clone(), crate::node::builds::paths(&self.config));
        let cache =
            skep_runtime::blocking::spawn(move || crate::node::builds::cache(&store, &paths));
        let (build_cache, build_cache_entries) = cache.await?;
        let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        Ok(wire::StoredAnswer {
            images: Some(wire::Usage {
                total: number(images.images),
                active: number(images.active),
                bytes: images.bytes,
                reclaimable: images.reclaimable,
            }),
            containers: Some(containers),
            volumes: Some(volumes),
            volume_bytes,
            container_bytes,
            build_cache: Some(build_cache),
            build_cache_entries,
        })
    }

    /// Counts this node's containers by state.
    async fn counts(&self) -> anyhow::Result<Counts> {
        let containers = self.standalone.containers().clone();
        let counted = skep_runtime::blocking::spawn(move || containers.counts(None));
        Ok(counted.await?)
    }
}

/// Returns the error for a request that needs a manager, on a cluster node that runs none.
pub(super) fn why_no_manager(active: &Active) -> String {
    if active.worker.cluster_info().borrow().removed {
        return REMOVED.to_owned();
    }
    let managers = known_managers(&active.membership);
    let manager = managers.first().map_or_else(
        || "the address you joined at".to_owned(),
        |manager| manager.ip().to_string(),
    );
    format!("this node is a worker; ask a manager instead, such as the one at {manager}")
}

/// Returns the status of a manager that is waiting for its unlock key.
fn locked_status(membership: &Membership, engine: String, hostname: String) -> wire::StatusAnswer {
    let managers = known_managers(membership);
    wire::StatusAnswer {
        state: wire::LocalState::Locked.into(),
        message: LOCKED.to_owned(),
        node: Some(membership.node.to_bytes()),
        cluster: Some(membership.cluster.to_bytes()),
        role: wire::Role::Manager.into(),
        advertise: Some(wire::Address::from(membership.advertise)),
        listen: Some(wire::Address::from(membership.listen)),
        managers: managers.into_iter().map(wire::Address::from).collect(),
        engine,
        hostname,
        ..Default::default()
    }
}

/// Returns the size of containers' writable layers and logs, in total and per container. Stopped containers count as
/// reclaimable.
fn containers(
    data_root: &Path,
    running: &BTreeSet<String>,
) -> (wire::Usage, BTreeMap<String, u64>) {
    let mut bytes: BTreeMap<String, u64> = BTreeMap::new();
    let mut walk = SizeWalker::default();
    for below in ["containers", "images/rootfs", standalone::LOGS] {
        for path in entries(&data_root.join(below)) {
            let id = path.file_name().unwrap_or_default().to_string_lossy();
            *bytes.entry(id.into_owned()).or_default() += walk.size(&path);
        }
    }
    let mut usage = wire::Usage::default();
    for (id, size) in &bytes {
        count(&mut usage, *size, running.contains(id));
    }
    (usage, bytes)
}

/// Returns the size of the volumes, in total and per volume.
fn sizes_of(volumes: &Volumes) -> anyhow::Result<(wire::Usage, BTreeMap<String, u64>)> {
    let (mut usage, mut each) = (wire::Usage::default(), BTreeMap::new());
    let mut walk = SizeWalker::default();
    for volume in volumes.list()? {
        // The data of a plugin is elsewhere, and its mount may hang.
        let size = if volume.is_of_plugin() {
            0
        } else {
            walk.size(&volume.path)
        };
        count(&mut usage, size, !volume.users.is_empty());
        each.insert(volume.name, size);
    }
    Ok((usage, each))
}

fn count(usage: &mut wire::Usage, size: u64, active: bool) {
    usage.total = usage.total.saturating_add(1);
    usage.bytes = usage.bytes.saturating_add(size);
    if active {
        usage.active = usage.active.saturating_add(1);
    } else {
        usage.reclaimable = usage.reclaimable.saturating_add(size);
    }
}

/// Major and minor device number.
type Device = (u32, u32);

/// Sums the disk space used by files.
#[derive(Default)]
struct SizeWalker {
    /// Device and inode of the hard-linked files already counted.
    known: BTreeSet<(Device, u64)>,
    looked: usize,
}

impl SizeWalker {
    /// Returns the size of a directory tree, excluding file systems mounted on or below it.
    fn size(&mut self, root: &Path) -> u64 {
        let parent = root.parent().and_then(|it| look(it, AtFlags::empty()));
        let Some(device) = parent.as_ref().map(device_of) else {
            return 0;
        };
        let (mut bytes, mut open) = (0_u64, vec![root.to_path_buf()]);
        while let Some(path) = open.pop() {
            self.looked += 1;
            if self.looked > MAX_FILES {
                return bytes;
            }
            let Some(found) = look(&path, AtFlags::SYMLINK_NOFOLLOW) else {
                continue;
            };
            let kind = FileType::from_raw_mode(found.stx_mode.into());
            let again = found.stx_nlink > 1 && !kind.is_dir();
            if device_of(&found) != device || again && !self.known.insert((device, found.stx_ino)) {
                continue;
            }
            bytes = bytes.saturating_add(found.stx_blocks.saturating_mul(512));
            if kind.is_dir() {
                open.extend(entries(&path));
            }
        }
        bytes
    }
}

/// Calls `statx` using cached attributes only: the server of a network mount may be unreachable.
fn look(path: &Path, flags: AtFlags) -> Option<Statx> {
    let flags = flags | AtFlags::STATX_DONT_SYNC;
    statx(CWD, path, flags, StatxFlags::BASIC_STATS).ok()
}

fn device_of(found: &Statx) -> Device {
    (found.stx_dev_major, found.stx_dev_minor)
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

/// Returns the operating system's name, such as `Debian GNU/Linux 13 (trixie)`.
fn system_name() -> String {
    let release = std::fs::read_to_string("/etc/os-release").unwrap_or_default();
    let name = release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="));
    name.unwrap_or("Linux").trim_matches('"').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_counted_once_by_disk_usage() {
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path().join("volume");
        let deep = root.join("a/b");
        std::fs::create_dir_all(&deep).expect("directories");
        std::fs::write(deep.join("full"), vec![7; 1 << 20]).expect("a file");
        std::fs::hard_link(deep.join("full"), root.join("again")).expect("a link");
        let sparse = std::fs::File::create(root.join("sparse")).expect("a file");
        sparse.set_len(1 << 30).expect("a length");
        let size = SizeWalker::default().size(&root);
        assert!((1 << 20..2 << 20).contains(&size), "{size}");
        assert_eq!(SizeWalker::default().size(&root.join("nothing")), 0);
    }
}
