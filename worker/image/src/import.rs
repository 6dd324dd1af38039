//! `image import`: turns the tar of a root file system into a single-layer image.

use std::io::{self, Read, Write};

use skep_proto::image::Digest;

use super::archive::Loaded;
use super::blob::BlobWriter;
use super::config::{Document, ImageConfig, ImportNote};
use super::decompress::Decompressor;
use super::error::{ImageError, IoContext};
use super::layer::LayerWriter;
use super::manifest::{Manifest, Part};
use super::platform::ImagePlatform;
use super::store::Store;
use super::unpack::Window;

/// Number of magic bytes that identify a compressed stream.
const MAGIC_LEN: u64 = 4;

type Import<'a> = &'a (dyn Fn(&mut dyn Read) -> Result<Loaded, ImageError> + Sync);

/// Gives `import` the stream, decompressed if it is xz or bzip2, which a layer cannot be.
fn with_decompressor(
    what: &str,
    reader: &mut dyn Read,
    import: Import<'_>,
) -> Result<Loaded, ImageError> {
    let failed = |source| ImageError::Read {
        what: what.to_owned(),
        source,
    };
    let mut head = Vec::new();
    let read = reader.take(Decompressor::MAGIC_LEN).read_to_end(&mut head);
    read.map_err(failed)?;
    let mut whole = head.as_slice().chain(reader);
    let Some(program) = Decompressor::program_for(&head) else {
        return import(&mut whole);
    };
    let (pipe, mut input) = io::pipe().map_err(failed)?;
    let mut output = Decompressor::start(program, pipe.into()).map_err(failed)?;
    std::thread::scope(|scope| {
        let importing =
            std::thread::Builder::new().spawn_scoped(scope, move || import(&mut output));
        let importing = importing.map_err(failed)?;
        let copied = io::copy(&mut whole, &mut input);
        drop(input);
        let imported = importing
            .join()
            .unwrap_or_else(|it| std::panic::resume_unwind(it));
        match copied {
            // With a closed pipe, the import has the reason.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe || imported.is_ok() => {
                Err(failed(error))
            }
            _ => imported,
        }
    })
}

impl Store {
    /// Imports a plain or compressed tar stream; `config` says how to run it. The digest depends only on the stream and
    /// the configuration. Blocks.
    pub fn import(
        &self,
        reader: &mut dyn Read,
        config: &ImageConfig,
    ) -> Result<Loaded, ImageError> {
        self.import_for(
            reader,
            config,
            &ImagePlatform::default(),
            &ImportNote::default(),
        )
    }

    /// Like [`Store::import`], for files of any platform. The digest depends on `note` too.
    pub fn import_for(
        &self,
        reader: &mut dyn Read,
        config: &ImageConfig,
        platform: &ImagePlatform,
        note: &ImportNote,
    ) -> Result<Loaded, ImageError> {
        let what = "the root file system";
        self.bring(what, reader, |reader| {
            with_decompressor(what, reader, &|reader| {
                self.import_layer(what, reader, config, platform, note)
            })
        })
    }

    fn import_layer(
        &self,
        what: &str,
        reader: &mut dyn Read,
        config: &ImageConfig,
        platform: &ImagePlatform,
        note: &ImportNote,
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
        self.of_one_layer(Part { digest, size }, diff_id, config, platform, note)
    }

    /// Creates an image from one layer whose blob and directory are already stored.
    pub(super) fn of_one_layer(
        &self,
        layer: Part,
        diff_id: Digest,
        config: &ImageConfig,
        platform: &ImagePlatform,
        note: &ImportNote,
    ) -> Result<Loaded, ImageError> {
        let config = Document::write(config, &[diff_id], platform, note)?;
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
            (Ok(Ok(_)), head) if crate::decompress::is_zstd(head) => "+zstd",
            _ => "",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zstd_may_start_with_a_skippable_frame() {
        let root = tempfile::tempdir().unwrap();
        let store = Store::open(root.path()).unwrap();
        let tar = crate::tests::samples::Tar::new()
            .file("file", b"content")
            .done();
        let skippable = [0x5a, 0x2a, 0x4d, 0x18, 2, 0, 0, 0, 7, 7];
        let archive = [&skippable[..], &crate::tests::samples::zstd(&tar)].concat();

        let loaded = store.import(&mut &archive[..], &ImageConfig::default());
        let image = store.image(&loaded.unwrap().digest).unwrap();
        assert!(image.layers.iter().any(|layer| layer.join("file").exists()));
        assert_eq!(store.compression(&image.parts[0].0), "+zstd");
    }

    #[test]
    fn xz_and_bzip2_give_the_image_of_the_plain_archive() {
        let root = tempfile::tempdir().unwrap();
        let script = "seq 100000 >f; tar -cf a f; xz -1k a; bzip2 -k a";
        let mut shell = std::process::Command::new("sh");
        assert!(
            shell
                .args(["-ec", script])
                .current_dir(&root)
                .status()
                .unwrap()
                .success()
        );
        let store = Store::open(&root.path().join("store")).unwrap();
        let read = |name: &str| std::fs::read(root.path().join(name)).unwrap();
        let import = |mut bytes: &[u8]| store.import(&mut bytes, &ImageConfig::default());
        for name in ["a.xz", "a.bz2"] {
            let bytes = read(name);
            assert!(
                import(&bytes[..bytes.len() - 4]).is_err(),
                "{name} is truncated"
            );
        }
        assert!(store.images().is_empty());
        let digests = ["a.xz", "a.bz2", "a"].map(|it| import(&read(it)).unwrap().digest);
        assert_eq!(digests, [digests[2]; 3]);
    }
}
