//! Cache keys: digests of everything that decides the result of a step. Pure.
//!
//! The key of a `RUN` has the layers below it, the key of the previous `RUN`, its command and environment, and the files
//! that it mounts; never the content of a secret.
//! The key of a `COPY` has the entries of its layer, without their times, and except with `--link` the same earlier results.

use aws_lc_rs::digest::{Context, SHA256};
use skep_image::layer_tar::{Content, Entry};
use skep_proto::image::Digest;

use crate::options::Options;
use crate::plan::Run;

/// Changes when the same inputs give another result, so that older entries are not used.
const VERSION: &[u8] = b"skep build 1";

/// An incremental SHA-256.
pub struct Hasher(Context);

impl Hasher {
    /// Starts the digest of plain bytes.
    pub fn plain() -> Self {
        Self(Context::new(&SHA256))
    }

    /// Starts a key of one kind.
    pub fn key(kind: &str) -> Self {
        let mut hasher = Self::plain();
        hasher.field(VERSION).field(kind.as_bytes());
        hasher
    }

    /// Adds a value so that it cannot be confused with its neighbours.
    pub fn field(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.update(&(bytes.len() as u64).to_le_bytes());
        self.0.update(bytes);
        self
    }

    /// Adds an entry of a layer. The caller then adds the bytes of a [`Content::File`].
    pub fn entry(&mut self, entry: &Entry) {
        self.field(entry.path.as_os_str().as_encoded_bytes());
        match &entry.content {
            Content::Directory => self.field(b"directory"),
            Content::File { size, .. } => self.field(b"file").field(&size.to_le_bytes()),
            Content::Bytes(bytes) => self.field(b"bytes").field(bytes),
            Content::Symlink(to) => self.field(b"link").field(to.as_os_str().as_encoded_bytes()),
            Content::Fifo => self.field(b"fifo"),
            Content::Char(number) => self.field(b"char").field(&number.to_le_bytes()),
            Content::Block(number) => self.field(b"block").field(&number.to_le_bytes()),
        };
        let rest = serde_json::json!([entry.mode, entry.owner, entry.xattrs]);
        self.field(rest.to_string().as_bytes());
    }

    pub fn finish(self) -> Digest {
        let mut digest = [0; 32];
        digest.copy_from_slice(self.0.finish().as_ref());
        Digest(digest)
    }
}

impl std::io::Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Returns the key of a step that copies the entries with the digest `files` onto `below`.
///
/// A cached layer has the file times of the build that wrote it. Reused after other steps, it could make a reverted source
/// look older than what `make` has left in a cache mount.
pub fn of_copy(files: Digest, below: &[Digest]) -> Digest {
    let mut hasher = Hasher::key("copy");
    for digest in below.iter().chain([&files]) {
        hasher.field(&digest.0);
    }
    hasher.finish()
}

/// Returns the key of a command that runs on `layers`. `binds` are the digests of the files that it mounts.
pub fn of_run(run: &Run, layers: &[Digest], binds: &[Digest], options: &Options) -> Digest {
    let mut hasher = Hasher::key("run");
    let described = serde_json::json!([run, options.network, options.hosts]);
    hasher.field(described.to_string().as_bytes());
    for digests in [layers, binds] {
        hasher.field(&digests.iter().flat_map(|it| it.0).collect::<Vec<u8>>());
    }
    hasher.finish()
}
