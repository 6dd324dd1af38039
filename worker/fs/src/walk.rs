//! Visits a tree, depth first and in the order of the names.
//!
//! A container may change the tree meanwhile. Each entry is opened once, without following a link, and then only used
//! through that descriptor, so nothing outside the tree is read.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::attributes::{Xattrs, xattrs_behind};
use crate::{error_at, system};

/// A file of any type in a tree.
#[derive(Debug)]
pub struct Node {
    /// Relative to the top of the tree, whose own path is empty.
    pub path: PathBuf,
    /// The number of names in the path.
    pub depth: usize,
    /// Its metadata.
    pub about: Metadata,
    /// Whether a file system is mounted there.
    pub is_mount: bool,
    /// An `O_PATH` descriptor; [`Self::open`] gives one to read from.
    pub handle: File,
    is_skipped: Cell<bool>,
    selected: RefCell<Option<Vec<OsString>>>,
}

/// Why a [`Node`] is visited. It is exhaustive, so that no copy ignores a kind of visit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Visit<'a> {
    /// A directory, before its content.
    Enter,
    /// A directory, after its content.
    Leave,
    /// A regular file.
    File,
    /// Another name of the node that was visited at this path.
    Link(&'a Path),
    /// A symbolic link, device, FIFO or socket.
    Special,
}

/// Receives the nodes of a tree.
pub type Visitor<'a> = dyn FnMut(&Node, Visit<'_>) -> io::Result<()> + 'a;

/// Returns the path of an open file, which stays valid if the file is renamed.
pub fn by_descriptor(file: impl AsFd) -> PathBuf {
    system::path_of(file.as_fd())
}

impl Node {
    /// Opens the top of a tree, which is `name` in `directory` or, with `.`, the directory itself.
    ///
    /// # Errors
    /// Fails if it does not exist.
    pub fn at(directory: impl AsFd, name: impl AsRef<OsStr>) -> io::Result<Self> {
        let (handle, about, is_mount) = system::open_node(directory.as_fd(), name.as_ref())?;
        Ok(Self {
            path: PathBuf::new(),
            depth: 0,
            about,
            is_mount,
            handle,
            is_skipped: Cell::new(false),
            selected: RefCell::default(),
        })
    }

    /// Opens a directory as the top of a tree. Links in `path` are followed.
    ///
    /// # Errors
    /// Fails if it is no directory.
    pub fn directory(path: &Path) -> io::Result<Self> {
        Self::at(File::open(path)?, ".")
    }

    /// Opens the very file or directory that was examined, which its name may no longer be.
    ///
    /// # Errors
    /// Fails if it cannot be read.
    pub fn open(&self) -> io::Result<File> {
        File::open(by_descriptor(&self.handle))
    }

    /// Returns the target of a symbolic link, and nothing for other types.
    ///
    /// # Errors
    /// Fails if it cannot be read.
    pub fn link_target(&self) -> io::Result<Vec<u8>> {
        if !self.about.is_symlink() {
            return Ok(Vec::new());
        }
        system::link_target(&self.handle)
    }

    /// Returns the extended attributes that `keep` selects by name. Those of a symbolic link are its own.
    ///
    /// # Errors
    /// Fails if one cannot be read.
    pub fn xattrs(&self, keep: fn(&[u8]) -> bool) -> io::Result<Xattrs> {
        xattrs_behind(&by_descriptor(&self.handle), keep)
    }

    /// Returns the last name of its path.
    pub fn name(&self) -> &OsStr {
        self.path.file_name().unwrap_or_default()
    }

    /// Returns its path in a tree whose top is called `top`.
    pub fn path_below(&self, top: &Path) -> PathBuf {
        if self.depth == 0 {
            return top.to_owned();
        }
        top.join(&self.path)
    }

    /// During [`Visit::Enter`], leaves out the directory's content and its [`Visit::Leave`].
    pub fn skip_content(&self) {
        self.is_skipped.set(true);
    }

    /// During [`Visit::Enter`], has only these entries of the directory visited, as far as they exist.
    pub fn select_content(&self, names: Vec<OsString>) {
        self.selected.replace(Some(names));
    }

