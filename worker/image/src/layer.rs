//! Layers: directories named by the digest of their tar stream.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::{fs, io};

use rustix::fs::{Mode, OFlags, ResolveFlags, XattrFlags, fsetxattr};
use skep_fs::resolve::openat2;
use skep_proto::image::Digest;

use super::blob::expect;
use super::error::{ImageError, IoContext};
use super::files::{self, Scratch};
use super::store::Store;
use super::unpack::{Kind, Limits, Unpacked, Unpacking, Window};

/// A layer being unpacked into a temporary directory.
#[derive(Debug)]
pub(super) struct LayerWriter {
    scratch: Scratch,
    unpacking: Unpacking,
}

impl LayerWriter {
    /// Starts unpacking a stream that the caller writes.
    pub(super) fn new(store: &Store, window: Window) -> Result<Self, ImageError> {
        let scratch = Scratch::new(&store.scratch())?;
        let unpacking = Unpacking::start(scratch.path(), Kind::Layer, Limits::within(window))
            .map_err(|source| unpack_error("a layer", source))?;
        Ok(Self { scratch, unpacking })
    }

    /// The stream's writer.
    pub(super) fn input(&mut self) -> &mut Unpacking {
        &mut self.unpacking
    }

    /// Waits for the child process and, if the digest matches, renames the layer into place.
    pub(super) fn commit(
        self,
        store: &Store,
        what: &str,
        expected: Option<Digest>,
    ) -> Result<(Digest, Unpacked), ImageError> {
        let unpacked = self
            .unpacking
            .finish()
            .map_err(|source| unpack_error(what, source))?;
        let diff_id = Digest(unpacked.diff_id);
        if let Some(expected) = expected {
            expect(&format!("the unpacked {what}"), expected, diff_id)?;
        }
        let root = self.scratch.path();
        let doing = |result: rustix::io::Result<()>| result.doing("mark directories of", root);
        doing(mark(root, &unpacked.opaque, "trusted.overlay.opaque"))?;
        if !unpacked.implied.is_empty() {
            doing(mark(root, &unpacked.implied, MARK))?;
            doing(mark(root, &[Vec::new()], MARK))?;
        }
        commit_layer(store, &self.scratch, diff_id)?;
        Ok((diff_id, unpacked))
    }
}

fn unpack_error(what: &str, source: super::unpack::UnpackError) -> ImageError {
    ImageError::Unpack {
        what: what.to_owned(),
        source,
    }
}

/// Syncs a directory and renames it to its layer path.
pub(super) fn commit_layer(
    store: &Store,
    scratch: &Scratch,
    diff_id: Digest,
) -> Result<(), ImageError> {
    files::sync_all(scratch.path())?;
    let path = store.layer_path(&diff_id);
    match files::change_name(&path, |path| fs::rename(scratch.path(), path)) {
        // A concurrent unpack finished first; the same digest means the same layer.
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty && path.is_dir() => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        other => other.doing("commit the layer", &path),
    }?;
    path.parent().map_or(Ok(()), files::sync_directory)
}

/// Sets an extended attribute on directories, for overlayfs or for skep. The unpacking child lacks the privilege to do
/// so.
fn mark(root: &Path, directories: &[Vec<u8>], name: &str) -> rustix::io::Result<()> {
    let root: OwnedFd = rustix::fs::open(
        root,
        OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    for path in directories {
        let path: &[u8] = if path.is_empty() { b"." } else { path };
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let inside = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        let directory = match openat2(&root, path, flags, Mode::empty(), inside) {
            // A later entry replaced it.
            Err(rustix::io::Errno::NOENT | rustix::io::Errno::NOTDIR) => continue,
            other => other?,
        };
        fsetxattr(&directory, name, b"y", XattrFlags::empty())?;
    }
    Ok(())
}

impl Store {
    /// Returns whether the layer is unpacked in the store.
    pub(super) fn has_layer(&self, diff_id: &Digest) -> bool {
        self.layer_path(diff_id).is_dir()
    }

    /// Unpacks a stored blob.
    pub(super) fn unpack_layer(&self, blob: &Digest, diff_id: &Digest) -> Result<(), ImageError> {
        if self.has_layer(diff_id) {
            return Ok(());
        }
        match self.unpack_within(Window::Usual, blob, diff_id) {
            Err(error) if error.is_wide() => self.unpack_wide(blob, diff_id),
            other => other,
        }
    }

    /// Unpacks a blob that needs a large zstd window, one at a time per node, as it may use 128 MiB.
    pub(super) fn unpack_wide(&self, blob: &Digest, diff_id: &Digest) -> Result<(), ImageError> {
        let _guard = self.wide();
        self.unpack_within(Window::Wide, blob, diff_id)
    }

    fn unpack_within(
        &self,
        window: Window,
        blob: &Digest,
        diff_id: &Digest,
    ) -> Result<(), ImageError> {
        let (file, _) = self.open_blob(blob)?;
        let what = format!("layer {blob}");
        let scratch = Scratch::new(&self.scratch())?;
        let limits = Limits::within(window);
        let unpacking = Unpacking::start_file(scratch.path(), Kind::Layer, limits, file)
            .map_err(|source| unpack_error(&what, source))?;
        let writer = LayerWriter { scratch, unpacking };
        writer.commit(self, &what, Some(*diff_id)).map(|_| ())
    }
}

/// Marks an implied directory, and the root of a layer that has one. Overlayfs hides attributes with this prefix from
/// containers.
pub(super) const MARK: &str = "trusted.overlay.skep.implied";
