//! Volumes of this node: directories with names that outlive containers.
//!
//! ```text
//! ROOT/NAME/volume.json   what it was made with
//! ROOT/NAME/_data         its content, or where what it stands for is mounted while it is used
//! ROOT/NAME/content.json  which directory its content was when a task last used it
//! ROOT/NAME/move.json     its part in a move between nodes, if any; move.STAGE.ID.PEER on a full disk
//! ROOT/NAME/digest.json   the last move that verified it, and its digest at that time
//! ROOT/NAME/mount.json    the ID of its mount, while a plugin may have it mounted
//! ROOT/NAME/uses.json     when each slot of a service last started on it
//! ROOT/NAME/users/TASK    a file for each task that uses it
//! ROOT/.disks/HASH.json   the disk that a host directory was on when a task last wrote to it
//! ROOT/.backups/          staging copies, and restored copies that are not installed yet
//! ROOT/.standby/          standby copies of the volumes of other nodes
//! ```
//!
//! A user keeps the volume from being removed until its task is removed, and keeps it mounted until its task has stopped.
//! Which users have stopped is in memory, and found again from their containers. All else is on disk, so a daemon that
//! ends at any point leaves what the next one understands: a volume appears and goes by one rename, and a copy into one is
//! finished or taken back. This module
//! never removes content that was not asked to be removed, save that of an anonymous volume, which goes with its task
//! unless its slot keeps it.

mod anonymous;
mod backups;
mod content;
mod copies;
mod damage;
mod directories;
mod disks;
mod docker_path;
mod driver;
mod error;
mod fill;
mod guard;
mod inventory;
mod listing;
mod mounting;
pub(crate) mod moving;
mod plugin;
mod populate;
mod record;
mod redact;
mod shares;
mod slots;
mod spare;
pub(crate) mod standby;
#[cfg(test)]
mod tests;
pub(crate) mod transfer;
mod users;
pub(crate) mod uses;
mod view;
mod writers;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags, ResolveFlags};
use skep_proto::ids::TaskId;
use skep_proto::spec::VolumeUse;
use skep_proto::time::WallTime;
use skep_proto::{validate, volume_plugin};

pub use docker_path::is_docker_installed;
use driver::BackingMount;
use error::IoContext;
pub use error::VolumeError;
use guard::VolumeGuard;
pub use record::ANONYMOUS;
use record::{Record, VolumeDir, anonymous_name};
use skep_fs::cleanup;
pub use transfer::BackupSummary;
pub(crate) use writes::files_open_for_writing;

/// The volumes below one directory. Clones share the state.
#[derive(Clone, Debug)]
pub struct Volumes(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    root: PathBuf,
    /// One lock per volume in use: a mount may hang for as long as its server is down.
    locks: Mutex<BTreeMap<String, Arc<Mutex<()>>>>,
    /// Users whose container has ended: they need nothing mounted.
    stopped: Mutex<BTreeSet<String>>,
    candidates: users::Candidates,
    /// The exec root with the Docker Engine API's sockets, whose directories tasks mount like volumes.
    api_root: OnceLock<PathBuf>,
    membership: Mutex<Option<copies::Membership>>,
    plugins: Arc<plugin::Registry>,
    releases: plugin::Releases,
    spares: spare::Spares,
    standbys: standby::Refreshes,
    inventory: inventory::Inventory,
    shares: parking_lot::Mutex<shares::Shares>,
    writers: writers::Writers,
    watches: writes::Watches,
}

/// A volume, as listed and inspected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Volume {
    /// Its name.
    pub name: String,
    /// The path of its content on this node.
    pub path: PathBuf,
    /// Its plugin, or [`volume_plugin::LOCAL`].
    pub driver: String,
    /// Where its driver can use it.
    pub scope: volume_plugin::Scope,
    /// Options of its driver.
    pub options: BTreeMap<String, String>,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Its creation time.
    pub created: WallTime,
    /// Whether it is an anonymous volume.
    pub anonymous: bool,
    /// Names of the tasks that use it.
    pub users: Vec<String>,
    /// Its part in a move, or that it is an outdated copy; usually empty.
    pub status: String,
}

impl Volume {
    /// Whether a plugin holds its data.
    pub fn is_of_plugin(&self) -> bool {
        self.driver != volume_plugin::LOCAL
    }
}

