//! Keeps a local copy of a tree equal to its source, in passes that touch only what may have changed.
//!
//! A file is skipped only with the proof that [`super::hashes`] describes. An unchanged file of the copy keeps its inode
//! and its change time, so a program that saves the copy need not read it again.

mod differences;
mod fanotify;
mod large_files;
mod mapping_trace;
#[cfg(test)]
mod tests;
mod tracker;
mod write_trace;

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, Mode, OFlags, Timespec};
use skep_fs::attributes::{Attributes, Unsupported};
use skep_fs::create::{self, Special};
use skep_fs::disk_space::{self, HumanBytes};
use skep_fs::tree;
use skep_fs::walk::{Node, Visit, by_descriptor};
use skep_proto::backup::is_restore_copy;

use super::hashes::{self, Stamp};
use super::lease::{self, BrokenLeases};
use super::open_files::OpenFiles;
use super::parallel::THREADS;
use super::{file_times, is_copied};
pub(crate) use fanotify::file_handle;
use large_files::LargeFiles;
use tracker::{Changes, Tracker};

/// Replaced clones that stay open. The limit keeps descriptors free for the rest of the daemon.
const MAX_REPLACED: usize = 256;
/// A copy leaves a twentieth of its file system free for the services, but no more than this.
const MAX_RESERVE_BYTES: u64 = 1 << 30;

/// Ends a pass with an error when it must not go on.
pub(crate) type Interrupt<'a> = dyn Fn() -> io::Result<()> + 'a;

/// The state of the containers that write to the source during a pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Writers {
    Running,
    /// The pass takes the open files from the one before, and uses all cores. It fails with [`io::ErrorKind::WouldBlock`] at a lease.
    Frozen,
}

/// What is known about one copy. Without that knowledge, a pass compares or clones every file.
#[derive(Debug, Default)]
pub(crate) struct Mirror {
    /// The entries whose copy is current for as long as the source has this stamp.
    stamps: HashMap<PathBuf, Stamp>,
    /// What the last pass has seen of the entries that it has visited, if that was a tracked pass in a freeze.
    frozen_stamps: HashMap<PathBuf, Stamp>,
    /// The kernel frees a file's extents when it is closed, which can wait until the containers run again.
    replaced: Vec<File>,
    /// Whether the copy can share extents with the source.
    pub(crate) clones: bool,
    tracker: Option<Tracker>,
    large_files: LargeFiles,
    broken_leases: BrokenLeases,
    /// What the last pass has found.
    open_files: OpenFiles,
    /// When the containers were last frozen, by the clock of file times. All their earlier writes have ended.
    frozen_at: Option<Timespec>,
    /// The copy is the source at one instant. Each pass resets this.
    pub(crate) is_capture: bool,
}

/// Whether a file in `directory` can be a reflink of one in `source`.
pub(crate) fn can_clone(source: &Path, directory: &Path) -> bool {
    let probe = || {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let open = || rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR);
        rustix::fs::ioctl_ficlone(open()?, open()?)?;
        io::Result::Ok(source.metadata()?.dev() == directory.metadata()?.dev())
    };
    probe().unwrap_or(false)
}

