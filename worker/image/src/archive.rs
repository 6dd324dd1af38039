//! `image load`: imports the images of an archive into the store.
//!
//! A sandboxed child process extracts the archive; this module only hashes its files and links them into the store.

mod docker;
mod layout;

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::thread;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, ResolveFlags, fstat, linkat};
use skep_fs::resolve::openat2;
use skep_proto::image::Digest;

use super::blob::{self, MAX_DOCUMENT};
use super::config::Document;
use super::error::{ImageError, IoContext, malformed};
use super::files::{self, Scratch};
use super::manifest::{LayerPart, Manifest, Part};
use super::store::Store;
use super::unpack::{Kind, Limits, Unpacking, Window};
use skep_fs::disk_space::HumanBytes;

/// Number of layers unpacked in parallel.
const PARALLEL_UNPACKS: usize = 2;

/// An image that was loaded or imported.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Loaded {
    /// Its names in the archive, in familiar form; may be empty.
    pub names: Vec<String>,
    /// The digest of its manifest.
    pub digest: Digest,
    /// Total size of manifest, configuration and layers in bytes.
    pub size: u64,
}

/// An image found in an archive, whose manifest and other blobs are now in the store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct FoundImage {
    pub(super) names: Vec<String>,
    pub(super) manifest: Digest,
}

/// An extracted archive.
#[derive(Debug)]
pub(super) struct Archive {
    root: OwnedFd,
    path: PathBuf,
}

impl Store {
    /// Loads an OCI layout archive or the output of `docker save`, plain or compressed. Blocks.
    pub fn load(&self, reader: &mut dyn Read) -> Result<Vec<Loaded>, ImageError> {
        self.bring("the archive", reader, |reader| self.load_parts(reader))
    }

    /// Imports from a stream with `bring`. On failure, removes everything that was imported.
    pub(super) fn bring<T>(
        &self,
        what: &str,
        reader: &mut dyn Read,
        bring: impl FnOnce(&mut dyn Read) -> Result<T, ImageError>,
    ) -> Result<T, ImageError> {
        let mut counted = CountingReader { reader, bytes: 0 };
        let brought = {
            let _loading = self.loading();
            bring(&mut counted)
        };
        if brought.is_err()
            && let Err(error) = self.collect()
        {
            tracing::warn!(%error, "cannot remove the leftovers of a failed image import");
        }
        let read = HumanBytes(counted.bytes);
        brought.map_err(|error| self.or_full(error, || format!("{what} ({read} of it were read)")))
    }

    fn load_parts(&self, reader: &mut dyn Read) -> Result<Vec<Loaded>, ImageError> {
        let scratch = Scratch::new(&self.scratch())?;
        extract(reader, scratch.path())?;
        let archive = Archive::open(scratch.path())?;
        let found = match archive.holds("index.json") {
            true => match layout::load(self, &archive) {
                // The index of `docker save` may list blobs that the archive does not contain.
                Err(ImageError::Missing { .. }) if archive.holds("manifest.json") => {
                    docker::load(self, &archive)?
                }
                found => {
                    let mut found = found?;
                    if archive.holds("manifest.json") {
                        docker::load_others(self, &archive, &mut found)?;
                    }
                    found
                }
            },
            false if archive.holds("manifest.json") => docker::load(self, &archive)?,
            false => return Err(ImageError::NoManifest),
        };
        found
            .into_iter()
            .map(|image| {
                let held = self.complete(image.manifest)?;
                Ok(Loaded {
                    names: image.names,
                    digest: held.digest,
                    size: held.size,
                })
            })
            .collect()
    }

    /// Unpacks the missing layers of an image whose blobs are all present.
    pub(super) fn complete(
        &self,
        digest: Digest,
    ) -> Result<std::sync::Arc<super::StoredImage>, ImageError> {
        self.add_to_lease(digest);
        if let Some(held) = self.image(&digest) {
            return Ok(held);
        }
        let manifest = Manifest::read(&self.document(&digest)?)?;
        let config = Document::read(&self.document(&manifest.config.digest)?)?;
        let layers = manifest.with_config(&config)?;
        for some in layers.chunks(PARALLEL_UNPACKS) {
            self.unpack_all(some)?;
        }
        self.seal(digest)
    }