/// A task's request for a volume.
#[derive(Clone, Debug)]
pub struct VolumeRequest<'a> {
    /// The requesting task.
    pub task: TaskId,
    /// The task's name, for messages.
    pub task_name: &'a str,
    /// The volume that it requests.
    pub wanted: &'a VolumeUse,
    /// The mount target in the container.
    pub target: &'a str,
    /// The layers of its image, the topmost first.
    pub layers: &'a [PathBuf],
}

/// A volume that a task has acquired.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AcquiredVolume {
    /// The volume name.
    pub name: String,
    /// The path of its content.
    pub path: PathBuf,
    /// Whether it was newly created.
    pub made: VolumeOrigin,
}

/// Whether a volume already existed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumeOrigin {
    /// It already existed.
    Before,
    /// It is new and empty.
    Empty,
    /// It is new and was populated from the image.
    Filled,
}

impl Volumes {
    /// Offers tasks the sockets of the Docker Engine API in `exec_root`. Only the first call counts.
    pub fn offer_engine_api(&self, exec_root: &Path) {
        self.0.api_root.get_or_init(|| exec_root.to_owned());
    }

    pub(crate) fn api_root(&self) -> Option<&Path> {
        self.0.api_root.get().map(PathBuf::as_path)
    }

    /// Opens the volumes below `root`, which is created if missing. Blocks.
    ///
    /// # Errors
    /// [`VolumeError::Files`].
    pub fn open(root: &Path) -> Result<Self, VolumeError> {
        let mut builder = fs::DirBuilder::new();
        let made = builder.recursive(true).mode(0o711).create(root);
        made.doing("create the directory", root)?;
        record::sweep(root)?;
        let volumes = Self(Arc::new(Inner {
            root: root.to_owned(),
            locks: Mutex::default(),
            stopped: Mutex::default(),
            candidates: users::Candidates::default(),
            api_root: OnceLock::new(),
            membership: Mutex::default(),
            plugins: Arc::default(),
            releases: plugin::Releases::default(),
            spares: spare::Spares::default(),
            standbys: standby::Refreshes::default(),
            inventory: inventory::Inventory::new(root),
            shares: parking_lot::Mutex::default(),
            writers: writers::Writers::default(),
            watches: writes::Watches::default(),
        }));
        for place in volumes.places()? {
            volumes.0.candidates.add_users_of(&place);
            // A missing user file must not delete an anonymous volume: its task does that when it is released.
            let record = place.read().ok().filter(Record::goes_with_task);
            if let Some(task) = record.and_then(|it| it.task) {
                volumes.0.candidates.add(&task, &place);
                place.restore_user(&task, &task);
                continue;
            }
            // Its last task may have released it during an operation that the daemon's exit interrupted.
            volumes.look_after(&place);
        }
        Ok(volumes)
    }

    /// Returns the name of the volume whose content is at `path`, if any.
    pub(crate) fn name_at(&self, path: &Path) -> Option<String> {
        let name = path.strip_prefix(&self.0.root).ok()?.parent()?.to_str()?;
        (self.place(name).content() == path).then(|| name.to_owned())
    }

    /// Creates a volume, or returns the existing one. Generates a name if none is given. Blocks.
    ///
    /// # Errors
    /// [`VolumeError::Other`] if it exists with different options.
    pub fn create(
        &self,
        name: Option<&str>,
        plugin: Option<&str>,
        options: &BTreeMap<String, String>,
        labels: &BTreeMap<String, String>,
    ) -> Result<Volume, VolumeError> {
        let (name, mut labels) = (name.map(str::to_owned), labels.clone());
        if name.is_none() {
            labels.insert(ANONYMOUS.to_owned(), String::new());
        }
        let wanted = VolumeUse {
            name,
            driver: plugin.map(str::to_owned),
            options: options.clone(),
            labels: labels.clone(),
            ..VolumeUse::default()
        };
        let name = wanted.name.clone().unwrap_or_else(record::random_name);
        validate::volume_name("VOLUME", &name)?;
        validate::volume_sizes(options, &labels)?;
        validate::volume_driver("--opt", wanted.driver.as_deref(), options)?;
        let (lock, place) = (self.lock_of(&name), self.place(&name));
        let _turn = self.guard(&lock, &place);
        self.repair_plugin_record(&place, &wanted)?;
        match self.plugin_volume(&place, &wanted, None) {
            Ok(None) | Err(VolumeError::Damaged { .. }) => {}
            made => return made.and_then(|_| self.show(&place)),
        }
        match place.read() {
            Ok(held) if held.options == *options => {}
            Ok(held) => return Err(other(&name, &held)),
            Err(VolumeError::Unknown(_)) => {
                if !labels.contains_key(ANONYMOUS) {
                    self.check_capacity(&name)?;
                }
                self.make(&place, options.clone(), labels, None)?;
            }
            Err(VolumeError::Damaged { .. }) => {
                let now = WallTime::now().unix_millis();
                place.write(&Record::new(options.clone(), labels, now, None))?;
            }
            Err(error) => return Err(error),
        }
        self.show(&place)
    }

