//! `COPY`, `ADD` and `WORKDIR`: write a layer straight from the sources, without a container.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufReader};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use skep_image::layer_tar::{Content, Entry, LayerTar};
use skep_proto::image::Digest;
use skep_runtime::bundle::{RootSource, User};

use crate::add;
use crate::ignore::Ignore;
use crate::job::{Job, Outcome, Waiter};
use crate::key::Hasher;
use crate::pattern::WILDCARDS;
use crate::plan::{Copy, Input};
use crate::scratch::Scratch;
use crate::selection::{self, Selection};
use crate::text;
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
        /// Directories that an archive has only as parents. Existing ones keep their metadata.
        implied: BTreeSet<PathBuf>,
        selection: Box<Selection>,
    },
}

/// The entries of one layer. They are listed twice, for the key and for the layer, so that they need not fit in memory.
pub struct Transfer {
    pub items: Vec<Item>,
    /// The files of the earlier steps.
    pub onto: View,
    pub destination: PathBuf,
    pub into_directory: bool,
    pub owner: Option<(u32, u32)>,
    pub mode: Option<u32>,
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
        self.list(&mut |entry| {
            match entry {
                Some(entry) => archive.append(entry)?,
                None => archive.forget_links(),
            }
            waiter.check()
        })
    }

    fn store(&self, job: &Job<'_>) -> io::Result<Outcome> {
        if self.items.is_empty() {
            return Ok(Outcome::default());
        }
        job.cached(self.key(&job.waiter)?, &mut || {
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
        if self.items.len() > 1 && !into_directory {
            return Err(io::Error::other(
                "there are several sources, so the destination must end with /",
            ));
        }
        let mut walk = Walk {
            transfer: self,
            sink,
            directories: BTreeSet::new(),
        };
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
                } => walk.tree(root, &destination, *owner, implied, selection)?,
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
            if existing.as_ref().is_some_and(|it| !it.is_directory()) {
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
        } else if existing.is_some_and(Found::is_directory) {
            let path = entry.path.display();
            let reason = format!("cannot replace the directory {path} with a file");
            return Err(io::Error::other(reason));
        }
        entry.owner = self.transfer.owner.unwrap_or(entry.owner);
        if !matches!(entry.content, Content::Symlink(_)) {
            entry.mode = self.transfer.mode.unwrap_or(entry.mode);
        }
        (self.sink)(Some(&entry))
    }

    fn tree(
        &mut self,
        root: &Found,
        destination: &Path,
        owner: Option<(u32, u32)>,
        implied: &BTreeSet<PathBuf>,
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
                if linked.is_some() || implied.contains(&source.path) {
                    let path = linked.map_or(path, |it| it.path);
                    let existing = self.directory(&path)?;
                    pending.push((source, path, existing));
                    continue;
                }
                if let Some(mut entry) = source.entry(&path)? {
                    entry.owner = owner.unwrap_or(entry.owner);
                    self.add(entry, existing.as_ref())?;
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

/// The files that a step reads: those of a stage or an image, or the context.
pub struct Files {
    pub view: View,
    /// The name of the stage or image.
    pub from: Option<String>,
}

impl Files {
    /// Returns a path relative to the root.
    fn clean(&self, path: &str) -> io::Result<String> {
        match text::clean(path) {
            (_, true) if self.from.is_none() => Err(io::Error::other(format!(
                "{path} is outside the build context"
            ))),
            (path, _) => Ok(path),
        }
    }

    /// Returns the file at a path without wildcards.
    pub fn find(&self, path: &str) -> io::Result<Found> {
        let found = self.view.find(Path::new(&self.clean(path)?))?;
        found.ok_or_else(|| {
            io::Error::other(match &self.from {
                Some(from) => format!("{path} does not exist in {from}"),
                None => format!(
                    "{path} is not in the build context: it is missing, excluded by .dockerignore, or a link that \
                     leads out of the context"
                ),
            })
        })
    }

    /// Returns the files at a path, each with the name by which it was found. Wildcards may match nothing.
    fn select(&self, path: &str) -> io::Result<Vec<(PathBuf, Found)>> {
        let clean = self.clean(path)?;
        if !clean.contains(WILDCARDS) || self.view.find(Path::new(&clean))?.is_some() {
            return Ok(vec![(clean.into(), self.find(path)?)]);
        }
        let mut selected = Vec::new();
        for path in self.view.matches(&clean)? {
            selected.extend(self.view.find(&path)?.map(|found| (path, found)));
        }
        Ok(selected)
    }

    /// Returns the files at a path with their parent directories, or with those after `/./`.
    fn with_parents(&self, path: &str) -> io::Result<Option<Item>> {
        let (base, pattern) = path.split_once("/./").unwrap_or(("", path));
        let (root, pattern) = (self.find(base)?, self.clean(pattern)?);
        let only = selection::matches(&root, &pattern)?;
        if only.is_empty() && !pattern.contains(WILDCARDS) {
            self.find(path)?;
            return Err(io::Error::other(format!(
                "{path} is below a link, which --parents does not follow"
            )));
        }
        Ok((!only.is_empty()).then(|| Item::Tree {
            root,
            owner: self.from.is_none().then_some((0, 0)),
            implied: BTreeSet::new(),
            selection: Box::new(Selection {
                only: Some(only),
                ..Selection::default()
            }),
        }))
    }

    /// Returns a file as an item. Those of the context belong to root.
    pub fn item(&self, name: &Path, found: Found) -> io::Result<Option<Item>> {
        let owner = self.from.is_none().then_some((0, 0));
        if found.is_directory() {
            return Ok(Some(tree(found, owner, Vec::new())));
        }
        Ok(found.entry(name)?.map(|entry| {
            let owner = owner.unwrap_or(entry.owner);
            Item::File(Entry { owner, ..entry })
        }))
    }
}

fn tree(root: Found, owner: Option<(u32, u32)>, implied: Vec<Vec<u8>>) -> Item {
    let absolute = |path| Path::new("/").join(OsString::from_vec(path));
    let implied = implied.into_iter().map(absolute).collect();
    Item::Tree {
        root,
        owner,
        implied,
        selection: Box::default(),
    }
}

/// Returns the item without the excluded files. A single file is matched by its name.
fn without(exclude: &Ignore, mut item: Item) -> Option<Item> {
    match &mut item {
        Item::Tree { selection, .. } => selection.exclude = exclude.clone(),
        Item::File(entry) if exclude.excludes(&entry.path.file_name()?.to_string_lossy()) => {
            return None;
        }
        Item::File(_) => {}
    }
    Some(item)
}

pub fn copy(job: &Job<'_>, copy: &Copy, files: &Files, onto: View) -> io::Result<Outcome> {
    let (mut items, mut temporary) = (Vec::new(), Vec::new());
    for input in &copy.inputs {
        match input {
            Input::Text(name, text) => {
                let content = Content::Bytes(text.clone().into_bytes());
                items.push(Item::File(Entry::new(name.into(), content, 0o644, now())));
            }
            Input::Url(url, checksum) => {
                let scratch = Scratch::new(&job.scratch())?;
                let entry = add::download(url, *checksum, scratch.path(), &job.waiter)?;
                items.push(Item::File(entry));
                temporary.push(scratch);
            }
            Input::Path(path) if copy.parents => items.extend(files.with_parents(path)?),
            Input::Path(path) => {
                for (name, found) in files.select(path)? {
                    let archive = found.regular_file().filter(|_| copy.unpacks);
                    let unpacked = archive.map(|it| add::unpack(it, &name, &job.scratch()));
                    let Some((scratch, implied)) = unpacked.transpose()?.flatten() else {
                        items.extend(files.item(&name, found)?);
                        continue;
                    };
                    let root = View(vec![scratch.path().to_owned()]).root();
                    items.push(tree(root, None, implied));
                    temporary.push(scratch);
                }
            }
        }
    }
    if !copy.exclude.is_empty() {
        let exclude = Ignore::parse("--exclude", copy.exclude.join("\n").as_bytes());
        let exclude = exclude.map_err(io::Error::other)?;
        items = Vec::from_iter(items.into_iter().filter_map(|it| without(&exclude, it)));
    }
    let transfer = Transfer {
        owner: copy
            .chown
            .as_deref()
            .map(|it| owner(&onto, it))
            .transpose()?,
        onto: if copy.link { View::default() } else { onto },
        into_directory: copy.into_directory || copy.parents,
        mode: copy.chmod,
        ..Transfer::plain(items, &copy.destination)
    };
    transfer.store(job)
}

/// Creates a working directory for `user`, if it is missing.
pub fn workdir(job: &Job<'_>, path: &str, user: &str, onto: View) -> io::Result<Outcome> {
    if onto
        .find(Path::new(path))?
        .is_some_and(|it| it.is_directory())
    {
        return Ok(Outcome::default());
    }
    let nothing = tree(View::default().root(), None, Vec::new());
    let transfer = Transfer {
        owner: Some(user)
            .filter(|it| !it.is_empty())
            .map(|it| owner(&onto, it))
            .transpose()?,
        onto,
        ..Transfer::plain(vec![nothing], path)
    };
    transfer.store(job)
}

/// Resolves `USER[:GROUP]`. A number without a group is also the group's.
fn owner(view: &View, wanted: &str) -> io::Result<(u32, u32)> {
    if let Ok(id) = wanted.parse() {
        return Ok((id, id));
    }
    let user = user(view, wanted)?.0;
    Ok((user.uid, user.gid))
}

/// Resolves `USER[:GROUP]` from the files of an image. Also returns the home directory.
pub fn user(view: &View, wanted: &str) -> io::Result<(User, String)> {
    let mut layers = view.0.iter().cloned();
    let root = match layers.next() {
        Some(upper) => RootSource::Overlay {
            upper,
            lower: layers.collect(),
            work: PathBuf::new(),
        },
        None => RootSource::Directory(PathBuf::new()),
    };
    // Every image has root, with or without /etc/passwd.
    let named = wanted
        .split(':')
        .map(|it| if it == "root" { "0" } else { it });
    User::find(&root, &named.collect::<Vec<_>>().join(":")).map_err(io::Error::other)
}
