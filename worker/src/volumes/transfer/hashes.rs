//! Remembers the hash of a file's content for as long as the file provably has not changed.
//!
//! Equal times alone prove nothing. A write in the same tick of the clock keeps them, and so do a write that has begun
//! already and one to a mapped page that is dirty. A hash is therefore kept only if, before the file was read, its change time
//! was in the past and nobody had it open for writing or mapped. Any later write then needs a new descriptor, and sets a new
//! change time. A descriptor may stay open if its process has been frozen since that time, because no write is under way then.

use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;

use aws_lc_rs::digest::{Context, Digest, SHA256};

use super::open_files::OpenFiles;

/// The statfs(2) types that set the change time at the first write to a new mapping: ext2 to ext4, XFS, Btrfs and F2FS.
/// tmpfs does not, and the times of a share may come from a cache.
const SUPPORTED_TYPES: [u32; 4] = [0xEF53, 0x5846_5342, 0x9123_683E, 0xF2F5_2010];

pub(in crate::volumes) fn hash(bytes: &[u8]) -> u128 {
    shorten(&sha256(bytes))
}

pub(super) fn sha256(bytes: &[u8]) -> Digest {
    aws_lc_rs::digest::digest(&SHA256, bytes)
}

pub(super) fn shorten(digest: &Digest) -> u128 {
    u128::from_be_bytes(digest.as_ref().first_chunk().copied().unwrap_or_default())
}

/// A hash of a file's inode, size and times.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Stamp(u128);

/// The SHA-256 over the index and the SHA-256 of each block that is not all zeros.
pub(super) type ContentHash = [u8; 32];

/// The content that a file has for as long as it has a stamp.
#[derive(Default)]
pub(crate) struct FileHashes(HashMap<Stamp, ContentHash>);

impl FileHashes {
    pub(super) fn get(&self, stamp: Stamp) -> Option<ContentHash> {
        self.0.get(&stamp).copied()
    }

    /// Takes over the hash of an unchanged file.
    pub(super) fn keep(&mut self, stamp: Stamp, content: ContentHash) {
        self.0.insert(stamp, content);
    }
}

impl Stamp {
    pub(super) fn of(about: &Metadata) -> Self {
        let identity = [about.dev(), about.ino(), about.len()].map(u64::to_be_bytes);
        let times = [
            about.mtime(),
            about.mtime_nsec(),
            about.ctime(),
            about.ctime_nsec(),
        ]
        .map(i64::to_be_bytes);
        Self(hash(&[identity.concat(), times.concat()].concat()))
    }
}

/// Whether hashes can be kept for the files of this file system.
pub(super) fn is_supported(file: &File) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|about| {
        u32::try_from(about.f_type).is_ok_and(|kind| SUPPORTED_TYPES.contains(&kind))
    })
}

/// Computes the hash of one file while it is read.
pub(super) struct FileHasher {
    /// `None` if the file may change and keep its stamp.
    stamp: Option<Stamp>,
    context: Context,
}

impl FileHasher {
    /// Must be called before the first read of `file`. `about` is its metadata from before this call.
    pub(super) fn start(file: &File, about: &Metadata, open_files: &mut OpenFiles) -> Self {
        let is_stable = is_supported(file) && open_files.is_idle(about);
        Self {
            stamp: is_stable.then(|| Stamp::of(about)),
            context: Context::new(&SHA256),
        }
    }

    /// Adds the SHA-256 of a block that is not all zeros.
    pub(super) fn add(&mut self, index: u64, hash: &Digest) {
        self.context.update(&index.to_be_bytes());
        self.context.update(hash.as_ref());
    }

    /// Returns the hash, and adds it to `hashes` if it may be used again.
    pub(super) fn finish(self, hashes: &mut FileHashes) -> ContentHash {
        let mut content = ContentHash::default();
        content.copy_from_slice(self.context.finish().as_ref());
        if let Some(stamp) = self.stamp {
            hashes.keep(stamp, content);
        }
        content
    }
}
