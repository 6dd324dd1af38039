//! A container's root file system: an overlay of the image's layers and a writable layer.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;

use skep_proto::ids::TaskId;
use skep_proto::image::Digest;

use super::error::{ImageError, IoContext};
use super::files;
use super::store::{Store, StoredImage};
use skep_fs::{cleanup, tree};

/// The directories of an overlay that is not mounted yet: the container's supervisor mounts it in its own namespace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rootfs {
    /// The container's image.
    pub image: Arc<StoredImage>,
    /// Layers, the topmost first.
    pub lower: Vec<PathBuf>,
    /// The container's writable layer.
    pub upper: PathBuf,
    /// The overlayfs work directory, on the same file system as `upper`.
    pub work: PathBuf,
    /// The mount point.
    pub at: PathBuf,
}

const IMAGE_FILE: &str = "image";
/// Begins the name of a root file system that is only waiting to be removed.
const DISCARDED: &str = ".gone-";
/// Stands for the image of a container whose `image` file is lost. No image has it, so all layers are kept.
const UNKNOWN: Digest = Digest([0; 32]);
/// The content of the `image` file of a root file system that is never mounted again.
const UNUSED: &str = "unused";

impl Store {
    /// Creates the directories of a task's root file system, or reuses existing ones. The image counts as in use until
    /// `release`, even across a restart.
    pub fn prepare_rootfs(&self, task: TaskId, image: &Digest) -> Result<Rootfs, ImageError> {
        let task = task.to_string();
        let held = self.claim(&task, image)?;
        let place = self.rootfs_path(&task);
        files::make_directory(&place)?;
        let used = place.join(IMAGE_FILE);
        let text = image.to_string();
        // Truncating it would lose it on a full disk.
        if !fs::read_to_string(&used).is_ok_and(|stored| stored == text) {
            fs::write(&used, text).doing("write", &used)?;
        }
        let directory = |name: &str| -> Result<PathBuf, ImageError> {
            let path = place.join(name);
            match fs::DirBuilder::new().mode(0o755).create(&path) {
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(()),
                other => other.doing("create the directory", &path),
            }?;
            Ok(path)
        };
        Ok(Rootfs {
            lower: held.layers.clone(),
            upper: directory("upper")?,
            work: directory("work")?,
            at: directory("root")?,
            image: held,
        })
    }

    /// Returns the directory of a task's writable layer, which need not exist.
    pub fn writable_layer(&self, task: TaskId) -> PathBuf {
        self.rootfs_path(&task.to_string()).join("upper")
    }

    /// Lets a root file system be mounted again after a volatile mount, which leaves a mark that forbids it.
    pub fn clear_volatile_mark(&self, task: TaskId) -> Result<(), ImageError> {
        files::remove_tree(
            &self
                .rootfs_path(&task.to_string())
                .join("work/work/incompat"),
        )
    }

    /// Removes a task's writable layer and ends its use of the image. Idempotent.
    pub fn release(&self, task: TaskId) -> Result<(), ImageError> {
        let task = task.to_string();
        files::remove_tree(&self.rootfs_path(&task))?;
        self.forget_use(&task);
        Ok(())
    }

    /// Ends a task's use of its image, also across a restart. Its directories stay until [`Self::release`], since they
    /// show that it has run. Blocks.
    pub fn release_image(&self, task: TaskId) -> Result<(), ImageError> {
        let task = task.to_string();
        let used = self.rootfs_path(&task).join(IMAGE_FILE);
        match fs::write(&used, UNUSED) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            other => other.doing("write", &used),
        }?;
        self.forget_use(&task);
        Ok(())
    }

    /// As [`Self::release`], but the files are removed in the background.
    pub fn discard(&self, task: TaskId) -> Result<(), ImageError> {
        let gone = self.rootfs_path(&format!("{DISCARDED}{:032x}", rand::random::<u128>()));
        let path = self.rootfs_path(&task.to_string());
        if files::change_name(&path, |path| fs::rename(path, &gone)).is_ok() {
            cleanup::start(vec![gone], tree::remove);
        }
        // A full disk may refuse the rename.
        self.release(task)
    }

    /// Whether a task's root file system was ever mounted, and so may hold what its container wrote. Overlayfs creates
    /// this directory.
    pub fn was_mounted(&self, task: TaskId) -> bool {
        let place = self.rootfs_path(&task.to_string());
        place.join("work/work").exists()
    }

    pub(super) fn discarded_rootfs(&self) -> Result<Vec<PathBuf>, ImageError> {
        let mut paths = self.rootfs_paths()?;
        paths.retain(|path| {
            let name = path.file_name().unwrap_or_default();
            name.to_string_lossy().starts_with(DISCARDED)
        });
        Ok(paths)
    }

    /// Lists the tasks that have a root file system here, so that orphaned ones can be released.
    pub fn rootfs_tasks(&self) -> Result<Vec<TaskId>, ImageError> {
        Ok(self
            .rootfs_paths()?
            .iter()
            .filter_map(|path| path.file_name()?.to_str()?.parse().ok())
            .collect())
    }

    /// Reads from disk which task uses which image.
    pub(super) fn find_uses(&self) -> Result<BTreeMap<String, Digest>, ImageError> {
        let paths = self.rootfs_paths()?;
        Ok(paths
            .iter()
            .filter_map(|path| {
                let task = path.file_name()?.to_str()?.to_owned();
                let id = task.parse::<TaskId>().ok()?;
                let text = fs::read_to_string(path.join(IMAGE_FILE)).unwrap_or_default();
                let unknown = || (text != UNUSED && self.was_mounted(id)).then_some(UNKNOWN);
                Some((task, text.parse().ok().or_else(unknown)?))
            })
            .collect())
    }
}
