//! A volume's metadata, stored beside its content.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};

use super::error::{IoContext, VolumeError};
use super::{driver, fill};
use skep_fs::{cleanup, tree};

/// Name prefixes of volumes that are being created or removed.
pub(super) const CREATING_PREFIX: &str = ".new-";
pub(super) const REMOVING_PREFIX: &str = ".gone-";
const VIEW_PREFIX: &str = ".view-";

/// Docker's label for an anonymous volume.
pub const ANONYMOUS: &str = "com.docker.volume.anonymous";

/// The label of an anonymous volume that has stayed with its slot.
pub(super) const KEPT: &str = "skep.volume.kept";

/// The record format version; a daemon leaves newer records untouched.
const VERSION: u32 = 1;
/// That of a plugin's volume, which an earlier release must not take for an empty directory.
const PLUGIN_VERSION: u32 = 2;
/// The content directory.
const CONTENT: &str = "_data";
/// The record file.
pub(super) const RECORD: &str = "volume.json";
/// A directory with one file per task that uses the volume, containing the task's name.
const USERS: &str = "users";

/// Where Docker keeps the options of a volume that has some.
const DOCKER_OPTIONS: &str = "opts.json";

/// What Docker's `opts.json` says about mounting.
#[derive(Default, Deserialize)]
#[serde(default)]
struct DockerOptions {
    #[serde(rename = "MountType")]
    kind: String,
    #[serde(rename = "MountDevice")]
    device: String,
    #[serde(rename = "MountOpts")]
    options: String,
}

/// A volume's record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    version: u32,
    pub(super) options: BTreeMap<String, String>,
    pub(super) labels: BTreeMap<String, String>,
    /// Creation time in milliseconds since 1970.
    pub(super) created_ms: u64,
    /// For an anonymous volume, the task with which it is removed.
    pub(super) task: Option<String>,
    /// It is being populated, or was when the daemon exited.
    pub(super) filling: bool,
    /// The number of the copy that populates it.
    #[serde(default)]
    pub(super) copy: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) plugin: Option<PluginRecord>,
    /// It is derived from the directory, and not on disk yet.
    #[serde(skip)]
    pub(super) rebuilt: bool,
}

/// The part of a volume's record that is about its plugin.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct PluginRecord {
    pub(super) name: String,
    pub(super) global: bool,
    /// It was found by its name alone, so this node does not know how to create it.
    pub(super) adopted: bool,
    /// This node has created it, and nothing has mounted it here yet.
    pub(super) fresh: bool,
}

impl Record {
    pub(super) fn new(
        options: BTreeMap<String, String>,
        labels: BTreeMap<String, String>,
        created_ms: u64,
        task: Option<String>,
    ) -> Self {
        Self {
            version: VERSION,
            options,
            labels,
            created_ms,
            task,
            filling: false,
            copy: 0,
            plugin: None,
            rebuilt: false,
        }
    }

    pub(super) fn with_plugin(self, plugin: PluginRecord) -> Self {
        Self {
            version: PLUGIN_VERSION,
            plugin: Some(plugin),
            ..self
        }
    }

    /// Whether its data is in its own directory.
    pub(super) fn is_plain(&self) -> bool {
        self.options.is_empty() && self.plugin.is_none()
    }

    pub(super) fn is_anonymous(&self) -> bool {
        self.task.is_some() || self.labels.contains_key(ANONYMOUS)
    }
}

/// The directory of one volume.
#[derive(Clone, Debug)]
pub(super) struct VolumeDir {
    pub(super) name: String,
    pub(super) root: PathBuf,
}

impl VolumeDir {
    pub(super) fn content(&self) -> PathBuf {
        self.root.join(CONTENT)
    }

    fn users(&self) -> PathBuf {
        self.root.join(USERS)
    }

    /// Creates all directories below `root`, whose name is not a valid volume name.
    pub(super) fn make(&self, record: &Record) -> Result<(), VolumeError> {
        for directory in [&self.root, &self.content(), &self.users()] {
            fs::create_dir(directory).doing("create the directory", directory)?;
        }
        // As in Docker, non-root users may enter it, whatever the daemon's umask.
        let content = self.content();
        let open = fs::Permissions::from_mode(0o755);
        fs::set_permissions(&content, open).doing("set the permissions of", &content)?;
        self.write(record)
    }

    pub(super) fn write(&self, record: &Record) -> Result<(), VolumeError> {
        self.write_json(RECORD, record)
    }

    /// Replaces a file beside the content, atomically and durably.
    pub(super) fn write_json(&self, name: &str, value: &impl Serialize) -> Result<(), VolumeError> {
        let (path, fresh) = (self.root.join(name), self.root.join("volume.new"));
        let bytes = serde_json::to_vec_pretty(value).map_err(std::io::Error::from);
        let bytes = bytes.doing("write", &path)?;
        skep_fs::atomic::replace_through(&fresh, &path, &bytes, 0o666).doing("write", &path)
    }