    /// Removes a volume with its content. Blocks.
    ///
    /// # Errors
    /// [`VolumeError::InUse`], [`VolumeError::Unknown`].
    pub fn remove(&self, name: &str) -> Result<(), VolumeError> {
        validate::volume_name("VOLUME", name)?;
        let (lock, place) = (self.lock_of(name), self.place(name));
        let _turn = self.guard(&lock, &place);
        self.look_up(&place)?;
        if !place.is_retired() {
            place.check_not_moving()?;
        }
        let users = place.holders()?;
        if !users.is_empty() {
            return Err(VolumeError::InUse {
                name: name.to_owned(),
                users: users.join(", "),
            });
        }
        let gone = self.set_aside(&place)?;
        let cleared = record::clear(&gone).doing("remove", &gone);
        cleared.inspect_err(|_| cleanup::start(vec![gone.clone()], record::clear))
    }

    /// Acquires a volume for a task, creating, mounting and populating it as needed. Idempotent. Blocks, also while a
    /// file server does not respond.
    ///
    /// # Errors
    /// [`VolumeError`]; the task counts as a user until it is released.
    pub fn acquire(&self, request: &VolumeRequest<'_>) -> Result<AcquiredVolume, VolumeError> {
        let (task, wanted) = (request.task.to_string(), request.wanted);
        let name = match &wanted.name {
            Some(name) => name.clone(),
            None => anonymous_name(&task, request.target),
        };
        validate::volume_name("--mount", &name)?;
        let (lock, place) = (self.lock_of(&name), self.place(&name));
        let _turn = self.guard(&lock, &place);
        place.check_not_moving()?;
        place.check_content()?;
        let owner = wanted.name.is_none().then_some(request.task);
        let of_plugin = self.plugin_volume(&place, wanted, owner)?;
        let (mut record, mut new) = match of_plugin.map_or_else(|| place.read(), Ok) {
            Ok(record) => (record, false),
            Err(VolumeError::Unknown(_)) => {
                wanted
                    .name
                    .iter()
                    .try_for_each(|it| self.check_capacity(it))?;
                (self.make_for(&place, request, &task)?, true)
            }
            Err(error) => return Err(error),
        };
        if !wanted.options.is_empty() && record.options != wanted.options {
            return Err(other(&name, &record));
        }
        // Whoever mounts a task's anonymous volume by name expects it to outlive the task.
        let is_adopted = wanted.name.is_some() && record.goes_with_task();
        record.task.take_if(|_| is_adopted);
        if record.rebuilt || is_adopted {
            place.write(&record)?;
        }
        self.0.candidates.add(&task, &place);
        place.use_by(&task, request.task_name)?;
        let is_shared = if let Some(global) = record.plugin.as_ref().map(|it| it.global) {
            new = self.mount_plugin_volume(&place, &mut record)?;
            global
        } else if let Some(mounted) = BackingMount::of(&record.options) {
            mounted.mount(&name, &place.content()).map(|()| true)?
        } else {
            false
        };
        if !is_shared && wanted.name.is_some() {
            self.note_use(&place, request.task);
        }
        if record.is_plain() && wanted.name.is_some() && !request.task.is_standalone() {
            place.note_content_in_use();
        }
        let filled = self.fill(&place, &mut record, request)?;
        if let Some(subpath) = &wanted.subpath {
            has(&place, subpath)?;
        }
        Ok(AcquiredVolume {
            made: match (new, filled) {
                (false, _) => VolumeOrigin::Before,
                (true, true) => VolumeOrigin::Filled,
                (true, false) => VolumeOrigin::Empty,
            },
            path: place.content(),
            name,
        })
    }

