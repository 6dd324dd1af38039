//! Power-loss simulation: records what a store could find on disk after each step.
//!
//! Every directory change and every sync passes through here first. Of the data that was not synced, a crash may leave
//! everything, names without their content, or nothing. Earlier names and content are recorded, so that an unsynced
//! change can be rolled back too.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::image::Digest;

use super::samples::TestStore;
use crate::blob::digest_of;
use crate::files;
use crate::store::Store;

/// The simulated disk of each watched store.
static WATCHED: Mutex<BTreeMap<PathBuf, Disk>> = Mutex::new(BTreeMap::new());

/// The store's own directories. Anything else in them is a file, or a tree that only `syncfs` makes durable.
const STORE_DIRS: [&str; 12] = [
    "",
    "blobs",
    "blobs/sha256",
    "layers",
    "images",
    "kept",
    "kept-names",
    "names",
    "leases",
    "partial",
    "rootfs",
    "tmp",
];

fn watched() -> MutexGuard<'static, BTreeMap<PathBuf, Disk>> {
    WATCHED.lock()
}

/// Snapshots the disk of `path`, if it is watched, before a name changes. The guard blocks other changes.
pub(crate) fn before(path: &Path) -> Option<MutexGuard<'static, BTreeMap<PathBuf, Disk>>> {
    let mut watched = watched();
    let (_, disk) = watched
        .iter_mut()
        .find(|(root, _)| path.starts_with(root))?;
    disk.keep_all();
    Some(watched)
}

/// What a sync makes durable.
pub(crate) enum SyncScope<'a> {
    /// The content of a file.
    Bytes(&'a File),
    /// Entries of a directory.
    Entries,
    /// The whole file system.
    Everything,
}

/// Runs a sync of `path`, and records it if the disk is watched.
pub(crate) fn record_sync(
    path: &Path,
    what: &SyncScope<'_>,
    make: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    let mut watched = watched();
    let disk = watched.iter_mut().find(|(root, _)| path.starts_with(root));
    let Some((root, disk)) = disk else {
        drop(watched);
        return make();
    };
    disk.keep_names();
    let had = disk.shape();
    make()?;
    match what {
        SyncScope::Bytes(file) => disk.bytes_last(file),
        SyncScope::Entries => disk.entries_last(path.strip_prefix(root).unwrap().to_owned()),
        SyncScope::Everything => disk.sync_all(),
    }
    if disk.shape() != had {
        disk.keep_lasting();
    }
    Ok(())
}

/// What survives a power loss.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Surviving {
    All,
    /// Every name, and the synced part of each file.
    Names,
    /// Only what was synced.
    Lasting,
}

/// A copy of the store in one possible post-crash state.
#[derive(Clone, Copy, Debug)]
struct Step {
    number: usize,
    left: Surviving,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "step {}, {:?} left", self.number, self.left)
    }
}

pub(crate) struct Disk {
    root: PathBuf,
    copies: PathBuf,
    steps: Vec<Step>,
    /// Durable length of each file, by inode. The file is held open so that its inode number is not reused.
    files: BTreeMap<u64, (File, u64)>,
    /// A copy of the durable state of each tree, by inode.
    trees: BTreeMap<u64, (File, PathBuf)>,
    /// Durable entries of each store directory, with their inodes and whether they are directories.
    entries: BTreeMap<PathBuf, BTreeMap<OsString, (u64, bool)>>,
    /// Expectations: from this step on, an image is complete, absent, or (`None`) either.
    recorded: Vec<(usize, Digest, Option<bool>)>,
}

impl Disk {
    fn new(root: &Path, copies: &Path) -> Self {
        Self {
            root: root.to_owned(),
            copies: copies.to_owned(),
            steps: Vec::new(),
            files: BTreeMap::new(),
            trees: BTreeMap::new(),
            entries: BTreeMap::new(),
            recorded: Vec::new(),
        }
    }

    fn next(&mut self, left: Surviving) -> PathBuf {
        let number = self.steps.len();
        self.steps.push(Step { number, left });
        self.copies.join(number.to_string())
    }

    fn keep_all(&mut self) {
        let to = self.next(Surviving::All);
        copy(&self.root, &to);
    }

    /// Takes a snapshot only if a file would lose data outside `tmp`, which every start clears.
    fn keep_names(&mut self) {
        let mut cut = Vec::new();
        for path in walk(&self.root) {
            let below = path.strip_prefix(&self.root).unwrap();
            let about = fs::symlink_metadata(&path).unwrap();
            let lasts = self
                .files
                .get(&about.ino())
                .map_or(0, |(_, length)| *length);
            if about.is_file() && lasts < about.len() && !below.starts_with("tmp") {
                cut.push((below.to_owned(), lasts));
            }
        }
        if cut.is_empty() {
            return;
        }
        let to = self.next(Surviving::Names);
        copy(&self.root, &to);
        for (below, lasts) in cut {
            let file = OpenOptions::new().write(true).open(to.join(below));
            file.unwrap().set_len(lasts).unwrap();
        }
    }

    fn keep_lasting(&mut self) {
        let to = self.next(Surviving::Lasting);
        self.restore(Path::new(""), &to);
    }

    /// Returns the names outside `tmp`, each with its durable length.
    fn shape(&self) -> BTreeMap<PathBuf, u64> {
        let names = self.entries.iter().flat_map(|(below, entries)| {
            let entries = entries.iter();
            entries.map(|(name, (inode, _))| (below.join(name), *inode))
        });
        let names = names.filter(|(path, _)| !path.starts_with("tmp"));
        let length = |inode| match self.files.get(&inode) {
            Some((_, length)) => *length,
            None => u64::from(self.trees.contains_key(&inode)),
        };
        names.map(|(path, inode)| (path, length(inode))).collect()
    }

