//! Lists the entries of a layer that copies files onto those of earlier steps.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use skep_image::layer_tar::{Content, Entry, LayerTar};
use skep_proto::image::Digest;

use crate::job::{Job, Outcome, Waiter};
use crate::key::{self, Hasher};
use crate::plan::Chmod;
use crate::repeats::Repeats;
use crate::selection::Selection;
use crate::view::{Found, View};

/// Something to copy.
pub enum Item {
    /// A file whose path is the name that it gets in a directory.
    File(Entry),
    /// The contents of a directory.
    Tree {
        root: Found,
        /// Replaces the owners.
        owner: Option<(u32, u32)>,
        /// If it is an archive, the directories that it has only as parents. Existing ones keep their metadata.
        implied: Option<BTreeSet<PathBuf>>,
        selection: Box<Selection>,
    },
}

/// The entries of one layer. They are listed anew for each use, so that they need not fit in memory.
pub struct Transfer {
    pub items: Vec<Item>,
    /// The files of the earlier steps.
    pub onto: View,
    pub destination: PathBuf,
    pub into_directory: bool,
    pub owner: Option<(u32, u32)>,
    pub mode: Option<Chmod>,
    /// Whether a file may replace a directory, and the reverse.
    pub replaces: bool,
    /// Whether the items are the matches of one pattern. As in BuildKit, they may then overwrite each other.
    pub is_one_source: bool,
    /// The destination's own entry, in place of the default for a new directory.
    pub top: Option<Entry>,
}

/// Gets each entry, and `None` between two items.
type Sink<'a> = &'a mut dyn FnMut(Option<&Entry>) -> io::Result<()>;

impl Transfer {
    /// Creates a transfer that changes nothing about its items.
    pub fn plain(items: Vec<Item>, destination: &str) -> Self {
        Self {
            items,
            onto: View::default(),
            destination: destination.into(),
            into_directory: false,
            owner: None,
            mode: None,
            replaces: false,
            is_one_source: false,
            top: None,
        }
    }

    /// Returns the digest of the entries and their content.
    pub fn key(&self, waiter: &Waiter) -> io::Result<Digest> {
        let mut hasher = Hasher::key("files");
        self.list(&mut |entry| {
            waiter.check()?;
            entry.inspect(|entry| hasher.entry(entry));
            if let Some(Content::File { source, .. }) = entry.map(|it| &it.content) {
                let mut file = BufReader::with_capacity(64 << 10, File::open(source)?);
                io::copy(&mut file, &mut hasher)?;
            }
            Ok(())
        })?;
        Ok(hasher.finish())
    }

    pub fn write(&self, archive: &mut LayerTar<'_>, waiter: &Waiter) -> io::Result<()> {
        let mut repeats = Repeats::find(&|each| {
            self.list(&mut |entry| {
                entry.inspect(|entry| each(entry));
                waiter.check()
            })
        })?;
        self.list(&mut |entry| {
            match entry.map(|it| repeats.filter(it)) {
                Some(Some(entry)) => archive.append(entry)?,
                Some(None) => {}
                None => archive.forget_links(),
            }
            waiter.check()
        })
    }

    /// Stores the layer, or finds it in the cache. `below` are the results of the earlier steps that its key includes.
    pub fn store(&self, job: &Job<'_>, below: &[Digest]) -> io::Result<Outcome> {
        if self.items.is_empty() {
            return Ok(Outcome::default());
        }
        job.cached(key::of_copy(self.key(&job.waiter)?, below), &mut || {
            let layer = job
                .store()
                .write_layer(&mut |it| self.write(it, &job.waiter));
            layer.map(Some).map_err(io::Error::other)
        })
    }

    fn list(&self, sink: Sink<'_>) -> io::Result<()> {
        let destination = self.onto.resolve(&self.destination)?;
        let existing = self.onto.find(&destination)?;
        let into_directory = self.into_directory || existing.is_some_and(|it| it.is_directory());
        // A directory as the first source makes the destination one.
        let into_directory =
            into_directory || matches!(self.items.first(), Some(Item::Tree { .. }));
        let overwrite =
            self.is_one_source && self.items.iter().all(|it| matches!(it, Item::File(_)));
        if self.items.len() > 1 && !into_directory && !overwrite {
            return Err(io::Error::other(
                "there are several sources, so the destination must end with /",
            ));
        }
        let mut walk = Walk {
            transfer: self,
            sink,
            directories: BTreeSet::new(),
        };
        if let Some(top) = &self.top {
            walk.add(top.clone(), None)?;
        }
        for item in &self.items {
            (walk.sink)(None)?;
            match item {
                Item::File(entry) if into_directory && entry.path.file_name().is_none() => {
                    let reason = "the source has no file name; add one to the destination";
                    return Err(io::Error::other(reason));
                }
                Item::File(entry) => {
                    let name = entry.path.file_name().filter(|_| into_directory);
                    let path = name.map_or_else(|| destination.clone(), |it| destination.join(it));
                    let parent = walk.directory(path.parent().unwrap_or(&path))?;
                    let existing = child(parent.as_ref(), &path)?;
                    walk.add(
                        Entry {
                            path,
                            ..entry.clone()
                        },
                        existing.as_ref(),
                    )?;
                }
                Item::Tree {
                    root,
                    owner,
                    implied,
                    selection,
                } => walk.tree(root, &destination, *owner, implied.as_ref(), selection)?,
            }
        }
        Ok(())
    }
}

