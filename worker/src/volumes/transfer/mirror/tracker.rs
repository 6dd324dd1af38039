//! Tracks what changes in a tree from one pass to the next, so that the next visits nothing else.
//!
//! A pass may leave an entry out if an earlier one has proven that nobody had it open for writing, and the kernel has
//! reported nothing about it since.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use skep_fs::walk::Node;

use super::fanotify::{Events, FileId};
use super::hashes;

/// A step of a pass causes a few events itself, and the kernel queues 16,384.
const STEPS_PER_DRAIN: u32 = 64;
/// Limits the memory for names that come and go during a long pass.
const MAX_CHANGES: usize = 500_000;

/// An entry to visit, and what to visit below it.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) is_whole: bool,
    pub(super) entries: BTreeMap<OsString, Changes>,
}

impl Changes {
    fn add(&mut self, path: &Path, count: &mut usize) -> &mut Self {
        path.iter().fold(self, |changes, name| {
            changes.entries.entry(name.to_owned()).or_insert_with(|| {
                *count += 1;
                Self::default()
            })
        })
    }

    fn list(&self, path: PathBuf, paths: &mut Vec<PathBuf>) {
        for (name, changes) in &self.entries {
            changes.list(path.join(name), paths);
        }
        paths.push(path);
    }

    fn merge(&mut self, other: Self) {
        self.is_whole |= other.is_whole;
        for (name, changes) in other.entries {
            self.entries.entry(name).or_default().merge(changes);
        }
    }
}

#[derive(Debug)]
pub(super) struct Tracker {
    events: Events,
    /// Where the passes have seen each file.
    paths: HashMap<FileId, Vec<PathBuf>>,
    /// The other files with events in this pass, which may yet come to them.
    unseen: HashSet<FileId>,
    changes: Changes,
    /// The entries that events have added to `changes`.
    count: usize,
    steps: u32,
}

impl Tracker {
    pub(super) fn start(source: &Path) -> io::Result<Self> {
        let top = Node::directory(source)?.open()?;
        if !hashes::is_supported(&top) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(Self {
            events: Events::watch(&top)?,
            paths: HashMap::new(),
            unseen: HashSet::new(),
            changes: Changes {
                is_whole: true,
                ..Changes::default()
            },
            count: 0,
            steps: 0,
        })
    }

    /// Has the events of a file lead to this entry, also those from earlier in the pass.
    pub(super) fn register(&mut self, node: &Node) {
        let Ok(file) = FileId::of(&node.handle) else {
            self.changes.is_whole = true;
            return;
        };
        let paths = self
            .paths
            .entry(file)
            .or_insert_with(|| Vec::with_capacity(1));
        if paths.last() != Some(&node.path) {
            paths.push(node.path.clone());
        }
        if self.unseen.contains(&file) {
            self.changes.add(&node.path, &mut self.count);
        }
    }

    /// Has the next pass visit an entry, whatever the kernel reports.
    pub(super) fn revisit(&mut self, path: &Path) {
        self.changes.add(path, &mut 0);
    }

    /// Keeps the kernel's queue short.
    pub(super) fn step(&mut self) {
        self.steps = self.steps.wrapping_add(1);
        if self.steps.is_multiple_of(STEPS_PER_DRAIN) {
            self.drain();
        }
    }

    fn drain(&mut self) {
        let drained = self.events.drain(&mut |file, name| {
            if self.changes.is_whole {
                return;
            }
            let paths = self.paths.get(&file);
            if paths.is_none() && name.is_none() {
                self.unseen.insert(file);
            }
            for path in paths.into_iter().flatten() {
                let changes = self.changes.add(path, &mut self.count);
                if let Some(name) = name {
                    changes.add(Path::new(name), &mut self.count).is_whole = true;
                }
            }
        });
        self.changes.is_whole |= drained.is_err() || self.count + self.unseen.len() > MAX_CHANGES;
    }

    /// Returns how many entries have changed since the last pass began.
    pub(super) fn backlog(&mut self) -> usize {
        self.drain();
        if self.changes.is_whole {
            usize::MAX
        } else {
            self.count
        }
    }

    /// Returns the entries that may have changed since the last pass began, and their directories. `None` stands for all.
    pub(super) fn pending(&mut self) -> Option<Vec<PathBuf>> {
        self.drain();
        let mut paths = Vec::new();
        self.changes.list(PathBuf::new(), &mut paths);
        (!self.changes.is_whole).then_some(paths)
    }

    /// Returns what a pass that starts now has to visit.
    pub(super) fn take(&mut self) -> Changes {
        self.drain();
        self.count = 0;
        self.unseen.clear();
        std::mem::take(&mut self.changes)
    }

    /// Takes back the changes of a pass that has failed.
    pub(super) fn put_back(&mut self, changes: Changes) {
        self.changes.merge(changes);
    }
}