    /// Reads the record. One that is missing or damaged is rebuilt, in memory, where that is safe.
    pub(super) fn read(&self) -> Result<Record, VolumeError> {
        let path = self.root.join(RECORD);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return match self.root.exists() {
                    true => self.rebuild("no such file".to_owned()),
                    false => Err(VolumeError::Unknown(self.name.clone())),
                };
            }
            read => read.doing("read", &path)?,
        };
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        if let Ok(Versioned { version }) = serde_json::from_slice(&bytes)
            && version > PLUGIN_VERSION
        {
            return Err(VolumeError::Unreadable {
                name: self.name.clone(),
                reason: format!("version {version}"),
                path: self.content(),
            });
        }
        serde_json::from_slice(&bytes).or_else(|error| self.rebuild(error.to_string()))
    }

    /// The record of a directory that was copied from Docker, or of a plain volume that has content. It is never anonymous,
    /// so nothing removes it unasked.
    ///
    /// One of ours with an empty or mounted `_data` may stand for a share or a disk. As a plain volume it would give its
    /// task an empty directory.
    fn rebuild(&self, reason: String) -> Result<Record, VolumeError> {
        let damaged = |reason| VolumeError::Damaged {
            name: self.name.clone(),
            reason,
            path: self.root.join(RECORD),
        };
        let content = self.content();
        let ours = self.users().exists() || self.root.join(RECORD).exists();
        let mounted = driver::is_mount_point(&content);
        let fits = match ours {
            true => !mounted && fill::is_empty(&content).is_ok_and(|empty| !empty),
            false => mounted || content.is_dir(),
        };
        if !fits {
            return Err(damaged(reason));
        }
        let docker: DockerOptions = match fs::read(self.root.join(DOCKER_OPTIONS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(DockerOptions::default()),
            read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
        }
        .map_err(|error| damaged(format!("{DOCKER_OPTIONS}: {}", error.kind())))?;
        let options = [
            ("type", docker.kind),
            ("device", docker.device),
            ("o", docker.options),
        ];
        let options = options.into_iter().filter(|(_, value)| !value.is_empty());
        let options = options.map(|(key, value)| (key.to_owned(), value));
        let modified = fs::metadata(&self.root).and_then(|about| about.modified());
        let age = modified
            .ok()
            .and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let created_ms = u64::try_from(age.unwrap_or_default().as_millis()).unwrap_or(0);
        Ok(Record {
            rebuilt: true,
            ..Record::new(options.collect(), BTreeMap::new(), created_ms, None)
        })
    }

    /// Lazily unmounts its content directory; processes that use it keep it until they exit.
    pub(super) fn unmount(&self) -> Result<(), VolumeError> {
        let content = self.content();
        driver::unmount(&content).doing("unmount", &content)
    }

    /// Tasks that use it, with their names.
    pub(super) fn used_by(&self) -> Result<BTreeMap<String, String>, VolumeError> {
        let directory = self.users();
        let mut found = BTreeMap::new();
        let entries = match fs::read_dir(&directory) {
            // An adopted volume has none before its first use.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(found),
            other => other.doing("list", &directory)?,
        };
        for entry in entries {
            let path = entry.doing("list", &directory)?.path();
            let task = path.file_name().unwrap_or_default().to_string_lossy();
            let name = fs::read_to_string(&path).unwrap_or_default();
            found.insert(task.into_owned(), name);
        }
        Ok(found)
    }

    pub(super) fn use_by(&self, task: &str, name: &str) -> Result<(), VolumeError> {
        let path = self.users().join(task);
        let written = fs::create_dir(self.users()).or_else(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => Ok(()),
            _ => Err(error),
        });
        let written = written.and_then(|()| fs::write(&path, name));
        written.doing("write", &path)
    }

    /// Writes a user's file again if it is missing.
    pub(super) fn restore_user(&self, task: &str, name: &str) {
        if !self.is_used_by(task)
            && let Err(error) = self.use_by(task, name)
        {
            tracing::warn!(volume = self.name, %error, "cannot restore the user of a volume");
        }
    }

    pub(super) fn is_used_by(&self, task: &str) -> bool {
        self.users().join(task).exists()
    }

    pub(super) fn forget_user(&self, task: &str) -> Result<(), VolumeError> {
        let path = self.users().join(task);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(error).doing("remove", &path)
            }
            _ => Ok(()),
        }
    }
}

/// Takes away what was being made or removed when a daemon ended.
pub(super) fn sweep(root: &Path) -> Result<(), VolumeError> {
    let mut leftovers = Vec::new();
    for entry in fs::read_dir(root).doing("list", root)? {
        let entry = entry.doing("list", root)?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if [VIEW_PREFIX, CREATING_PREFIX, REMOVING_PREFIX]
            .iter()
            .any(|it| name.starts_with(it))
        {
            leftovers.push(entry.path());
        }
    }
    cleanup::start(leftovers, clear);
    Ok(())
}

/// Removes a directory that is no volume any more, and never what is mounted in it: that belongs to a server or the node.
pub(super) fn clear(path: &Path) -> io::Result<()> {
    for mounted in [path, &path.join(CONTENT)] {
        if driver::is_mount_point(mounted) {
            driver::unmount(mounted)?;
        }
    }
    tree::remove(path)
}

/// Returns the name of an anonymous volume, derived from the task and the target.
pub(super) fn anonymous_name(task: &str, target: &str) -> String {
    use aws_lc_rs::digest::{SHA256, digest};
    let digest = digest(&SHA256, format!("{task}:{target}").as_bytes());
    data_encoding::HEXLOWER.encode(digest.as_ref())
}

/// Returns 64 hexadecimal digits, like Docker's IDs.
pub(super) fn random_name() -> String {
    data_encoding::HEXLOWER.encode(&rand::random::<[u8; 32]>())
}

/// Makes directory entries durable.
pub(super) fn sync_directory(directory: &Path) -> Result<(), VolumeError> {
    File::open(directory)
        .and_then(|open| open.sync_all())
        .doing("sync", directory)
}