/// Fails unless `bytes` more fit into the file system of `directory`, with some left for the services.
pub(crate) fn check_space(directory: &Path, bytes: u64, purpose: &str) -> io::Result<()> {
    let about = rustix::fs::statvfs(directory)?;
    let [free, total] =
        [about.f_bavail, about.f_blocks].map(|blocks| blocks.saturating_mul(about.f_frsize));
    let needed = bytes.saturating_add((total / 20).min(MAX_RESERVE_BYTES));
    if free >= needed {
        return Ok(());
    }
    let text = format!(
        "not enough space for {purpose} in {}: it needs {}, with a reserve for the services; free disk space, for example \
         with: skep image prune",
        disk_space::path_with_free_space(directory),
        HumanBytes(needed)
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

/// Opens a directory or a single file as the top of a tree.
pub(crate) fn open_tree(path: &Path) -> io::Result<Node> {
    match path.parent().zip(path.file_name()) {
        Some((parent, name)) if !path.is_dir() => Node::at(File::open(parent)?, name),
        _ => Node::directory(path),
    }
}

impl Mirror {
    /// Lets the passes after the next visit only what has changed, if the kernel can tell. The last needs [`Self::verify`].
    pub(crate) fn track(&mut self, source: &Path) {
        self.large_files.is_on = true;
        // Opening a FIFO would block.
        let started = source.is_dir().then(|| Tracker::start(source)).transpose();
        self.tracker = started.unwrap_or_else(|error| {
        tracing::debug!(source = %source.display(), %error, "cannot track changes, so each pass visits all files");
        None
    });
    }

    /// Whether the kernel reports the changes of the source. It cannot on a share.
    pub(crate) fn is_tracked(&self) -> bool {
        self.tracker.is_some()
    }

    /// Frees what only the passes of one capture need.
    pub(crate) fn finish(&mut self) {
        self.tracker = None;
        self.frozen_stamps = HashMap::new();
        for path in std::mem::take(&mut self.large_files).take_unverified() {
            self.stamps.remove(&path);
        }
        self.broken_leases = BrokenLeases::default();
        self.open_files = OpenFiles::default();
        self.release();
    }

    /// Whether the last pass has missed no write. If it has, the next does not repeat that. The containers may run again.
    pub(crate) fn verify(&mut self, interrupt: &Interrupt<'_>) -> io::Result<bool> {
        let failed = self.large_files.verify(interrupt)?;
        for path in &failed {
            self.stamps.remove(path);
            if let Some(tracker) = &mut self.tracker {
                tracker.revisit(path);
            }
        }
        Ok(failed.is_empty())
    }

    /// Has all later passes compare whole files, so that they need no verification.
    pub(crate) fn compare_whole_files(&mut self) {
        self.large_files.is_on = false;
    }

    /// Whether a pass takes less time the sooner it follows the last, although it visits the same files.
    pub(crate) fn follows_writes(&self) -> bool {
        self.large_files.follows_any()
    }

    /// Notes that all containers which can write to the source are frozen.
    pub(crate) fn note_freeze(&mut self) {
        self.frozen_at = Some(file_times::file_clock());
    }

    /// Whether a tracked source has changed behind the last pass. In a freeze, that is the work of a program outside the containers.
    pub(crate) fn was_disturbed(&mut self, source: &Path) -> bool {
        let Some(pending) = self.tracker.as_mut().map(Tracker::pending) else {
            return false;
        };
        // An entry that has come or gone has changed its directory.
        let differs = |path: &PathBuf| {
            let known = self.frozen_stamps.get(path).or(self.stamps.get(path));
            let now = source.join(path).symlink_metadata();
            known.is_some_and(|known| now.is_ok_and(|about| Stamp::of(&about) != *known))
        };
        match pending {
            Some(paths) => paths.iter().any(differs),
            None => (self.frozen_stamps.keys().chain(self.stamps.keys())).any(differs),
        }
    }

    /// Whether `copy` is a capture, and `source` has not changed since. It writes nothing, and reads only the files whose
    /// writers can change them without a trace.
    pub(crate) fn is_current(&self, source: &Path, copy: &Path, interrupt: &Interrupt<'_>) -> bool {
        let mut open_files = OpenFiles::default();
        let mut check = |node: &Node, visit: Visit<'_>| {
            interrupt()?;
            // The stamp of a directory stands for its names.
            let is_known = is_left_out(node)
                || matches!(visit, Visit::Leave | Visit::Link(_))
                || self.stamps.get(&node.path) == Some(&Stamp::of(&node.about));
            if is_known {
                return Ok(());
            }
            // Any other file gets its stamp from the next capture, and is not read again.
            let has_changed = || io::Error::other("it may have changed");
            if visit != Visit::File || open_files.has_only_descriptors(&node.about) {
                return Err(has_changed());
            }

            let source = lease::open_at_once(node)?;
            let copy = File::open(node.path_below(copy))?;
            if attributes(&source)? != attributes(&copy)? {
                return Err(has_changed());
            }
            differences::check_equal(&source, &copy, &mut || interrupt())
        };
        self.is_capture
            && open_tree(source).is_ok_and(|top| {
                hashes::is_supported(&top.handle) && super::visit(top, &mut check).is_ok()
            })
    }

    /// Keeps events from being lost during the pass of another mirror.
    pub(crate) fn follow_changes(&mut self) {
        if let Some(tracker) = &mut self.tracker {
            tracker.step();
        }
        self.large_files.drain();
    }

    /// Returns how many entries are known to have changed since the last pass began.
    pub(crate) fn backlog(&mut self) -> usize {
        self.tracker.as_mut().map_or(0, Tracker::backlog)
    }

    /// Makes the entry `name` of `directory` equal to `source`.
    pub(crate) fn update(
        &mut self,
        source: &Path,
        directory: &Path,
        name: &OsStr,
        writers: Writers,
        interrupt: &Interrupt<'_>,
    ) -> io::Result<()> {
        self.is_capture = false;
        self.frozen_stamps.clear();
        let open_files = match writers {
            Writers::Running => OpenFiles::default(),
            Writers::Frozen => std::mem::take(&mut self.open_files).finalized(),
        };
        let top = open_tree(source)?;
        let holder = Level::open(File::open(directory)?, None)?;
        let changes = self.tracker.as_mut().map(Tracker::take);
        let selected = changes.as_ref().filter(|changes| !changes.is_whole);
        let mut pass = Pass {
            stamps: HashMap::new(),
            mirror: self,
            top: name,
            selected,
            levels: vec![holder],
            writers,
            open_files,
            interrupt,
        };
        let result = super::visit(top, &mut |node, visit| pass.visit(node, visit));

        let Pass {
            stamps, open_files, ..
        } = pass;
        self.open_files = open_files;
        if result.is_ok() && selected.is_none() {
            self.stamps = stamps;
        } else {
            self.stamps.extend(stamps);
        }
        if result.is_err()
            && let Some((tracker, changes)) = self.tracker.as_mut().zip(changes)
        {
            tracker.put_back(changes);
        }
        result
    }

    /// Frees the clones that the passes have replaced.
    pub(crate) fn release(&mut self) {
        self.replaced.clear();
    }
}

/// Whether a copy lacks an entry. Keeps the walk out of such a directory.
pub(crate) fn is_left_out(node: &Node) -> bool {
    if node.depth == 1 && node.path.file_name().is_some_and(is_restore_copy) {
        node.select_content(Vec::new());
        return true;
    }
    // It means nothing without the process that listens on it.
    node.about.file_type().is_socket()
}

/// A directory of the copy.
struct Level<'a> {
    /// The entries to visit; `None` for all.
    selected: Option<&'a Changes>,
    directory: File,
    /// The entries that the source has not shown yet.
    unvisited: HashMap<OsString, fs::FileType>,
}

