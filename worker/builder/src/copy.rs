//! `COPY`, `ADD` and `WORKDIR`: write a layer straight from the sources, without a container.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use skep_image::layer_tar::{Content, Entry};
use skep_proto::image::Digest;
use skep_runtime::bundle::{RootSource, User};

use crate::add;
use crate::ignore::Ignore;
use crate::job::{Job, Outcome};
use crate::pattern::WILDCARDS;
use crate::plan::{Copy, Input};
use crate::scratch::Scratch;
use crate::selection::{self, Selection};
use crate::text;
use crate::transfer::{Item, Transfer, now};
use crate::view::{Found, View};

/// The files that a step reads: those of a stage or an image, or the context.
pub struct Files {
    pub view: View,
    /// The name of the stage or image.
    pub from: Option<String>,
}

impl Files {
    /// Returns a path relative to the root, whose parent is the root itself.
    fn clean(&self, path: &str) -> io::Result<String> {
        match text::clean(path) {
            (inside, true) if self.from.is_none() && !self.has(&inside)? => Err(io::Error::other(
                format!("{path} is outside the build context"),
            )),
            (path, _) => Ok(path),
        }
    }

    fn has(&self, pattern: &str) -> io::Result<bool> {
        let paths = self.view.matches(pattern)?;
        Ok(paths
            .iter()
            .any(|it| matches!(self.view.find(it), Ok(Some(_)))))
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
        if !clean.contains(WILDCARDS) {
            return Ok(vec![(clean.into(), self.find(path)?)]);
        }
        let is_literal = self.view.find(Path::new(&clean))?.is_some();
        let matches = match self.view.matches(&clean) {
            Err(_) if is_literal => Vec::new(),
            matches => matches?,
        };
        let mut selected = Vec::new();
        for path in matches {
            selected.extend(self.view.find(&path)?.map(|found| (path, found)));
        }
        // A name such as `[id].js` does not match itself.
        if selected.is_empty() && is_literal {
            selected.push((clean.into(), self.find(path)?));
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
            implied: None,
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
            return Ok(Some(tree(found, owner, None)));
        }
        Ok(found.entry(name)?.map(|entry| {
            let owner = owner.unwrap_or(entry.owner);
            Item::File(Entry { owner, ..entry })
        }))
    }
}

fn tree(root: Found, owner: Option<(u32, u32)>, implied: Option<Vec<Vec<u8>>>) -> Item {
    let absolute = |path| Path::new("/").join(OsString::from_vec(path));
    let implied = implied.map(|it| it.into_iter().map(absolute).collect());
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

/// `below` identifies the results of the earlier steps, whose files are `onto`.
pub fn copy(
    job: &Job<'_>,
    copy: &Copy,
    files: &Files,
    onto: View,
    below: &[Digest],
) -> io::Result<Outcome> {
    let (mut items, mut temporary, mut checkouts) = (Vec::new(), Vec::new(), Vec::new());
    for input in &copy.inputs {
        match input {
            Input::Text(name, text) => {
                let content = Content::Bytes(text.clone().into_bytes());
                items.push(Item::File(Entry::new(name.into(), content, 0o644, now())));
            }
            Input::Url(url, checksum) => {
                job.check_host_network()?;
                let scratch = Scratch::new(&job.scratch())?;
                let entry = add::download(url, *checksum, scratch.path(), &job.waiter)?;
                items.push(Item::File(entry));
                temporary.push(scratch);
            }
            Input::Git(repository) => {
                job.check_host_network()?;
                let checkout = repository.check_out_for(&job.scratch(), &job.waiter)?;
                let root = View(vec![checkout.path().to_owned()]).root();
                items.push(tree(root, Some((0, 0)), None));
                checkouts.push(checkout);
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
                    items.push(tree(root, None, Some(implied)));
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
        onto,
        replaces: copy.link,
        is_one_source: copy.inputs.len() == 1,
        into_directory: copy.into_directory || copy.parents,
        mode: copy.chmod.clone(),
        ..Transfer::plain(items, &copy.destination)
    };
    transfer.store(job, if copy.link { &[] } else { below })
}

/// Creates a working directory for `user`, if it is missing.
pub fn workdir(
    job: &Job<'_>,
    path: &str,
    user: &str,
    onto: View,
    below: &[Digest],
) -> io::Result<Outcome> {
    if onto
        .find(Path::new(path))?
        .is_some_and(|it| it.is_directory())
    {
        return Ok(Outcome::default());
    }
    let nothing = tree(View::default().root(), None, None);
    let transfer = Transfer {
        owner: Some(user)
            .filter(|it| !it.is_empty())
            .map(|it| owner(&onto, it))
            .transpose()?,
        onto,
        ..Transfer::plain(vec![nothing], path)
    };
    transfer.store(job, below)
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
