//! Which files of a directory a `COPY` takes: `--exclude` and `--parents`.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use crate::ignore::Ignore;
use crate::pattern::{self, Star, WILDCARDS};
use crate::view::Found;

/// By default, all files.
#[derive(Clone, Default)]
pub struct Selection {
    pub exclude: Ignore,
    /// If set, only these paths of the view, with what is below and above them.
    pub only: Option<BTreeSet<PathBuf>>,
}

impl Selection {
    /// Returns whether a file below the directory `root` is copied.
    pub fn takes(&self, root: &Path, file: &Found) -> bool {
        let path = file.path.trim_prefix(root);
        let path = path.to_string_lossy();
        // The caller reports a directory that cannot be read.
        let has_taken = || {
            file.children()
                .map_or(true, |all| all.iter().any(|it| self.takes(root, it)))
        };
        if self.exclude.excludes(&path)
            && !(file.is_directory() && self.exclude.has_exceptions_below(&path) && has_taken())
        {
            return false;
        }
        self.only.as_ref().is_none_or(|only| {
            let next = only.range(file.path.clone()..).next();
            next.is_some_and(|it| it.starts_with(&file.path))
                || file.path.ancestors().any(|it| only.contains(it))
        })
    }
}

/// Returns the files below `root` that a clean pattern matches. `**` is any number of directories; no link is followed.
pub fn matches(root: &Found, pattern: &str) -> io::Result<BTreeSet<PathBuf>> {
    let mut found = vec![root.clone()];
    for name in pattern.split('/').filter(|it| !it.is_empty()) {
        let mut directories = std::mem::take(&mut found);
        if name == "**" {
            let mut seen = BTreeSet::new();
            while let Some(next) = directories.pop() {
                if next.is_directory() && seen.insert(next.path.clone()) {
                    directories.extend(next.children()?);
                    found.push(next);
                }
            }
            continue;
        }
        let regex = pattern::compile("^", name, Star::Name, "$").map_err(io::Error::other)?;
        for directory in directories {
            if name.contains(WILDCARDS) {
                let children = directory.children()?.into_iter();
                found.extend(children.filter(|it| regex.is_match(&it.name().to_string_lossy())));
            } else {
                found.extend(directory.child(OsStr::new(name))?);
            }
        }
    }
    Ok(found.into_iter().map(|it| it.path).collect())
}