impl<'a> Level<'a> {
    fn open(directory: File, selected: Option<&'a Changes>) -> io::Result<Self> {
        let mut unvisited = HashMap::new();
        if let Some(changes) = selected {
            for name in changes.entries.keys() {
                match Node::at(&directory, name) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    node => drop(unvisited.insert(name.clone(), node?.about.file_type())),
                }
            }
        } else {
            for entry in fs::read_dir(by_descriptor(&directory))? {
                let entry = entry?;
                unvisited.insert(entry.file_name(), entry.file_type()?);
            }
        }
        Ok(Self {
            selected,
            directory,
            unvisited,
        })
    }

    fn open_entry(&self, name: &OsStr, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(&self.directory, name, flags, Mode::RUSR | Mode::WUSR)?.into())
    }
}

struct Pass<'a> {
    mirror: &'a mut Mirror,
    /// The stamps of the entries that this pass has visited.
    stamps: HashMap<PathBuf, Stamp>,
    top: &'a OsStr,
    /// The first is the directory that holds the copy.
    levels: Vec<Level<'a>>,
    /// What to visit below the top; `None` for all.
    selected: Option<&'a Changes>,
    writers: Writers,
    /// Its scan comes after the tracker's changes were taken, so the tracker reports any open that it misses.
    open_files: OpenFiles,
    interrupt: &'a Interrupt<'a>,
}