    fn restore(&self, below: &Path, to: &Path) {
        fs::create_dir(to).unwrap();
        for (name, (inode, is_directory)) in self.entries.get(below).into_iter().flatten() {
            let (below, to) = (below.join(name), to.join(name));
            if is_own(&below) {
                self.restore(&below, &to);
            } else if let Some((_, tree)) = self.trees.get(inode) {
                copy(tree, &to);
            } else if *is_directory {
                fs::create_dir(&to).unwrap();
            } else {
                let mut bytes = Vec::new();
                if let Some((file, length)) = self.files.get(inode) {
                    let mut file = file.try_clone().unwrap();
                    file.rewind().unwrap();
                    file.take(*length).read_to_end(&mut bytes).unwrap();
                }
                fs::write(&to, bytes).unwrap();
            }
        }
    }

    fn bytes_last(&mut self, file: &File) {
        let about = file.metadata().unwrap();
        // Reopen the file: the writer's descriptor may be write-only.
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let file = File::open(path).unwrap();
        self.files.insert(about.ino(), (file, about.len()));
    }

    fn entries_last(&mut self, below: PathBuf) {
        let entries = fs::read_dir(self.root.join(&below)).unwrap();
        let entries = entries.map(|entry| {
            let entry = entry.unwrap();
            let about = entry.metadata().unwrap();
            (entry.file_name(), (about.ino(), about.is_dir()))
        });
        self.entries.insert(below, entries.collect());
    }

    fn sync_all(&mut self) {
        for path in walk(&self.root) {
            if fs::symlink_metadata(&path).unwrap().is_file() {
                self.bytes_last(&File::open(&path).unwrap());
            }
        }
        for below in STORE_DIRS.map(Path::new) {
            self.entries_last(below.to_owned());
            for entry in fs::read_dir(self.root.join(below)).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() && !is_own(path.strip_prefix(&self.root).unwrap()) {
                    self.sync_tree(&path);
                }
            }
        }
    }

    fn sync_tree(&mut self, path: &Path) {
        let open = File::open(path).unwrap();
        let inode = open.metadata().unwrap().ino();
        // A committed layer is immutable.
        if path.starts_with(self.root.join("layers")) && self.trees.contains_key(&inode) {
            return;
        }
        let tree = files::fresh_name(&self.copies);
        copy(path, &tree);
        self.trees.insert(inode, (open, tree));
    }
}

fn is_own(below: &Path) -> bool {
    STORE_DIRS.iter().any(|own| Path::new(own) == below)
}

/// Lists all non-directories below a directory.
fn walk(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        match fs::symlink_metadata(&path).unwrap().is_dir() {
            true => found.extend(walk(&path)),
            false => found.push(path),
        }
    }
    found
}

/// Copies with owners, attributes and device nodes. A file that is being written may be truncated.
fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status();
    assert!(copied.unwrap().success());
}

/// A store that is snapshotted at every step.
pub(crate) struct WatchedStore {
    pub(crate) place: TestStore,
    copies: tempfile::TempDir,
}

impl WatchedStore {
    /// Watches a store whose current content counts as durable.
    pub(crate) fn new(fixture: TestStore) -> Self {
        let copies = tempfile::tempdir().unwrap();
        let mut disk = Disk::new(fixture.directory.path(), copies.path());
        disk.sync_all();
        watched().insert(disk.root.clone(), disk);
        Self {
            place: fixture,
            copies,
        }
    }

    /// Watches a new store on an empty disk.
    pub(crate) fn blank() -> Self {
        let (directory, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let disk = Disk::new(directory.path(), copies.path());
        watched().insert(disk.root.clone(), disk);
        let store = Store::open(directory.path()).unwrap();
        let place = TestStore { directory, store };
        Self { place, copies }
    }

    /// Records that a caller was told that an image is complete or absent; `None` means that this is about to change.
    pub(crate) fn record(&self, image: Digest, is_here: Option<bool>) {
        let mut watched = watched();
        let disk = watched.get_mut(self.place.directory.path()).unwrap();
        disk.recorded.push((disk.steps.len(), image, is_here));
        disk.keep_lasting();
    }

    /// Opens every snapshot and the final store, verifies the recorded expectations, and runs `check` on each.
    pub(crate) fn each(self, least: usize, check: impl Fn(&TestStore, &str)) {
        let mut disk = watched().remove(self.place.directory.path()).unwrap();
        disk.keep_all();
        assert!(disk.steps.len() > least, "only {:?}", disk.steps);
        for step in &disk.steps {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("store");
            copy(&self.copies.path().join(step.number.to_string()), &path);
            let store = Store::open(&path).unwrap();
            let place = TestStore { directory, store };
            for blob in place.list("store/blobs/sha256") {
                let bytes = fs::read(place.store.root().join("blobs/sha256").join(&blob));
                assert_eq!(digest_of(&bytes.unwrap()).hex(), blob, "{step}");
            }
            let mut reported = BTreeMap::new();
            for (from, image, is_here) in &disk.recorded {
                if *from <= step.number {
                    reported.insert(*image, *is_here);
                }
            }
            for (image, is_here) in reported {
                let is = place.store.image(&image).is_some();
                assert!(
                    is_here.is_none_or(|reported| reported == is),
                    "{step}: {image}"
                );
            }
            check(&place, &step.to_string());
        }
    }
}
