//! `image import`: turns the tar of a root file system into a single-layer image.

use std::io::{self, Read, Write};

use skep_proto::image::Digest;

use super::archive::Loaded;
use super::blob::BlobWriter;
use super::config::{Document, ImageConfig};
use super::error::{ImageError, IoContext};
use super::layer::LayerWriter;
use super::manifest::{Manifest, Part};
use super::platform::ImagePlatform;
use super::store::Store;
use super::unpack::Window;

/// Number of magic bytes that identify a compressed stream.
const MAGIC_LEN: u64 = 4;

impl Store {
    /// Imports a plain or compressed tar stream; `config` says how to run it. The digest depends only on the stream and
    /// the configuration. Blocks.
    pub fn import(
        &self,
        reader: &mut dyn Read,
        config: &ImageConfig,
    ) -> Result<Loaded, ImageError> {
        self.import_for(reader, config, &ImagePlatform::default(), "")
    }

    /// Like [`Store::import`], for files of any platform.
    pub fn import_for(
        &self,
        reader: &mut dyn Read,
        config: &ImageConfig,
        platform: &ImagePlatform,
        comment: &str,
    ) -> Result<Loaded, ImageError> {
        let what = "the root file system";
        self.bring(what, reader, |reader| {
            self.import_layer(what, reader, config, platform, comment)
        })
    }

    fn import_layer(
        &self,
        what: &str,
        reader: &mut dyn Read,
        config: &ImageConfig,
        platform: &ImagePlatform,
        comment: &str,
    ) -> Result<Loaded, ImageError> {
        let read_error = |source| ImageError::Read {
            what: what.to_owned(),
            source,
        };
        let mut blob = BlobWriter::new(self)?;
        let mut layer = LayerWriter::new(self, Window::Wide)?;
        let mut buffer = vec![0; 256 << 10];
        while !layer.input().has_refused() {
            let read = match reader.read(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                other => other.map_err(read_error)?,
            };
            let Some(part) = buffer.get(..read).filter(|part| !part.is_empty()) else {
                break;
            };
            blob.write_all(part).doing("write", blob.path())?;
            layer.input().write_all(part).map_err(read_error)?;
        }
        // Committing the layer syncs the whole file system, which makes the blob durable too.
        let (diff_id, _) = layer.commit(self, what, None)?;
        let (digest, size) = blob.commit(self)?;
        self.of_one_layer(Part { digest, size }, diff_id, config, platform, comment)
    }

    /// Creates an image from one layer whose blob and directory are already stored.
    pub(super) fn of_one_layer(
        &self,
        layer: Part,
        diff_id: Digest,
        config: &ImageConfig,
        platform: &ImagePlatform,
        comment: &str,
    ) -> Result<Loaded, ImageError> {
        let config = Document::write(config, &[diff_id], platform, comment)?;
        let manifest = Manifest {
            config: Part {
                digest: self.put(&config)?,
                size: u64::try_from(config.len()).unwrap_or(u64::MAX),
            },
            layers: vec![layer],
        };
        let bytes = manifest.write(|part| self.compression(&part.digest))?;
        let held = self.seal(self.put(&bytes)?)?;
        Ok(Loaded {
            names: Vec::new(),
            digest: held.digest,
            size: held.size,
        })
    }

    /// Returns a blob's compression as the suffix of a layer media type.
    pub(super) fn compression(&self, digest: &Digest) -> &'static str {
        let mut head = Vec::new();
        let read = self
            .open_blob(digest)
            .map(|(file, _)| file.take(MAGIC_LEN).read_to_end(&mut head));
        match (read, head.as_slice()) {
            (Ok(Ok(_)), [0x1f, 0x8b, ..]) => "+gzip",
            (Ok(Ok(_)), [0x28, 0xb5, 0x2f, 0xfd]) => "+zstd",
            _ => "",
        }
    }
}