impl<'a> Pass<'a> {
    fn visit(&mut self, node: &Node, visit: Visit<'_>) -> io::Result<()> {
        (self.interrupt)()?;
        self.mirror.large_files.drain();
        if is_left_out(node) {
            return Ok(());
        }
        if let Some(tracker) = self
            .mirror
            .tracker
            .as_mut()
            .filter(|_| visit != Visit::Leave)
        {
            tracker.register(node);
            // A walk recognises a link only if it visits the other names too.
            if !node.about.is_dir() && node.about.nlink() > 1 {
                tracker.revisit(&node.path);
            }
            tracker.step();
            if self.writers == Writers::Frozen {
                let stamp = Stamp::of(&node.about);
                self.mirror.frozen_stamps.insert(node.path.clone(), stamp);
            }
        }

        let mut level = self.levels.pop().ok_or(io::ErrorKind::InvalidData)?;
        if visit == Visit::Leave {
            for name in level.unvisited.keys() {
                tree::remove_at(&level.directory, name)?;
            }
            return copy_attributes(&node.open()?, &level.directory);
        }

        let entered = self.update_entry(&mut level, node, visit)?;
        self.levels.push(level);
        self.levels.extend(entered);
        Ok(())
    }

    /// Returns the copy of a directory that is entered.
    fn update_entry(
        &mut self,
        level: &mut Level<'a>,
        node: &Node,
        visit: Visit<'_>,
    ) -> io::Result<Option<Level<'a>>> {
        let name = node.path.file_name().unwrap_or(self.top);
        let known = self.mirror.stamps.remove_entry(&node.path);
        let existing = level.unvisited.remove(name);
        let has_same_type = existing == Some(node.about.file_type());
        if existing.is_some() && !has_same_type {
            tree::remove_at(&level.directory, name)?;
        }

