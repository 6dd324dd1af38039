//! Creates layers from files or from a container's changes, and images from layers and a configuration.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Map, Value, json};
use skep_proto::image::Digest;

use super::blob::BlobWriter;
use super::config::architecture;
use super::error::{ImageError, IoContext, malformed};
use super::layer::LayerWriter;
use super::layer_tar::LayerTar;
use super::manifest::{LayerPart, Manifest, Part};
use super::store::{Store, StoredImage};
use super::unpack::Window;
use crate::roots::Layer;

/// Writes a stream to its blob and to the child that unpacks it.
struct Tee<'a>(&'a mut BlobWriter, &'a mut LayerWriter);

impl Write for Tee<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(bytes)?;
        self.1.input().write_all(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Store {
    /// Stores the entries that `fill` adds as a layer. Blocks.
    pub fn write_layer(
        &self,
        fill: &mut dyn FnMut(&mut LayerTar<'_>) -> io::Result<()>,
    ) -> Result<Layer, ImageError> {
        let what = "a new layer";
        let _loading = self.loading();
        let mut write = || {
            let mut blob = BlobWriter::new(self)?;
            let mut layer = LayerWriter::new(self, Window::Usual)?;
            let mut output = BufWriter::with_capacity(256 << 10, Tee(&mut blob, &mut layer));
            let mut archive = LayerTar::with_exact_times(&mut output);
            let written = fill(&mut archive).and_then(|()| archive.finish());
            written.doing("write", Path::new(what))?;
            drop(output);
            // Committing the layer syncs the whole file system, which makes the blob durable too.
            let (diff_id, _) = layer.commit(self, what, None)?;
            let (digest, size) = blob.commit(self)?;
            let blob = Part { digest, size };
            Ok(self.keep().layers.hold(LayerPart { blob, diff_id }, None))
        };
        write().map_err(|error| self.or_full(error, || what.to_owned()))
    }

    /// Stores the changes in the upper directory of an overlay as a layer, except the paths in `omit`. Nothing may write
    /// to the directory meanwhile. Blocks.
    pub fn commit_upper(&self, upper: &Path, omit: &[PathBuf]) -> Result<Layer, ImageError> {
        self.write_layer(&mut |archive| archive.append_upper(upper, omit))
    }

    /// Like [`Self::commit_upper`], while a container may write to the directory. A file that is removed meanwhile is left out,
    /// and one that shrinks while it is read is an error. Blocks.
    pub fn commit_live_upper(&self, upper: &Path, omit: &[PathBuf]) -> Result<Layer, ImageError> {
        self.write_layer(&mut |archive| archive.append_live_upper(upper, omit).map(drop))
    }

    /// Returns the configuration document of an image and its layers, the lowest first. Blocks.
    pub fn open_image(
        &self,
        digest: &Digest,
    ) -> Result<(Map<String, Value>, Vec<Layer>), ImageError> {
        let mut keep = self.keep();
        let image = self.image(digest).ok_or(ImageError::Absent(*digest))?;
        let mut layers = Vec::new();
        for (index, (digest, diff_id)) in image.parts.iter().copied().enumerate() {
            let (_, size) = self.open_blob(&digest)?;
            let blob = Part { digest, size };
            let implied = image.implied.filter(|_| index + 1 == image.parts.len());
            layers.push(keep.layers.hold(LayerPart { blob, diff_id }, implied));
        }
        self.note_use(digest);
        let config = self.document(image.documents.last().unwrap_or(digest))?;
        let config = serde_json::from_slice(&config);
        let config = config.map_err(|error| malformed("the configuration", error))?;
        Ok((config, layers))
    }

    /// Returns the directories of `layers` as overlayfs takes them: the topmost first, and without duplicates.
    pub fn directories(&self, layers: &[Layer]) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for layer in layers.iter().rev() {
            for name in layer.0.implied.into_iter().chain([layer.diff_id()]) {
                let path = self.layer_path(&name);
                if !paths.contains(&path) {
                    paths.push(path);
                }
            }
        }
        paths
    }

    /// Stores an image without a name. Its `rootfs` is set from `layers`, the lowest first; `os` and `architecture`
    /// default to this machine's. The digest depends only on the arguments. Blocks.
    pub fn create_image(
        &self,
        mut config: Map<String, Value>,
        layers: &[Layer],
    ) -> Result<Arc<StoredImage>, ImageError> {
        let diff_ids: Vec<String> = layers.iter().map(|it| it.diff_id().to_string()).collect();
        let rootfs = json!({ "type": "layers", "diff_ids": diff_ids });
        config.insert("rootfs".to_owned(), rootfs);
        config.entry("os").or_insert("linux".into());
        config
            .entry("architecture")
            .or_insert(architecture().into());
        let config = Value::Object(config).to_string().into_bytes();
        let _loading = self.loading();
        let create = || {
            let manifest = Manifest {
                config: Part {
                    digest: self.put(&config)?,
                    size: config.len() as u64,
                },
                layers: layers.iter().map(|layer| layer.0.part.blob).collect(),
            };
            let digest = self.put(&manifest.write(|part| self.compression(&part.digest))?)?;
            self.add_to_lease(digest);
            self.image(&digest).map_or_else(|| self.seal(digest), Ok)
        };
        create().map_err(|error| self.or_full(error, || "a new image".to_owned()))
    }
}