fn child(parent: Option<&Found>, path: &Path) -> io::Result<Option<Found>> {
    let name = path.file_name().unwrap_or_default();
    parent.map_or(Ok(None), |parent| parent.child(name))
}

struct Walk<'a, 's> {
    transfer: &'a Transfer,
    sink: Sink<'s>,
    /// The directories that the layer has so far.
    directories: BTreeSet<PathBuf>,
}

impl Walk<'_, '_> {
    /// Adds a directory and its parents as the earlier steps have them, or else as new ones. Returns the existing one.
    fn directory(&mut self, path: &Path) -> io::Result<Option<Found>> {
        let (mut existing, mut at) = (Some(self.transfer.onto.root()), PathBuf::from("/"));
        for name in path.iter().skip(1) {
            at.push(name);
            existing = child(existing.as_ref(), &at)?;
            if !self.directories.insert(at.clone()) {
                continue;
            }
            if existing.take_if(|it| !it.is_directory()).is_some() && !self.transfer.replaces {
                let reason = format!("{} exists and is not a directory", at.display());
                return Err(io::Error::other(reason));
            }
            let entry = existing.as_ref().map(|it| it.entry(&at)).transpose()?;
            let entry = entry.flatten().unwrap_or_else(|| Entry {
                owner: self.transfer.owner.unwrap_or_default(),
                ..Entry::new(at.clone(), Content::Directory, 0o755, now())
            });
            (self.sink)(Some(&entry))?;
        }
        Ok(existing)
    }

    fn add(&mut self, mut entry: Entry, existing: Option<&Found>) -> io::Result<()> {
        if entry.content == Content::Directory {
            self.directories.insert(entry.path.clone());
        } else if existing.is_some_and(Found::is_directory) && !self.transfer.replaces {
            let path = entry.path.display();
            let reason = format!("cannot replace the directory {path} with a file");
            return Err(io::Error::other(reason));
        } else if self.directories.contains(&entry.path) {
            // It replaces a directory of an earlier source, which a later one has to create again.
            self.directories.retain(|it| !it.starts_with(&entry.path));
        }
        entry.owner = self.transfer.owner.unwrap_or(entry.owner);
        if let Some(mode) = &self.transfer.mode
            && !matches!(entry.content, Content::Symlink(_))
        {
            entry.mode = mode.apply(entry.mode, entry.content == Content::Directory);
        }
        (self.sink)(Some(&entry))
    }

    fn tree(
        &mut self,
        root: &Found,
        destination: &Path,
        owner: Option<(u32, u32)>,
        implied: Option<&BTreeSet<PathBuf>>,
        selection: &Selection,
    ) -> io::Result<()> {
        let existing = self.directory(destination)?;
        let mut pending = vec![(root.clone(), destination.to_owned(), existing)];
        while let Some((directory, destination, parent)) = pending.pop() {
            let children = directory.children()?.into_iter();
            for source in children.filter(|it| selection.takes(&root.path, it)) {
                let path = destination.join(source.name());
                let existing = child(parent.as_ref(), &path)?;
                // A link to a directory stays, as /bin does in a merged /usr.
                let linked = match &existing {
                    Some(it) if source.is_directory() && !it.is_directory() => {
                        self.transfer.onto.find(&path)?.filter(Found::is_directory)
                    }
                    _ => None,
                };
                if linked.is_some() || implied.is_some_and(|it| it.contains(&source.path)) {
                    let path = linked.map_or(path, |it| it.path);
                    let existing = self.directory(&path)?;
                    pending.push((source, path, existing));
                    continue;
                }
                if let Some(mut entry) = source.entry(&path)? {
                    entry.owner = owner.unwrap_or(entry.owner);
                    // A file of an archive may replace a directory.
                    self.add(entry, existing.as_ref().filter(|_| implied.is_none()))?;
                }
                if source.is_directory() {
                    pending.push((source, path, existing));
                }
            }
        }
        Ok(())
    }
}

pub fn now() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or(0)
}