        match visit {
            Visit::Enter | Visit::Leave => {
                if !has_same_type {
                    rustix::fs::mkdirat(&level.directory, name, Mode::RWXU)?;
                }
                self.note_proof(node, file_times::is_settled(&node.about));
                let selected = if node.depth == 0 {
                    self.selected
                } else {
                    level.selected.and_then(|changes| changes.entries.get(name))
                };
                let selected = selected.filter(|changes| has_same_type && !changes.is_whole);
                if let Some(changes) = selected {
                    node.select_content(changes.entries.keys().cloned().collect());
                }
                return Level::open(level.open_entry(name, OFlags::DIRECTORY)?, selected).map(Some);
            }
            Visit::Link(first) => self.link(level, name, first)?,
            Visit::File | Visit::Special => {
                let stamp = Stamp::of(&node.about);
                if let Some((path, _)) = known.filter(|(_, old)| has_same_type && *old == stamp) {
                    self.revisit_if_used(node);
                    self.stamps.insert(path, stamp);
                    return Ok(None);
                }

                let is_proven = if visit == Visit::File {
                    self.copy_file(level, name, node)?
                } else {
                    copy_special(level, name, node)?
                };
                self.note_proof(node, is_proven);
            }
        }
        Ok(None)
    }

    /// Keeps the stamp of an entry if any later change gives it another one, and otherwise has it visited again.
    fn note_proof(&mut self, node: &Node, is_proven: bool) {
        if is_proven {
            self.stamps
                .insert(node.path.clone(), Stamp::of(&node.about));
            self.revisit_if_used(node);
        } else if let Some(tracker) = &mut self.mirror.tracker {
            tracker.revisit(&node.path);
        }
    }

    /// A write to a mapping would change the stamp, but cause no event.
    fn revisit_if_used(&mut self, node: &Node) {
        if let Some(tracker) = &mut self.mirror.tracker
            && node.about.is_file()
            && (self.writers == Writers::Frozen || !self.open_files.is_unused(&node.about))
        {
            tracker.revisit(&node.path);
        }
    }

    fn link(&self, level: &Level, name: &OsStr, first: &Path) -> io::Result<()> {
        let root = self.levels.first().ok_or(io::ErrorKind::InvalidData)?;
        let first = Path::new(self.top).join(first);
        let inode =
            |directory: &File, path: &OsStr| Node::at(directory, path).map(|node| node.about.ino());
        if inode(&level.directory, name).ok() == Some(inode(&root.directory, first.as_os_str())?) {
            return Ok(());
        }
        tree::remove_at(&level.directory, name)?;
        create::hard_link(&root.directory, &first, &level.directory, name)
    }

    /// Returns whether a later change of the file will change its stamp.
    fn copy_file(&mut self, level: &Level, name: &OsStr, node: &Node) -> io::Result<bool> {
        let source = match self.writers {
            Writers::Running => self.mirror.broken_leases.open(node)?,
            Writers::Frozen => lease::open_at_once(node)?,
        };
        let frozen_at = self.mirror.frozen_at;
        let is_proven = hashes::is_supported(&source)
            && if frozen_at.is_some_and(|time| file_times::has_changed_before(&node.about, time)) {
                self.open_files.has_only_descriptors(&node.about)
            } else {
                self.open_files.is_idle(&node.about)
            };

        let open = || level.open_entry(name, OFlags::RDWR | OFlags::CREATE);
        let mut copy = open()?;
        let about = copy.metadata()?;
        let is_running = self.writers == Writers::Running;
        let large_files = &mut self.mirror.large_files;
        let clones = self.mirror.clones
            && !(about.nlink() == 1
                && about.len() > 0
                && large_files.prefers_patch([&source, &copy], is_running)?);

        // Its other names may stand for other files by now.
        if about.nlink() > 1 || clones && about.len() > 0 {
            large_files.forget(&node.path);
            tree::remove_at(&level.directory, name)?;
            let old = std::mem::replace(&mut copy, open()?);
            if self.mirror.replaced.len() < MAX_REPLACED {
                self.mirror.replaced.push(old);
            }
        }

        // Btrfs, for one, refuses files that are excluded from copy-on-write.
        if clones && rustix::fs::ioctl_ficlone(&copy, &source).is_err() {
            self.mirror.clones = false;
        }
        if !(clones && self.mirror.clones) {
            self.update_content(node, &source, &copy)?;
        }
        copy_attributes(&source, &copy)?;
        Ok(is_proven)
    }

    fn update_content(&mut self, node: &Node, source: &File, copy: &File) -> io::Result<()> {
        let is_running = self.writers == Writers::Running;
        let large_files = &mut self.mirror.large_files;
        let ranges = large_files.begin_update(&node.path, [source, copy], is_running)?;

        let mut step = || {
            self.mirror.follow_changes();
            (self.interrupt)()
        };
        let updated = match &ranges {
            Some(ranges) => differences::patch(source, copy, ranges, &mut step),
            None if is_running => differences::update(source, copy, 1, &mut step),
            None => differences::update(source, copy, *THREADS, &mut step),
        };
        if updated.is_err() {
            let large_files = &mut self.mirror.large_files;
            large_files.put_back(&node.path, ranges.as_deref());
        }
        updated
    }
}

/// Returns whether a later change of the entry will change its stamp.
fn copy_special(level: &Level, name: &OsStr, node: &Node) -> io::Result<bool> {
    let is_proven = file_times::is_settled(&node.about);
    let mut attributes = Attributes::of(&node.about);
    attributes.xattrs = node.xattrs(is_copied)?;
    let (kind, target) = (
        FileType::from_raw_mode(node.about.mode()),
        node.link_target()?,
    );

    tree::remove_at(&level.directory, name)?;
    let special = Special::new(kind, &target, node.about.rdev());
    special.create(&level.directory, name, &attributes, Unsupported::Fail)?;
    Ok(is_proven)
}

fn attributes(file: &File) -> io::Result<Attributes> {
    Attributes::of(&file.metadata()?).with_xattrs(file, is_copied)
}

fn copy_attributes(source: &File, copy: &File) -> io::Result<()> {
    let (wanted, present) = (attributes(source)?, attributes(copy)?);
    if wanted == present {
        return Ok(());
    }

    for (name, _) in &present.xattrs {
        rustix::fs::fremovexattr(copy, name.as_slice())?;
    }
    wanted.set(copy, Unsupported::Fail).map(drop)
}
