//! Reads layers, or a context, as one file system without mounting it. No path leads out of it: `..` and the targets of
//! links are resolved as in a container.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};

use skep_fs::layers;
use skep_image::layer_tar::{Entry, is_whiteout};

use crate::pattern::{self, Star, WILDCARDS};

/// Directories that do not change, the topmost first.
#[derive(Clone, Debug, Default)]
pub struct View(pub Vec<PathBuf>);

/// A file in a [`View`].
#[derive(Clone, Debug)]
pub struct Found {
    /// Its absolute path in the view, without links.
    pub path: PathBuf,
    /// Its path on this machine and its metadata. The root has none.
    pub file: Option<(PathBuf, Metadata)>,
    /// The layers in which it is a visible directory.
    layers: Vec<PathBuf>,
}

impl View {
    pub fn root(&self) -> Found {
        Found {
            path: "/".into(),
            file: None,
            layers: self.0.clone(),
        }
    }

    /// Follows the links of a path, whose end need not exist.
    pub fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let resolved = layers::resolve(&self.0, path, &|_| false);
        Ok(resolved
            .map_err(crate::scratch::cannot("resolve", path))?
            .path)
    }

    /// Returns the file at a path, following all links.
    pub fn find(&self, path: &Path) -> io::Result<Option<Found>> {
        let mut found = self.root();
        for name in self.resolve(path)?.iter().skip(1) {
            match found.child(name)? {
                Some(child) => found = child,
                None => return Ok(None),
            }
        }
        Ok(Some(found))
    }

    /// Returns the paths that match a clean path with wildcards, in order.
    pub fn matches(&self, pattern: &str) -> io::Result<Vec<PathBuf>> {
        let mut paths = vec![PathBuf::from("/")];
        for name in pattern.split('/') {
            if !name.contains(WILDCARDS) {
                paths.iter_mut().for_each(|path| path.push(name));
                continue;
            }
            let regex = pattern::compile("^", name, Star::Name, "$").map_err(io::Error::other)?;
            for path in std::mem::take(&mut paths) {
                let children = self.find(&path)?.map(|it| it.children()).transpose()?;
                let children = children.unwrap_or_default();
                let names = children.iter().map(Found::name);
                let names = names.filter(|name| regex.is_match(&name.to_string_lossy()));
                paths.extend(names.map(|name| path.join(name)));
            }
        }
        Ok(paths)
    }
}

impl Found {
    pub fn name(&self) -> &OsStr {
        self.path.file_name().unwrap_or_default()
    }

    pub fn is_directory(&self) -> bool {
        self.file.as_ref().is_none_or(|(_, about)| about.is_dir())
    }

    /// Returns its path on this machine if it is a regular file.
    pub fn regular_file(&self) -> Option<&Path> {
        let file = self.file.as_ref().filter(|(_, about)| about.is_file());
        file.map(|(path, _)| path.as_path())
    }

    /// Returns its path on this machine if it is a directory that a single layer has.
    pub fn single_directory(&self) -> Option<PathBuf> {
        let [only] = self.layers.as_slice() else {
            return None;
        };
        Some(only.join(self.path.strip_prefix("/").ok()?))
    }

    /// Describes it as the entry `path` of a layer.
    pub fn entry(&self, path: &Path) -> io::Result<Option<Entry>> {
        let file = self.file.as_ref();
        file.map_or(Ok(None), |(source, about)| {
            Entry::read(source, about, path.to_owned())
        })
    }

    /// Returns a file of this directory, without following a link.
    pub fn child(&self, name: &OsStr) -> io::Result<Option<Self>> {
        let path = self.path.join(name);
        let relative = path.trim_prefix("/");
        for layer in &self.layers {
            let source = layer.join(relative);
            let about = match fs::symlink_metadata(&source) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Ok(about) if is_whiteout(&about) => break,
                about => about.map_err(crate::scratch::cannot("read", &path))?,
            };
            let layers = match about.is_dir() {
                true => layers::merged_at(&self.layers.iter().collect::<Vec<_>>(), relative)?,
                false => Vec::new(),
            };
            return Ok(Some(Self {
                layers: layers.into_iter().cloned().collect(),
                file: Some((source, about)),
                path,
            }));
        }
        Ok(None)
    }

    /// Returns the files of this directory, by name.
    pub fn children(&self) -> io::Result<Vec<Self>> {
        let relative = self.path.trim_prefix("/");
        let mut names = BTreeSet::new();
        for layer in &self.layers {
            for entry in fs::read_dir(layer.join(relative))? {
                names.insert(entry?.file_name());
            }
        }
        let children = names.iter().map(|name| self.child(name));
        children.filter_map(Result::transpose).collect()
    }
}
