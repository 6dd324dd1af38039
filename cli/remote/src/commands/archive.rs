//! The files and standard streams that archives are read from and written to. A file appears only once it is complete.

use std::fs::{self, File};
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use rustix::fs::{AtFlags, CWD};
use skep_fs::disk_space::{self, HumanBytes};
use tokio::io::AsyncRead;
use tokio_util::io::ReaderStream;

/// The bytes per message; well below gRPC's message size limit.
const CHUNK: usize = 256 << 10;

/// Returns the path unless it stands for a standard stream.
pub(crate) fn file_path(path: Option<&Path>) -> Option<&Path> {
    path.filter(|it| *it != Path::new("-"))
}

/// An archive to send to the daemon.
pub(crate) struct Input(Box<dyn AsyncRead + Send + Unpin>);

impl Input {
    /// Opens a file, or standard input.
    pub(crate) async fn open(path: Option<&Path>) -> anyhow::Result<Self> {
        let Some(path) = file_path(path) else {
            return Ok(Self(Box::new(tokio::io::stdin())));
        };
        let file = tokio::fs::File::open(path).await;
        let file = file.with_context(|| format!("cannot open {}", path.display()))?;
        Ok(Self(Box::new(file)))
    }

    /// Streams the bytes of each chunk, or the text of the read error that ends the stream.
    pub(crate) fn chunks(self) -> impl Stream<Item = (Bytes, String)> {
        ReaderStream::with_capacity(self.0, CHUNK).map(|chunk| match chunk {
            Ok(bytes) => (bytes, String::new()),
            Err(error) => (Bytes::new(), error.to_string()),
        })
    }
}

/// An archive that the daemon sends.
pub(crate) struct Output {
    file: File,
    /// For messages.
    name: String,
    written: u64,
    /// `None` for a stream or a device.
    pending: Option<PendingFile>,
}

impl Output {
    /// Prepares to write to standard output, a pipe, a device, or a new file with the permissions `mode`.
    pub(crate) fn create(path: Option<&Path>, mode: u32) -> anyhow::Result<Self> {
        let path = file_path(path);
        let name = path.map_or("standard output".to_owned(), |it| it.display().to_string());
        let opened = match path {
            None if io::stdout().is_terminal() => {
                bail!("refusing to write an archive to a terminal: use --output or redirect")
            }
            None => io::stdout()
                .as_fd()
                .try_clone_to_owned()
                .map(|it| (it.into(), None)),
            Some(path) if path.metadata().is_ok_and(|about| !about.is_file()) => {
                File::options().write(true).open(path).map(|it| (it, None))
            }
            Some(path) => PendingFile::create(path, mode).map(|(file, it)| (file, Some(it))),
        };
        let (file, pending) = opened.with_context(|| format!("cannot create {name}"))?;
        Ok(Self {
            file,
            name,
            written: 0,
            pending,
        })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.file
            .write_all(bytes)
            .map_err(|error| self.failed(&error))?;
        self.written += bytes.len() as u64;
        Ok(())
    }

    /// Makes a file durable and gives it its name.
    pub(crate) fn finish(self) -> anyhow::Result<()> {
        let committed = self.pending.iter().try_for_each(|it| it.commit(&self.file));
        committed.map_err(|error| self.failed(&error))
    }

    fn failed(&self, error: &io::Error) -> anyhow::Error {
        let (name, written) = (&self.name, HumanBytes(self.written));
        match disk_space::is_full(error.kind()) {
            true => anyhow::anyhow!(
                "no space for the archive in {name}: {error} after {written}; free some, or choose another file with \
                 --output"
            ),
            false => anyhow::anyhow!("cannot write the archive to {name}: {error} after {written}"),
        }
    }
}

/// A file that is being written. Where the file system allows it, it has no name, so that not even a signal leaves it behind.
struct PendingFile {
    path: PathBuf,
    /// Its name before the rename, which is removed on drop.
    part: PathBuf,
    is_unnamed: bool,
}

fn directory_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|it| !it.is_empty());
    parent.unwrap_or(Path::new("."))
}

#[cfg(target_os = "linux")]
fn create_unnamed(directory: &Path, mode: u32) -> io::Result<File> {
    File::options()
        .write(true)
        .custom_flags(libc::O_TMPFILE)
        .mode(mode)
        .open(directory)
}

#[cfg(not(target_os = "linux"))]
fn create_unnamed(_: &Path, _: u32) -> io::Result<File> {
    Err(ErrorKind::Unsupported.into())
}

impl PendingFile {
    fn create(path: &Path, mode: u32) -> io::Result<(File, Self)> {
        let path = path.to_owned();
        let mut name = path
            .file_name()
            .ok_or(ErrorKind::InvalidFilename)?
            .to_owned();
        name.push(format!(".{}.part", std::process::id()));
        let part = path.with_file_name(name);
        let unnamed = create_unnamed(directory_of(&path), mode);
        let is_unnamed = unnamed.is_ok();
        let file = match unnamed {
            Ok(file) => file,
            Err(_) => File::options()
                .write(true)
                .create_new(true)
                .mode(mode)
                .open(&part)?,
        };
        Ok((
            file,
            Self {
                path,
                part,
                is_unnamed,
            },
        ))
    }

    fn commit(&self, file: &File) -> io::Result<()> {
        file.sync_all()?;
        if self.is_unnamed {
            let open = format!("/proc/self/fd/{}", file.as_raw_fd());
            rustix::fs::linkat(CWD, open, CWD, &self.part, AtFlags::SYMLINK_FOLLOW)?;
        }
        fs::rename(&self.part, &self.path)?;
        // Some file systems cannot sync a directory, and the file is complete either way.
        drop(File::open(directory_of(&self.path)).and_then(|it| it.sync_all()));
        Ok(())
    }
}

impl Drop for PendingFile {
    fn drop(&mut self) {
        // After the rename it no longer exists. If removal fails, the `.part` suffix marks it as incomplete.
        let _ = fs::remove_file(&self.part);
    }
}
