//! Streaming SHA-256 from the TLS library, which on processors without SHA instructions is nearly twice as fast as the
//! pure Rust implementation.

use aws_lc_rs::digest::{Context, SHA256};
use skep_proto::image::Digest;

/// An incremental SHA-256 hasher.
pub(super) struct Hasher(Context);

impl Hasher {
    pub(super) fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the digest of all bytes so far.
    pub(super) fn digest(&self) -> Digest {
        let mut digest = [0; 32];
        digest.copy_from_slice(self.0.clone().finish().as_ref());
        Digest(digest)
    }
}
