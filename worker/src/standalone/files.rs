//! Access to the files of a container, whether or not it runs.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use skep_fs::layers::merged_at;
use skep_proto::ids::TaskId;
use skep_proto::spec::{Mount, MountSource};
use skep_runtime::runtime::Container;

use super::run::create_sources;
use super::{Entry, Error, Shared, StandaloneRunner, create, warn};
use crate::containers::ContainerRequest;
use crate::containers::container::RunOptions;
use crate::containers::record::Record;

/// What the runtime creates in every container.
pub(super) const RUNTIME_FILES: [&str; 9] = [
    "/.dockerenv",
    "/dev",
    "/etc",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/mtab",
    "/etc/resolv.conf",
    "/proc",
    "/sys",
];

/// How a path differs from the image, with Docker's numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    Changed = 0,
    Added = 1,
    Deleted = 2,
}

impl StandaloneRunner {
    /// Runs blocking work with a run of the container. If it has none, one is created and never started, which mounts its
    /// root and its volumes exactly as a start would. The work then also gets the mount points whose content ends with it.
    pub(crate) async fn with_run<T: Send + 'static>(
        &self,
        entry: &Entry,
        work: Box<dyn FnOnce(Container, Vec<PathBuf>) -> T + Send>,
    ) -> Result<T, Error> {
        let turn = entry.live_turn().await?;
        if let Some(run) = entry.run() {
            drop(turn);
            return skep_runtime::blocking::spawn(move || work(run, Vec::new()))
                .await
                .map_err(Error::failed);
        }
        let tmpfs = tmpfs_targets(&entry.record().mounts);
        let done = match self.create_idle_run(entry).await {
            Ok(run) => skep_runtime::blocking::spawn(move || work(run, tmpfs))
                .await
                .map_err(Error::failed),
            Err(error) => Err(error),
        };
        self.release_run(entry).await;
        warn(
            entry.id,
            "cannot delete a run",
            self.exec.delete_run(entry.id).await,
        );
        done
    }

    async fn create_idle_run(&self, entry: &Entry) -> Result<Container, Error> {
        let (id, record) = (entry.id, entry.record());
        self.exec.delete_run(id).await?;
        self.check_storage(id, &record).await?;

        create_sources(
            record.spec.options.create_sources.clone(),
            self.shared.config.volumes.clone(),
        )
        .await?;
        self.mount_files(create::request(id, &record.name, &record.spec), None)
            .await
    }

    /// Creates a run that is never started, with `layer` in place of its own writable layer.
    pub(super) async fn mount_files(
        &self,
        mut request: ContainerRequest,
        layer: Option<PathBuf>,
    ) -> Result<Container, Error> {
        let id = request.id;
        self.create_log(id).await?;
        // Its program never runs, so it needs no network of its own.
        request.host_network = true;
        request.spec.sysctls.clear();
        request.spec.privileges.devices.clear();
        request.spec.cgroup = Default::default();
        (request.spec.namespaces.pid, request.spec.namespaces.ipc) = Default::default();
        let settings = RunOptions {
            log: self.shared.config.log_path(id),
            container: Default::default(),
            volatile: false,
            layer,
        };
        Ok(self
            .exec
            .create_run(&request, &self.netd.host_netns(), settings)
            .await?)
    }
}

impl Shared {
    /// Compares a container's writable layer with its image.
    pub(super) async fn changes(
        &self,
        id: TaskId,
        record: &Record,
    ) -> Result<BTreeMap<PathBuf, Change>, Error> {
        self.check_root(id, record).await?;
        let store = self.config.store.clone();
        let image = record.spec.task.container.image.clone();
        let compared = skep_runtime::blocking::spawn(move || {
            let digest = image.digest.ok_or(Error::NoImage(image.name))?;
            let rootfs = store.prepare_rootfs(id, &digest).map_err(Error::failed)?;
            compare(&rootfs.upper, &rootfs.lower).map_err(Error::failed)
        });
        compared.await.map_err(Error::failed)?
    }
}

/// Returns where a container with these mounts has a tmpfs of its own.
pub(super) fn tmpfs_targets(mounts: &[Mount]) -> Vec<PathBuf> {
    let standard = ["/dev", "/dev/shm"].map(PathBuf::from).into_iter();
    let standard = standard.filter(|path| !mounts.iter().any(|it| path.starts_with(&it.target)));
    let own = mounts
        .iter()
        .filter(|it| matches!(it.source, MountSource::Tmpfs { .. }));
    standard
        .chain(own.map(|it| PathBuf::from(&it.target)))
        .collect()
}

fn is_whiteout(about: &fs::Metadata) -> bool {
    about.file_type().is_char_device() && about.rdev() == 0
}

/// Whether the merged `layers` have something at `path`, which passes no link before its last name.
fn exists(layers: &[&PathBuf], path: &Path) -> bool {
    let topmost = layers
        .iter()
        .find_map(|layer| layer.join(path).symlink_metadata().ok());
    topmost.is_some_and(|about| !is_whiteout(&about))
}

fn names(directory: &Path) -> io::Result<Vec<std::ffi::OsString>> {
    match fs::read_dir(directory) {
        // The container may be running.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name())).collect(),
    }
}

fn compare(upper: &PathBuf, lower: &[PathBuf]) -> io::Result<BTreeMap<PathBuf, Change>> {
    let mut changes = BTreeMap::new();
    // Each directory, the image's layers that have it, and whether they show through.
    let mut pending = vec![(PathBuf::new(), Vec::from_iter(lower), true)];
    while let Some((directory, layers, is_merged)) = pending.pop() {
        for layer in layers.iter().filter(|_| !is_merged) {
            let hidden = names(&layer.join(&directory))?
                .into_iter()
                .map(|it| directory.join(it));
            let hidden = hidden.filter(|path| exists(&layers, path));
            changes.extend(hidden.map(|path| (Path::new("/").join(path), Change::Deleted)));
        }
        for name in names(&upper.join(&directory))? {
            let path = directory.join(name);
            let Ok(about) = upper.join(&path).symlink_metadata() else {
                continue;
            };
            let change = match (is_whiteout(&about), exists(&layers, &path)) {
                (true, _) => Change::Deleted,
                (false, true) => Change::Changed,
                (false, false) => Change::Added,
            };
            changes.insert(Path::new("/").join(&path), change);
            if about.is_dir() {
                let shown = merged_at(&[&[upper], &layers[..]].concat(), &path)?;
                let inner = merged_at(&layers, &path)?;
                pending.push((path, inner, is_merged && shown.len() > 1));
            }
        }
    }
    for path in RUNTIME_FILES.iter().rev().map(Path::new) {
        if !changes.keys().any(|other| other.parent() == Some(path)) {
            changes.remove(path);
        }
    }
    Ok(changes)
}