    /// Fails if a volume exists with other options than those of a mount. Blocks briefly.
    pub(crate) fn check_options(&self, name: &str, wanted: &VolumeUse) -> Result<(), VolumeError> {
        validate::volume_name("--mount", name)?;
        match self.place(name).read() {
            Ok(held)
                if held.plugin.is_none()
                    && !wanted.options.is_empty()
                    && held.options != wanted.options =>
            {
                Err(other(name, &held))
            }
            _ => Ok(()),
        }
    }

    /// Whether a volume has files on this node, but none at `subpath`. An empty one may yet be filled or mounted. Blocks.
    pub(crate) fn lacks_subpath(&self, name: &str, subpath: &str) -> bool {
        if validate::volume_name("--mount", name).is_err() {
            return false;
        }
        let content = self.place(name).content();
        let has_files = fs::read_dir(&content).is_ok_and(|mut entries| entries.next().is_some());
        let entry = content.join(subpath).symlink_metadata();
        has_files && entry.is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
    }

    /// Fails if the disk with a volume's content is missing. Blocks briefly.
    pub(crate) fn check_content(&self, name: &str) -> Result<(), VolumeError> {
        self.place(name).check_content()
    }

    /// Releases a task's volumes: anonymous ones are removed and unused ones unmounted. Blocks, but never on an
    /// unresponsive file server: if another operation is waiting for one, the cleanup runs after it.
    ///
    /// # Errors
    /// As [`Self::unmount`]; the call may be repeated.
    pub fn release(&self, task: TaskId) -> Result<(), VolumeError> {
        self.unmount(task)?;
        let task = task.to_string();
        for place in self.candidates(&task)? {
            if place.is_used_by(&task) {
                place.forget_user(&task)?;
                self.let_go(&place)?;
            }
            self.0.candidates.forget(&task, &place);
        }
        self.stopped().remove(&task);
        Ok(())
    }

    fn place(&self, name: &str) -> VolumeDir {
        VolumeDir {
            name: name.to_owned(),
            root: self.0.root.join(name),
        }
    }

    fn places(&self) -> Result<Vec<VolumeDir>, VolumeError> {
        let root = &self.0.root;
        let mut found = Vec::new();
        for entry in fs::read_dir(root).doing("list", root)? {
            let entry = entry.doing("list", root)?;
            let name = entry.file_name();
            let name = name.to_string_lossy();
            // A copy of Docker's directory brings `metadata.db` and `backingFsBlockDev` along.
            let fits = |kind: fs::FileType| kind.is_dir() || kind.is_symlink();
            if !name.starts_with('.') && entry.file_type().is_ok_and(fits) {
                found.push(self.place(&name));
            }
        }
        found.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(found)
    }

    fn lock_of(&self, name: &str) -> Arc<Mutex<()>> {
        let mut locks = self.0.locks.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(name.to_owned()).or_default())
    }

    /// Waits for `lock`, which must be the lock of `place`.
    fn guard<'v>(&'v self, lock: &'v Mutex<()>, place: &'v VolumeDir) -> VolumeGuard<'v> {
        VolumeGuard::new(lock, move || self.look_after(place))
    }
}

fn other(name: &str, held: &Record) -> VolumeError {
    let shown = held.options.iter().map(|(key, value)| match held.plugin {
        // Any option of a plugin may be a credential.
        Some(_) => key.clone(),
        None => format!("{key}={}", redact::option(key, value)),
    });
    let shown: Vec<String> = shown.collect();
    VolumeError::Other {
        name: name.to_owned(),
        held: match shown.is_empty() {
            true => "none".to_owned(),
            false => shown.join(", "),
        },
    }
}

/// Checks that a subpath exists in a volume. Symbolic links cannot escape the volume.
fn has(dir: &VolumeDir, subpath: &str) -> Result<(), VolumeError> {
    let missing = |_| VolumeError::Subpath {
        name: dir.name.clone(),
        subpath: subpath.to_owned(),
    };
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let content = dir.content();
    let root = rustix::fs::open(&content, flags | OFlags::DIRECTORY, Mode::empty());
    let root = root.doing("open", &content)?;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let found = skep_fs::resolve::openat2(root, subpath, flags, Mode::empty(), resolve);
    found.map(|_| ()).map_err(missing)
}
