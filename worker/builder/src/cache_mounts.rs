//! The directories of `RUN --mount=type=cache`, and which steps use them.
//!
//! `HEX/data` is what a step sees. The modification time of `HEX` is the last use.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use parking_lot::{Mutex, MutexGuard};
use skep_fs::walk::Node;

use tokio::sync::Notify;

use crate::key::Hasher;
use crate::plan::Permissions;
use crate::scratch::cannot;
use crate::waiter::Waiter;

#[derive(Debug)]
pub struct CacheMounts {
    root: PathBuf,
    /// How many steps use a directory, and whether one of them has it for itself.
    users: Mutex<BTreeMap<PathBuf, (usize, bool)>>,
    released: Notify,
}

/// The directory of a cache mount.
#[derive(Clone, Debug)]
pub struct CacheMount {
    /// Its name.
    pub id: String,
    /// The space that its files take.
    pub bytes: u64,
    /// Its last use.
    pub used: SystemTime,
}

impl CacheMount {
    pub(crate) fn at(path: &Path) -> Self {
        let used = fs::metadata(path).and_then(|it| it.modified());
        Self {
            id: path
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned(),
            bytes: size(path),
            used: used.unwrap_or(SystemTime::UNIX_EPOCH),
        }
    }
}

/// A step's use of some directories.
pub struct Claim<'a>(&'a CacheMounts, Vec<PathBuf>);

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut users = self.0.users();
        for path in &self.1 {
            users.entry(path.clone()).and_modify(|it| it.0 -= 1);
        }
        users.retain(|_, (count, _)| *count > 0);
        self.0.released.notify_waiters();
    }
}

impl CacheMounts {
    pub fn new(root: PathBuf) -> Self {
        Self {
            root,
            users: Mutex::default(),
            released: Notify::new(),
        }
    }

    fn users(&self) -> MutexGuard<'_, BTreeMap<PathBuf, (usize, bool)>> {
        self.users.lock()
    }

    /// Returns the directory of a cache. Each owner and mode has its own.
    pub fn path(&self, id: &str, permissions: Permissions) -> PathBuf {
        let mut hasher = Hasher::key("cache mount");
        hasher.field(serde_json::json!([id, permissions]).to_string().as_bytes());
        self.root.join(hasher.finish().hex())
    }

    /// Waits until all the directories can be used, each exclusively or not. Taking them at once cannot deadlock.
    pub fn claim(
        &self,
        wanted: &BTreeMap<PathBuf, bool>,
        waiter: &Waiter,
    ) -> io::Result<Claim<'_>> {
        loop {
            let released = self.released.notified();
            let mut users = self.users();
            let is_taken = |(path, exclusive): (&PathBuf, &bool)| {
                users.get(path).is_some_and(|it| it.1 || *exclusive)
            };
            if !wanted.iter().any(is_taken) {
                for (path, exclusive) in wanted {
                    users.entry(path.clone()).or_insert((0, *exclusive)).0 += 1;
                }
                return Ok(Claim(self, wanted.keys().cloned().collect()));
            }
            drop(users);
            waiter.wait(released)?;
        }
    }

    /// Returns what to mount for a claimed directory, and creates it if it is missing.
    pub fn open(&self, path: &Path, permissions: Permissions) -> io::Result<PathBuf> {
        let _one_at_a_time = self.users();
        let (data, new) = (path.join("data"), path.join("new"));
        let open = || {
            if !data.exists() {
                fs::create_dir_all(&new)?;
                set_permissions(&new, permissions)?;
                fs::rename(&new, &data)?;
            }
            File::open(path)?.set_modified(SystemTime::now())
        };
        open().map_err(cannot("create the cache directory", path))?;
        Ok(data)
    }

    /// Removes the unused directories that were last used before `before`, and returns their size. They are first moved
    /// to `trash`, so that no step finds half of one.
    pub fn prune(&self, before: SystemTime, trash: &Path) -> io::Result<u64> {
        let mut bytes = 0;
        for entry in fs::read_dir(&self.root).into_iter().flatten() {
            let (entry, users) = (entry?, self.users());
            let used = entry.metadata().and_then(|it| it.modified());
            if users.contains_key(&entry.path()) || !used.is_ok_and(|used| used <= before) {
                continue;
            }
            let away = trash.join(format!("{:016x}", rand::random::<u64>()));
            fs::rename(entry.path(), &away).map_err(cannot("remove", &entry.path()))?;
            drop(users);
            bytes += size(&away);
            skep_fs::tree::remove(&away).map_err(cannot("remove", &away))?;
        }
        Ok(bytes)
    }
}

fn size(root: &Path) -> u64 {
    Node::directory(root).map_or(0, |it| it.total(|file| file.blocks() * 512))
}

pub fn set_permissions(path: &Path, permissions: Permissions) -> io::Result<()> {
    chown(path, Some(permissions.uid), Some(permissions.gid))?;
    fs::set_permissions(path, fs::Permissions::from_mode(permissions.mode))
}
