//! Compresses a plain layer for a push.
//!
//! The result depends only on the layer, so a registry that has it is not sent it again. `gzip/HEX` remembers its digest
//! and size, so that it need not be compressed to find that out. The file is not synced: a damaged one is ignored.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use flate2::Compression;
use flate2::write::GzEncoder;
use skep_proto::image::Digest;

use super::error::{ImageError, IoContext};
use super::fetch::blocking;
use super::hasher::Hasher;
use super::manifest::Part;
use super::outgoing::OutgoingBlob;
use super::store::Store;

/// About twice as fast as the usual 6, for a few percent in size.
const LEVEL: u32 = 3;
const CHUNK: usize = 256 << 10;

/// Writes to a file, and keeps the digest and the size.
struct Hashing<'a>(&'a File, Hasher, u64);

impl Write for Hashing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(bytes)?;
        self.1.update(bytes);
        self.2 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Stops once nobody holds `wanted`.
fn gzip(from: &File, size: u64, to: &File, wanted: &Weak<()>) -> io::Result<Part> {
    let mut output = Hashing(to, Hasher::new(), 0);
    let buffered = BufWriter::with_capacity(CHUNK, &mut output);
    let mut encoder = GzEncoder::new(buffered, Compression::new(LEVEL));
    let mut chunk = vec![0; CHUNK];
    for offset in (0..size).step_by(CHUNK) {
        if wanted.strong_count() == 0 {
            return Err(io::Error::other("the push was cancelled"));
        }
        chunk.truncate(usize::try_from(size - offset).unwrap_or(CHUNK));
        from.read_exact_at(&mut chunk, offset)?;
        encoder.write_all(&chunk)?;
    }
    encoder.finish()?.flush()?;
    Ok(Part {
        digest: output.1.digest(),
        size: output.2,
    })
}

impl Store {
    fn gzip_path(&self, plain: &Digest) -> PathBuf {
        self.root().join("gzip").join(plain.hex())
    }

    /// Returns what compressing a blob gave before. Blocks.
    pub(super) fn known_gzip(&self, plain: &Digest) -> Option<Part> {
        let text = fs::read_to_string(self.gzip_path(plain)).ok()?;
        // The digest comes last, so that a truncated file is invalid.
        let (size, digest) = text.split_once(' ')?;
        Some(Part {
            digest: digest.parse().ok()?,
            size: size.parse().ok()?,
        })
    }

    /// Compresses a blob into a file without a name, which goes when it is closed. Dropping the future stops the work.
    pub(super) async fn gzip(&self, blob: &OutgoingBlob) -> Result<OutgoingBlob, ImageError> {
        let (store, blob, wanted) = (self.clone(), blob.clone(), Arc::new(()));
        let alive = Arc::downgrade(&wanted);
        let work = move || {
            let (scratch, what) = (store.scratch(), format!("layer {}", blob.digest));
            let file = tempfile::tempfile_in(&scratch).doing("create a file in", &scratch);
            let written = file.and_then(|file| {
                let part = gzip(&blob.file, blob.size, &file, &alive);
                Ok((part.doing("compress", Path::new(&what))?, file))
            });
            let (Part { digest, size }, file) = written
                .map_err(|error| store.or_full(error, || format!("the compressed {what}")))?;
            // Without it, the next push compresses the layer again.
            let _ = fs::write(store.gzip_path(&blob.digest), format!("{size} {digest}"));
            Ok(OutgoingBlob {
                digest,
                size,
                file: Arc::new(file),
                ..blob
            })
        };
        blocking("compress a layer", work).await
    }
}
