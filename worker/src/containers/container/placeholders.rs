//! Mount points for skep's own files inside users' volumes and bind mounts.
//!
//! A file can only be mounted on a file, so `/etc/hosts` needs one in a volume at `/etc`. Such a placeholder is empty and has
//! no permission bits. It is removed when the last container of this node that uses it has stopped: removing it earlier
//! would detach the mounts on it.

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, ResolveFlags, Stat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use skep_proto::ids::TaskId;

use super::mounts::{Owner, Planned};
use skep_runtime::bundle::Attachment;

/// Lists a task's placeholders, among its own files.
const LIST: &str = "placeholders";
/// NFS, SMB, CIFS, Ceph, FUSE and 9P, as statfs(2) names them. Containers of other nodes may use a mount point there, so it
/// stays.
const SHARED: [u64; 6] = [
    0x6969,
    0xfe53_4d42,
    0xff53_4d42,
    0x00c3_6400,
    0x6573_5546,
    0x0102_1997,
];

/// The placeholders of this node's containers; clones are the same.
#[derive(Clone, Debug)]
pub(super) struct Placeholders {
    files: PathBuf,
    used: Arc<Mutex<BTreeMap<TaskId, Vec<Placeholder>>>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Placeholder {
    /// The source of the user's mount.
    source: PathBuf,
    /// Relative to it.
    path: PathBuf,
    /// Device and inode number.
    identity: (u64, u64),
}

impl Placeholders {
    pub(super) fn new(files: PathBuf) -> Self {
        let used = Arc::default();
        Self { files, used }
    }

    fn used(&self) -> MutexGuard<'_, BTreeMap<TaskId, Vec<Placeholder>>> {
        self.used.lock()
    }

    fn list(&self, task: TaskId) -> PathBuf {
        self.files.join(task.to_string()).join(LIST)
    }

    /// Creates the mount points that a task's own files need. Where a read-only mount has none for `hosts`, `hostname` or
    /// `resolv.conf`, that file is dropped from `mounts`. Blocks.
    pub(super) fn create(&self, task: TaskId, mounts: &mut Vec<Planned>) {
        let users = mounts
            .iter()
            .filter(|it| matches!(it.owner, Owner::User | Owner::Volume));
        let users: Vec<Planned> = users.cloned().collect();
        mounts.retain(|own| {
            // They are sorted, so the last one is the innermost.
            let outer = users.iter().rfind(|it| own.at.starts_with(&it.at));
            match (own.owner, outer) {
                (Owner::Names | Owner::Secret, Some(outer)) if outer.at != own.at => {
                    // A link of the image that leads into the mount can be the mount point itself.
                    let by_link = !own
                        .attachment
                        .target()
                        .starts_with(outer.attachment.target());
                    self.provide(task, &own.at, outer) || by_link || own.owner == Owner::Secret
                }
                _ => true,
            }
        });
        let Some(list) = self.used().get(&task).map(serde_json::to_vec) else {
            return;
        };
        let written = fs::create_dir_all(self.files.join(task.to_string()))
            .and_then(|()| fs::write(self.list(task), list?));
        if let Err(error) = written {
            tracing::warn!(task.id = %task, %error, "cannot save the list of a task's mount points");
        }
    }

    /// Whether a file can be mounted at `at`, inside `outer`. The supervisor creates the mount points that are not made here.
    fn provide(&self, task: TaskId, at: &Path, outer: &Planned) -> bool {
        let bind = match &outer.attachment {
            Attachment::Bind(bind) => bind,
            Attachment::Tmpfs { read_only, .. } => return !read_only,
        };
        let below = Path::new(bind.below.as_deref().unwrap_or_default());
        let path = below.join(at.trim_prefix(&outer.at));
        let Ok(directory) = open_parent(&bind.source, &path) else {
            return !bind.read_only;
        };
        let name = path.file_name().unwrap_or_default();
        let look = || rustix::fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW);
        let kind = rustix::fs::fstatfs(&directory).map(|it| u64::try_from(it.f_type));
        if matches!(kind, Ok(Ok(kind)) if SHARED.contains(&kind)) {
            return !bind.read_only || look().is_ok();
        }
        let mut used = self.used();
        if !bind.read_only || outer.owner == Owner::Volume {
            // It may exist; the next step shows what is there.
            let _ = rustix::fs::mknodat(&directory, name, FileType::RegularFile, Mode::empty(), 0);
        }
        let Ok(stat) = look() else { return false };
        if is_placeholder(&stat) {
            used.entry(task).or_default().push(Placeholder {
                source: bind.source.clone(),
                identity: (stat.st_dev, stat.st_ino),
                path: path.clone(),
            });
        }
        FileType::from_raw_mode(stat.st_mode) != FileType::Directory
    }

    /// Takes up the placeholders of a container that a former daemon made.
    pub(super) fn recover(&self, task: TaskId) {
        let bytes = fs::read(self.list(task)).unwrap_or_default();
        if let Ok(list) = serde_json::from_slice(&bytes) {
            self.used().insert(task, list);
        }
    }

    /// Removes a stopped task's placeholders that no other task uses. Blocks shortly.
    pub(super) fn remove(&self, task: TaskId) {
        let mut used = self.used();
        let Some(own) = used.remove(&task) else {
            return;
        };
        for placeholder in own {
            let mut others = used.values().flatten();
            if others.any(|other| other.identity == placeholder.identity) {
                continue;
            }
            match placeholder.unlink() {
                Ok(()) | Err(Errno::NOENT) => {}
                Err(error) => {
                    let path = placeholder.source.join(&placeholder.path);
                    tracing::warn!(path = %path.display(), %error, "cannot remove an empty mount point");
                }
            }
        }
        // If it stays, the next daemon only repeats this.
        let _ = fs::remove_file(self.list(task));
    }
}

impl Placeholder {
    fn unlink(&self) -> Result<(), Errno> {
        let directory = open_parent(&self.source, &self.path)?;
        let name = self.path.file_name().unwrap_or_default();
        let stat = rustix::fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
        match is_placeholder(&stat) && stat.st_ino == self.identity.1 {
            true => rustix::fs::unlinkat(&directory, name, AtFlags::empty()),
            false => Ok(()),
        }
    }
}

fn is_placeholder(stat: &Stat) -> bool {
    stat.st_mode == libc::S_IFREG && stat.st_size == 0
}

/// Opens the directory that holds `path` below `source`. No link is followed on the way: in the container it would lead
/// elsewhere.
fn open_parent(source: &Path, path: &Path) -> Result<OwnedFd, Errno> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(source, flags, Mode::empty())?;
    let parent = Path::new(".").join(path.parent().unwrap_or(path));
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    skep_fs::resolve::openat2(root, parent, flags, Mode::empty(), resolve)
}
