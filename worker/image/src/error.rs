//! Image errors, worded so that the user knows what to do next.

use std::io;
use std::path::Path;

use skep_proto::image::Digest;

use super::unpack::UnpackError;
use skep_fs::disk_space;

/// Why an image cannot be stored or used.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// An image lacks the platform that a user has chosen.
    #[error("the image is not available for {platform}; it has {found}")]
    OtherPlatform {
        /// The chosen one.
        platform: String,
        /// Those that it has.
        found: String,
    },
    /// A file system operation failed.
    #[error("cannot {act} {object}: {source}")]
    Files {
        /// The operation.
        act: &'static str,
        /// The path.
        object: String,
        /// The OS error.
        source: io::Error,
    },
    /// Another daemon uses the store.
    #[error("the image store {0} is in use by another daemon: give each its own --data-root")]
    InUse(String),
    /// The stream could not be read to its end.
    #[error("cannot read {what}: {source}")]
    Read {
        /// Which stream.
        what: String,
        /// The read error.
        source: io::Error,
    },
    /// Content does not match its digest.
    #[error("{what} is damaged or forged: its content has digest {found}, expected {expected}")]
    WrongDigest {
        /// What was read.
        what: String,
        /// The expected digest.
        expected: Digest,
        /// The actual digest.
        found: Digest,
    },
    /// The size differs from the descriptor's.
    #[error("{what} has {found} bytes, not {expected}")]
    WrongSize {
        /// What was read.
        what: String,
        /// The size in the descriptor.
        expected: u64,
        /// Bytes received, counted up to the first excess byte.
        found: u64,
    },
    /// A stream that cannot be unpacked.
    #[error("cannot unpack {what}: {source}")]
    Unpack {
        /// Which stream.
        what: String,
        /// The cause.
        source: UnpackError,
    },
    /// A tar archive without images in it.
    #[error(
        "this archive contains no image: it has neither index.json (an OCI layout) nor manifest.json (docker \
         save); to create an image of a root file system, use image import"
    )]
    NoManifest,
    /// An archive or image with a part missing.
    #[error("{what} is missing from {place}: it was saved incompletely")]
    Missing {
        /// The part.
        what: String,
        /// Where it should be.
        place: String,
    },
    /// An invalid document.
    #[error("{what} is invalid: {reason}")]
    Malformed {
        /// The document.
        what: String,
        /// What is wrong with it.
        reason: String,
    },
    /// An image for other platforms only.
    #[error("{what} has no image for linux/{architecture}; it has {found}")]
    NoPlatform {
        /// The index.
        what: String,
        /// This machine's architecture.
        architecture: &'static str,
        /// The available platforms.
        found: String,
    },
    /// The image is not on this node.
    #[error("image {0} is not on this node")]
    Absent(Digest),
    /// Tasks or standalone containers use the image.
    #[error("image {image} is used by {}", users(.tasks))]
    Used {
        /// The image.
        image: Digest,
        /// Their ids.
        tasks: String,
    },
    /// The image is built into the daemon.
    #[error("image {0} is built into skep and cannot be removed")]
    BuiltIn(Digest),
    /// The disk is full.
    #[error(
        "there is no room for {what} in {place}: {source}; free disk space there, for example with: skep image prune"
    )]
    Full {
        /// What was being stored, with its size.
        what: String,
        /// The store's path and free space.
        place: String,
        /// The operation that failed.
        source: Box<ImageError>,
    },
    /// No source provided the blob.
    #[error("cannot fetch {what}: {source}")]
    Fetch {
        /// The blob.
        what: String,
        /// The error of the last attempt.
        source: io::Error,
    },
    /// A blocking task of the store ended early.
    #[error("cannot {act}: the daemon is shutting down")]
    Ending {
        /// The interrupted operation.
        act: &'static str,
    },
}

impl ImageError {
    /// Returns whether the store's file system is full.
    pub(super) fn is_full(&self) -> bool {
        match self {
            Self::Files { source, .. } => disk_space::is_full(source.kind()),
            Self::Unpack { source, .. } => matches!(source, UnpackError::Full(_)),
            Self::Full { .. } => true,
            _ => false,
        }
    }

    /// Returns whether the decompressor needs more memory than it was given.
    pub(super) fn is_wide(&self) -> bool {
        let Self::Unpack { source, .. } = self else {
            return false;
        };
        matches!(source, UnpackError::Wide(_))
    }

    /// Returns whether the error is transient, so that a later retry may succeed.
    pub fn passes(&self) -> bool {
        matches!(self, Self::Fetch { source, .. } if !super::retry::is_final(source))
    }

    /// Returns whether different credentials may help.
    pub fn wants_login(&self) -> bool {
        let refused = io::ErrorKind::PermissionDenied;
        matches!(self, Self::Fetch { source, .. } if source.kind() == refused)
    }
}

/// Adds the operation and the path to a file system error.
pub(super) trait IoContext<T> {
    fn doing(self, act: &'static str, object: &Path) -> Result<T, ImageError>;
}

impl<T, E: Into<io::Error>> IoContext<T> for Result<T, E> {
    fn doing(self, act: &'static str, object: &Path) -> Result<T, ImageError> {
        self.map_err(|error| ImageError::Files {
            act,
            object: object.display().to_string(),
            source: error.into(),
        })
    }
}

/// Returns the error for an invalid document.
pub(super) fn malformed(what: impl Into<String>, reason: impl ToString) -> ImageError {
    ImageError::Malformed {
        what: what.into(),
        reason: reason.to_string(),
    }
}

impl ImageError {
    /// Whether only standalone containers keep an image from being removed.
    pub fn is_used_by_standalone(&self) -> bool {
        matches!(self, Self::Used { tasks, .. } if are_standalone(tasks))
    }
}

fn are_standalone(ids: &str) -> bool {
    let is_standalone = |id: &str| id.parse().is_ok_and(skep_proto::ids::TaskId::is_standalone);
    ids.split(", ").all(is_standalone)
}

fn users(ids: &str) -> String {
    match are_standalone(ids) {
        true => format!(
            "container {ids}: remove it first, or remove only the image's names with --force"
        ),
        false => format!("task {ids}: remove the service first"),
    }
}
