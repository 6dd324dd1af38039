//! Secrets and configs: named content with revisions. Pure.
//!
//! Both are files provided to containers. A secret's content is never shown to users or printed, and is sent only to
//! nodes with a task that uses it. A service's reference is pinned to a revision; an in-place revision supersedes the
//! previous one, but a rolling one does not.

use std::fmt;
use std::sync::Arc;

use zeroize::Zeroizing;

use crate::ids::{ConfigId, SecretId};
use crate::spec::TaskSpec;
use crate::time::WallTime;

use std::collections::BTreeMap;

/// Maximum size of a secret: 500 KiB, as in Docker.
pub const MAX_SECRET_BYTES: usize = 500 * 1024;
/// Maximum size of a config: 1,000 KiB, as in Docker.
pub const MAX_CONFIG_BYTES: usize = 1000 * 1024;
/// Number of revisions listed for a file, besides those whose content is still stored.
pub const FILE_REVISIONS_KEPT: usize = 12;

/// Whether a file is a secret or a config.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FileKind {
    /// Its content is never shown.
    Secret,
    /// Its content is shown to users.
    Config,
}

impl FileKind {
    /// Both kinds.
    pub const ALL: [Self; 2] = [Self::Secret, Self::Config];

    /// Returns the maximum content size in bytes.
    pub const fn max_bytes(self) -> usize {
        match self {
            Self::Secret => MAX_SECRET_BYTES,
            Self::Config => MAX_CONFIG_BYTES,
        }
    }

    /// Returns the default path in a container for a file with this name.
    pub fn target(self, name: &str) -> String {
        match self {
            Self::Secret => format!("/run/secrets/{name}"),
            Self::Config => format!("/{name}"),
        }
    }
}

impl fmt::Display for FileKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Secret => "secret",
            Self::Config => "config",
        })
    }
}

/// A secret or a config.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FileId {
    /// A secret.
    Secret(SecretId),
    /// A config.
    Config(ConfigId),
}

impl FileId {
    /// The id of this kind with these bits.
    pub const fn new(kind: FileKind, bits: u128) -> Self {
        match kind {
            FileKind::Secret => Self::Secret(SecretId::new(bits)),
            FileKind::Config => Self::Config(ConfigId::new(bits)),
        }
    }

    /// Which kind it is.
    pub const fn kind(self) -> FileKind {
        match self {
            Self::Secret(_) => FileKind::Secret,
            Self::Config(_) => FileKind::Config,
        }
    }
}

impl From<SecretId> for FileId {
    fn from(id: SecretId) -> Self {
        Self::Secret(id)
    }
}

impl From<ConfigId> for FileId {
    fn from(id: ConfigId) -> Self {
        Self::Config(id)
    }
}

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Secret(id) => id.fmt(f),
            Self::Config(id) => id.fmt(f),
        }
    }
}

impl fmt::Debug for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {self}", self.kind())
    }
}

/// The content of a file. It is shared, never printed, and zeroed when the last reference is dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct Content(Arc<Zeroizing<Vec<u8>>>);

impl Content {
    /// Wraps `bytes`.
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(Arc::new(Zeroizing::new(bytes)))
    }

    /// The bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({} bytes, not shown)", self.0.len())
    }
}

/// The user's spec of a secret or config, without its content.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FileSpec {
    /// Its name, unique among files of the same kind.
    pub name: String,
    /// The user's labels.
    pub labels: BTreeMap<String, String>,
    /// Whether its content is a Go template (`--template-driver golang`), expanded for each task.
    pub template: bool,
}

/// A secret or config as stored in the cluster state. Its contents are stored separately, by revision.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct File {
    /// A random id.
    pub id: FileId,
    /// Log index of the last change.
    pub version: u64,
    /// When it was created.
    pub created: WallTime,
    /// When it last changed.
    pub updated: WallTime,
    /// The user's spec.
    pub spec: FileSpec,
    /// Ascending by number; the last is the newest. Never empty.
    pub revisions: Vec<FileRevision>,
}

/// One revision of a file's content.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileRevision {
    /// The revision number, starting at 1.
    pub number: u64,
    /// When it was created.
    pub at: WallTime,
    /// Its author, as `user@host`; empty if unknown.
    pub by: String,
    /// Bytes of its content.
    pub size: u64,
    /// How it replaces the previous revision.
    pub rotation: Rotation,
    /// A stack deploy made it: a rollback may return to the content before. Any other rotation revokes that.
    pub keeps_previous: bool,
}

/// How new content replaces the previous content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rotation {
    /// The file is replaced in running containers, and their main process then gets the signal, if one is given.
    InPlace {
        /// Such as 1, SIGHUP.
        signal: Option<i32>,
    },
    /// Running containers keep the old content; services that use the file get a rolling update.
    Rolling,
}

impl File {
    /// Number of the newest revision.
    pub fn newest(&self) -> u64 {
        self.revisions.last().map_or(0, |newest| newest.number)
    }

    /// Returns the revision that a reference pinned at `pinned` resolves to: the last of the in-place revisions that
    /// directly follow it, or the newest if `kept` says that this content is gone.
    pub fn resolve(&self, pinned: Option<u64>, kept: impl Fn(u64) -> bool) -> u64 {
        let newest = self.newest();
        let Some(pinned) = pinned else {
            return newest;
        };
        let later = self.revisions.iter().filter(|it| it.number > pinned);
        let in_place = later.take_while(|it| matches!(it.rotation, Rotation::InPlace { .. }));
        let found = in_place.last().map_or(pinned, |it| it.number);
        if kept(found) { found } else { newest }
    }

    /// Whether a rollback may return to the content of `revision`: it is recent, and nothing since has revoked it.
    pub fn restorable(&self, revision: u64) -> bool {
        let recent = self.revisions.iter().rev().take(FILE_REVISIONS_KEPT - 1);
        let mut unrevoked = recent.take_while(|it| it.keeps_previous);
        unrevoked.any(|it| it.number.checked_sub(1) == Some(revision))
    }

    /// Returns the latest revision up to `revision` that has a signal, and that signal.
    pub fn signalled(&self, revision: u64) -> Option<(u64, i32)> {
        let before = self.revisions.iter().rev();
        let mut before = before.filter(|it| it.number <= revision);
        before.find_map(|it| match it.rotation {
            Rotation::InPlace {
                signal: Some(signal),
            } => Some((it.number, signal)),
            _ => None,
        })
    }
}

#[cfg(test)]
#[path = "file_tests.rs"]
mod tests;

/// Returns the files that a task spec references, each with its pinned revision.
pub fn uses(spec: &TaskSpec) -> impl Iterator<Item = (FileId, Option<u64>)> + '_ {
    let secrets = spec.container.secrets.iter();
    let secrets = secrets.map(|used| (FileId::from(used.id), used.revision));
    let configs = spec.container.configs.iter();
    secrets.chain(configs.map(|used| (FileId::from(used.id), used.revision)))
}
