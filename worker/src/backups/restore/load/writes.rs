//! Finds out where a load has written. Its exit code does not say that the data is in the new copies. Blocks.

use std::collections::HashSet;
use std::fs::Metadata;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use skep_fs::walk::{Node, Visit};
use skep_runtime::runtime::Container;

use crate::backups::BackupError;
use crate::volumes::transfer::mirror::open_tree;

/// Directories and extensions of files that a load may leave anywhere.
const SCRATCH: [&str; 8] = [
    "tmp",
    "run",
    "log",
    "logs",
    "pid",
    "cache",
    ".cache",
    "__pycache__",
];
/// A database may compress its data to this fraction of the dump. Less is taken for a status file or the like.
const MAX_COMPRESSION: u64 = 20;

/// A stamp for each file in the new copies, which changes with each write. That needs no clock, which on a share is
/// that of the server.
#[derive(Default)]
pub(super) struct Content(HashSet<u64>);

impl Content {
    pub(super) fn has_writes_since(&self, before: &Self) -> bool {
        !self.0.is_subset(&before.0)
    }
}

fn changed(about: &Metadata) -> (i64, i64) {
    (about.ctime(), about.ctime_nsec())
}

fn each_file(top: &Path, visitor: &mut dyn FnMut(&Node)) -> io::Result<()> {
    let mut on_entry = |node: &Node, visit: Visit<'_>| {
        if visit == Visit::File && node.about.len() > 0 {
            visitor(node);
        }
        Ok(())
    };
    open_tree(top)?.walk(top, &mut on_entry).map(drop)
}

pub(super) fn content(copies: &[PathBuf]) -> Result<Content, BackupError> {
    let mut content = Content::default();
    for copy in copies {
        let walked = each_file(copy, &mut |file| {
            let mut hasher = DefaultHasher::new();
            let size = file.about.len();
            (copy, &file.path, size, changed(&file.about)).hash(&mut hasher);
            content.0.insert(hasher.finish());
        });
        walked.map_err(|error| BackupError::files("read", copy, &error))?;
    }
    Ok(content)
}

/// A directory that ends with its task.
pub(super) struct Discarded {
    on_node: PathBuf,
    in_task: PathBuf,
}

impl Discarded {
    /// A tmpfs goes when the container exits, and the others when the task is removed.
    pub(super) fn exists(&self) -> bool {
        self.on_node.is_dir()
    }
}

/// Returns the writable layer of a container, its anonymous volumes and its tmpfs mounts.
pub(super) fn discarded(
    container: &Container,
    layer: PathBuf,
    copies: &[PathBuf],
) -> Vec<Discarded> {
    let resolve = |path: &PathBuf| path.canonicalize().unwrap_or_else(|_| path.clone());
    let copies = Vec::from_iter(copies.iter().map(resolve));
    let writable = container
        .mounts()
        .iter()
        .filter(|mount| !mount.options.iter().any(|option| option == "ro"));
    let mounts = writable.filter_map(|mount| {
        let on_node = match &mount.source {
            Some(source) => resolve(source),
            None => format!("/proc/{}/root{}", container.pid()?, mount.target.display()).into(),
        };
        let is_copy = copies.iter().any(|copy| on_node.starts_with(copy));
        (!is_copy && on_node.is_dir()).then(|| Discarded {
            on_node,
            in_task: mount.target.clone(),
        })
    });
    mounts
        .chain([Discarded {
            on_node: layer,
            in_task: "/".into(),
        }])
        .collect()
}

/// Fails if a part of the dump has gone to these directories since the file `marker` was created.
pub(super) fn check_none_in(
    directories: &[Discarded],
    marker: &Path,
    dump_bytes: u64,
) -> Result<(), BackupError> {
    let marked = marker
        .metadata()
        .map_err(|error| BackupError::files("read", marker, &error))?;
    let mut total = 0_u64;
    let mut largest = (0, PathBuf::new());
    for directory in directories {
        let unreadable = |error: io::Error| BackupError::files("read", &directory.on_node, &error);
        let device = directory.on_node.metadata().map_err(unreadable)?.dev();
        let walked = each_file(&directory.on_node, &mut |file| {
            let path = directory.in_task.join(&file.path);
            let is_scratch = path
                .iter()
                .chain(path.extension())
                .any(|part| SCRATCH.iter().any(|name| part == *name));
            // A volume may be mounted inside a tmpfs.
            if is_scratch || file.about.dev() != device || changed(&file.about) < changed(&marked) {
                return;
            }
            total = total.saturating_add(file.about.len());
            if file.about.len() > largest.0 {
                largest = (file.about.len(), path);
            }
        });
        walked.map_err(unreadable)?;
    }

    if total <= dump_bytes / MAX_COMPRESSION {
        return Ok(());
    }
    Err(BackupError::Refused(format!(
        "the load has written to {}, which no volume of the backup holds; keep the data in one of those, or have the load \
         command remove such files",
        largest.1.display()
    )))
}