    /// Visits this node and all below it. Returns the number of entries that were removed before their turn.
    ///
    /// # Errors
    /// The first one, with the path of its node below `shown`.
    pub fn walk(self, shown: &Path, visitor: &mut Visitor<'_>) -> io::Result<u64> {
        let mut walk = Walk {
            shown,
            visitor,
            links: HashMap::new(),
            levels: Vec::new(),
        };
        walk.visit(self)?;
        let mut vanished = 0;
        while let Some((parent, names)) = walk.levels.last_mut() {
            let Some(name) = names.pop() else {
                walk.leave()?;
                continue;
            };
            let (path, depth) = (parent.path.join(&name), parent.depth + 1);
            match Self::at(&parent.handle, name) {
                Ok(node) => walk.visit(Self {
                    path,
                    depth,
                    ..node
                })?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => vanished += 1,
                Err(error) => return Err(error_at(&shown.join(path), &error)),
            }
        }
        Ok(vanished)
    }

    /// Adds up `size` over the regular files of the tree, each once, as far as the tree can be read.
    pub fn total(self, size: fn(&Metadata) -> u64) -> u64 {
        let mut sum = 0_u64;
        let _ = self.walk(Path::new(""), &mut |node, visit| {
            if visit == Visit::File {
                sum = sum.saturating_add(size(&node.about));
            }
            Ok(())
        });
        sum
    }
}

/// The device, inode number and creation time of a file. The time tells it from a later file that reuses the number.
type Identity = (u64, u64, (i64, i64));

/// Where the file system has no creation times, the time of the last change stands in. A file that changes during the walk
/// may then be copied twice, but never gets the content of another.
fn identity(node: &Node) -> Identity {
    let about = &node.about;
    let created = system::created(&node.handle);
    let time = created.unwrap_or((about.ctime(), about.ctime_nsec()));
    (about.dev(), about.ino(), time)
}

struct Walk<'a, 'v> {
    shown: &'a Path,
    visitor: &'a mut Visitor<'v>,
    /// The first path of each file with several.
    links: HashMap<Identity, PathBuf>,
    /// The directories that have been entered, each with its remaining names, the last one first.
    levels: Vec<(Node, Vec<OsString>)>,
}

impl Walk<'_, '_> {
    fn visit(&mut self, node: Node) -> io::Result<()> {
        let names = self.visit_and_list(&node);
        let names = names.map_err(|error| error_at(&node.path_below(self.shown), &error))?;
        self.levels.extend(names.map(|names| (node, names)));
        Ok(())
    }

    fn visit_and_list(&mut self, node: &Node) -> io::Result<Option<Vec<OsString>>> {
        let about = &node.about;
        if about.is_dir() {
            (self.visitor)(node, Visit::Enter)?;
            return (!node.is_skipped.get()).then(|| list(node)).transpose();
        }
        let mut visit = if about.is_file() {
            Visit::File
        } else {
            Visit::Special
        };
        // The content of a mount may be left out, and then no other name must link to it.
        if about.nlink() > 1 && !node.is_mount {
            let first = self.links.entry(identity(node));
            let first = first.or_insert_with(|| node.path.clone());
            if *first != node.path {
                visit = Visit::Link(first);
            }
        }
        (self.visitor)(node, visit).map(|()| None)
    }

    fn leave(&mut self) -> io::Result<()> {
        let Some((node, _)) = self.levels.pop() else {
            return Ok(());
        };
        (self.visitor)(&node, Visit::Leave)
            .map_err(|error| error_at(&node.path_below(self.shown), &error))
    }
}

fn list(directory: &Node) -> io::Result<Vec<OsString>> {
    let read = || -> io::Result<Vec<OsString>> {
        let entries = fs::read_dir(by_descriptor(&directory.handle))?;
        entries.map(|entry| Ok(entry?.file_name())).collect()
    };
    let mut names = directory.selected.take().map_or_else(read, Ok)?;
    names.sort_unstable_by(|one, other| other.cmp(one));
    Ok(names)
}
