//! Blobs: files named by the SHA-256 of their content.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use skep_proto::image::Digest;

use super::error::{ImageError, IoContext};
use super::files;
use super::hasher::Hasher;
use super::store::Store;

/// Maximum size of a manifest, an index or a configuration.
pub(super) const MAX_DOCUMENT: u64 = 8 << 20;

/// A blob being written to a temporary file.
pub(super) struct BlobWriter {
    file: File,
    path: PathBuf,
    hasher: Hasher,
    size: u64,
    named: bool,
}

impl BlobWriter {
    pub(super) fn new(store: &Store) -> Result<Self, ImageError> {
        let (file, path) = files::fresh_file(&store.scratch())?;
        Ok(Self {
            file,
            path,
            hasher: Hasher::new(),
            size: 0,
            named: false,
        })
    }

    /// Returns the path of the temporary file.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Renames the file to its digest. The content must already be durable.
    pub(super) fn commit(mut self, store: &Store) -> Result<(Digest, u64), ImageError> {
        let digest = self.hasher.digest();
        commit_blob(store, &self.path, &digest)?;
        self.named = true;
        Ok((digest, self.size))
    }
}

impl Write for BlobWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.hasher.update(bytes.get(..written).unwrap_or_default());
        self.size = self
            .size
            .saturating_add(u64::try_from(written).unwrap_or(u64::MAX));
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for BlobWriter {
    fn drop(&mut self) {
        if !self.named {
            // If this fails, the file is cleaned up at the next start.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Renames a durable, verified file to its blob path.
pub(super) fn commit_blob(store: &Store, from: &Path, digest: &Digest) -> Result<(), ImageError> {
    let path = store.blob_path(digest);
    files::change_name(&path, |path| fs::rename(from, path)).doing("commit the blob", &path)?;
    path.parent().map_or(Ok(()), files::sync_directory)
}

/// SHA-256 and length of a stream.
pub(super) fn hash(reader: &mut impl Read) -> io::Result<(Digest, u64)> {
    let (mut hasher, mut size) = (Hasher::new(), 0_u64);
    let mut buffer = vec![0; 256 << 10];
    loop {
        let read = reader.read(&mut buffer)?;
        let Some(part) = buffer.get(..read).filter(|part| !part.is_empty()) else {
            return Ok((hasher.digest(), size));
        };
        hasher.update(part);
        size = size.saturating_add(u64::try_from(read).unwrap_or(u64::MAX));
    }
}

/// SHA-256 of some bytes.
pub(super) fn digest_of(bytes: &[u8]) -> Digest {
    let mut hasher = Hasher::new();
    hasher.update(bytes);
    hasher.digest()
}

/// Checks a digest.
pub(super) fn expect(what: &str, expected: Digest, found: Digest) -> Result<(), ImageError> {
    if expected == found {
        return Ok(());
    }
    Err(ImageError::WrongDigest {
        what: what.to_owned(),
        expected,
        found,
    })
}

impl Store {
    /// Returns whether the blob is in the store.
    pub fn has_blob(&self, digest: &Digest) -> bool {
        self.blob_path(digest).is_file()
    }

    /// Opens a blob, with its length.
    pub fn open_blob(&self, digest: &Digest) -> Result<(File, u64), ImageError> {
        let path = self.blob_path(digest);
        let file = File::open(&path).doing("open the blob", &path)?;
        let size = file.metadata().doing("stat the blob", &path)?.len();
        Ok((file, size))
    }

    /// Reads a document (manifest, configuration) and verifies its digest again.
    pub(super) fn document(&self, digest: &Digest) -> Result<Vec<u8>, ImageError> {
        let (file, _) = self.open_blob(digest)?;
        let mut bytes = Vec::new();
        file.take(MAX_DOCUMENT)
            .read_to_end(&mut bytes)
            .doing("read the blob", &self.blob_path(digest))?;
        let whole = u64::try_from(bytes.len()).is_ok_and(|length| length < MAX_DOCUMENT);
        expect("a stored blob", *digest, digest_of(&bytes)).inspect_err(|_| {
            if whole {
                self.discard_corrupt(digest);
            }
        })?;
        Ok(bytes)
    }

    /// Stores a document.
    pub(super) fn put(&self, bytes: &[u8]) -> Result<Digest, ImageError> {
        let digest = digest_of(bytes);
        if !self.has_blob(&digest) {
            files::write_atomic(&self.scratch(), &self.blob_path(&digest), bytes)?;
        }
        Ok(digest)
    }
}