    fn unpack_all(&self, layers: &[LayerPart]) -> Result<(), ImageError> {
        thread::scope(|scope| {
            let threads: Vec<_> = layers
                .iter()
                .map(|layer| scope.spawn(|| self.unpack_layer(&layer.blob.digest, &layer.diff_id)))
                .collect();
            threads.into_iter().try_for_each(|thread| {
                thread
                    .join()
                    .unwrap_or(Err(ImageError::Ending { act: "unpack" }))
            })
        })
    }
}

/// A reader that counts the bytes read.
struct CountingReader<'a> {
    reader: &'a mut dyn Read,
    bytes: u64,
}

impl Read for CountingReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let read = self.reader.read(buffer)?;
        let more = u64::try_from(read).unwrap_or(u64::MAX);
        self.bytes = self.bytes.saturating_add(more);
        Ok(read)
    }
}

fn extract(reader: &mut dyn Read, target: &Path) -> Result<(), ImageError> {
    let unpack_error = |source| ImageError::Unpack {
        what: "the archive".to_owned(),
        source,
    };
    let limits = Limits::within(Window::Wide);
    let mut child = Unpacking::start(target, Kind::Archive, limits).map_err(unpack_error)?;
    feed_unpacker("the archive", reader, &mut child)?;
    child.finish().map(|_| ()).map_err(unpack_error)
}

/// Streams `reader` to the unpacking child until EOF or until the child rejects the input.
pub(super) fn feed_unpacker(
    what: &str,
    reader: &mut dyn Read,
    child: &mut Unpacking,
) -> Result<(), ImageError> {
    let read_error = |source| ImageError::Read {
        what: what.to_owned(),
        source,
    };
    let mut buffer = vec![0; 256 << 10];
    while !child.has_refused() {
        let read = match reader.read(&mut buffer) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            other => other.map_err(read_error)?,
        };
        let Some(part) = buffer.get(..read).filter(|part| !part.is_empty()) else {
            break;
        };
        child.write_all(part).map_err(read_error)?;
    }
    Ok(())
}

impl Archive {
    fn open(path: &Path) -> Result<Self, ImageError> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = rustix::fs::open(path, flags, Mode::empty()).doing("open", path)?;
        Ok(Self {
            root,
            path: path.to_owned(),
        })
    }

    /// Opens a regular file of the archive. Symlinks are followed, but only within the archive.
    fn file(&self, name: &str) -> Result<File, ImageError> {
        let missing = || ImageError::Missing {
            what: name.to_owned(),
            place: "the archive".to_owned(),
        };
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let inside = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        let file = match openat2(&self.root, name, flags, Mode::empty(), inside) {
            Err(rustix::io::Errno::NOENT | rustix::io::Errno::NOTDIR) => return Err(missing()),
            other => other.doing("open", &self.path.join(name))?,
        };
        let stat = fstat(&file).doing("stat", &self.path.join(name))?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Err(missing());
        }
        Ok(File::from(file))
    }

    pub(super) fn holds(&self, name: &str) -> bool {
        self.file(name).is_ok()
    }

    /// Reads a small file.
    pub(super) fn document(&self, name: &str) -> Result<Vec<u8>, ImageError> {
        let mut bytes = Vec::new();
        self.file(name)?
            .take(MAX_DOCUMENT)
            .read_to_end(&mut bytes)
            .doing("read", &self.path.join(name))?;
        if u64::try_from(bytes.len()).is_ok_and(|length| length == MAX_DOCUMENT) {
            return Err(malformed(name, "it is longer than 8 MiB"));
        }
        Ok(bytes)
    }

    /// Links a file into the store under its digest.
    pub(super) fn adopt(
        &self,
        store: &Store,
        name: &str,
        expected: Option<Digest>,
    ) -> Result<Part, ImageError> {
        let path = self.path.join(name);
        let mut file = self.file(name)?;
        let (digest, size) = blob::hash(&mut file).doing("read", &path)?;
        if let Some(expected) = expected {
            blob::expect(name, expected, digest)?;
        }
        if !store.has_blob(&digest) {
            files::sync_file(&file, &path)?;
            let fresh = files::fresh_name(&store.scratch());
            let open = format!("/proc/self/fd/{}", file.as_raw_fd());
            linkat(
                rustix::fs::CWD,
                open,
                rustix::fs::CWD,
                &fresh,
                AtFlags::SYMLINK_FOLLOW,
            )
            .doing("link", &fresh)?;
            blob::commit_blob(store, &fresh, &digest)?;
        }
        Ok(Part { digest, size })
    }
}
