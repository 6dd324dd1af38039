//! Unpacks a layer's tar stream into a directory, in a confined child process.
//!
//! The daemon re-executes itself with a hidden subcommand. That child drops its view of the file system and nearly all
//! capabilities before it reads the first byte. The daemon only feeds it and checks its result: it never parses a layer
//! itself, and never uses a directory before its digest is verified.

mod confine;
mod dir_tree;
mod extract;
mod path;
mod stream;

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};

use serde::{Deserialize, Serialize};

/// The hidden first argument that makes the binary run as the unpacking child.
pub const UNPACK_SUBCOMMAND: &str = "skep-unpack";

/// Maximum size of the child's result, which includes the list of opaque directories.
const MAX_RESULT_BYTES: u64 = 16 << 20;

/// The type of stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Kind {
    /// A layer: owners, modes, devices and whiteouts are preserved.
    Layer,
    /// An archive of images: only its files and links matter, all owned by root.
    Archive,
    /// The content of a volume: like a layer, but no name is a whiteout, and the archive must have its end marker.
    Volume,
}

impl Kind {
    fn word(self) -> &'static str {
        match self {
            Self::Layer => "layer",
            Self::Archive => "archive",
            Self::Volume => "volume",
        }
    }
}

/// The maximum zstd window, which the decompressor holds in memory. Gzip's is always 32 KiB.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Window {
    /// 8 MiB: what RFC 8878 asks of every decoder, and what image builders use by default.
    Usual,
    /// 128 MiB, as `zstd --long` and the highest levels require.
    Wide,
}

impl Window {
    fn word(self) -> &'static str {
        match self {
            Self::Usual => "usual",
            Self::Wide => "wide",
        }
    }

    fn read(word: &str) -> Result<Self, ChildError> {
        match word {
            "usual" => Ok(Self::Usual),
            "wide" => Ok(Self::Wide),
            _ => Err(stream(format!("invalid window \"{word}\""))),
        }
    }

    /// Returns the base-2 logarithm of the size.
    const fn log(self) -> u32 {
        match self {
            Self::Usual => 23,
            Self::Wide => 27,
        }
    }

    /// Returns the child's data memory limit: the window plus 24 MiB. The latter covers its buffers (0.5 MiB), one
    /// entry's extensions and sparse map (6), the directory names for the daemon to mark, and the program's variables
    /// (8).
    pub(super) const fn memory(self) -> u64 {
        (1 << self.log()) + (24 << 20)
    }
}

/// Limits for one stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Entries of the tar stream.
    pub entries: u64,
    /// Bytes of the stream once decompressed, and bytes of files written.
    pub bytes: u64,
    /// Window of its decompressor.
    pub window: Window,
}

impl Default for Limits {
    /// Far above any real image, far below what would fill a machine's inodes by accident.
    fn default() -> Self {
        Self {
            entries: 4_000_000,
            bytes: 128 << 30,
            window: Window::Usual,
        }
    }
}

impl Limits {
    /// Returns the default limits with the given window.
    pub(super) fn within(window: Window) -> Self {
        Self {
            window,
            ..Self::default()
        }
    }
}

/// The result of unpacking a stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Unpacked {
    /// SHA-256 of the decompressed stream: the diff id of a layer.
    pub diff_id: [u8; 32],
    /// Bytes of the decompressed stream.
    pub bytes: u64,
    /// Number of entries.
    pub entries: u64,
    /// Opaque directories, which hide the content of lower layers, relative to the layer's root.
    pub opaque: Vec<Vec<u8>>,
    /// Implied directories, which have content but no entry of their own, relative to the layer's root.
    pub implied: Vec<Vec<u8>>,
    /// Number of extended attributes and ACLs that were not set.
    pub skipped_attributes: u64,
}

/// Why the child did not unpack a stream.
#[derive(Debug, Serialize, Deserialize)]
enum ChildError {
    /// The stream is invalid.
    Stream(String),
    /// The disk is full.
    Full(String),
    /// Its decompressor needs more memory than it was given.
    Wide(String),
}

type ChildResult = Result<Unpacked, ChildError>;

/// Why unpacking failed.
#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    /// Starting the child or communicating with it failed.
    #[error("cannot {act} the unpacking child: {source}")]
    Child {
        /// The operation.
        act: &'static str,
        /// The OS error.
        source: io::Error,
    },
    /// The stream is invalid or exceeds a limit.
    #[error("{0}")]
    Refused(String),
    /// The disk is full.
    #[error("{0}")]
    Full(String),
    /// The stream needs a larger window than allowed.
    #[error("{0}")]
    Wide(String),
    /// The child died, most likely from one of its resource limits.
    #[error(
        "the unpacking child exited without an answer ({0}): the stream is corrupt or malicious"
    )]
    Died(String),
}

/// A running unpack: write the stream into it, then call `finish`.
///
/// Dropping it kills the child and leaves the directory unusable. The child also dies with the thread that started it,
/// so that thread must live until the result arrives.
#[derive(Debug)]
pub struct Unpacking {
    child: Child,
    refused: bool,
    max_bytes: u64,
}

impl Unpacking {
    /// Starts to unpack into `target`, an empty directory. The stream comes from `write`.
    pub fn start(target: &Path, kind: Kind, limits: Limits) -> Result<Self, UnpackError> {
        Self::spawn(target, kind, limits, Stdio::piped())
    }

    /// Starts to unpack a complete file.
    pub(crate) fn start_file(
        target: &Path,
        kind: Kind,
        limits: Limits,
        file: File,
    ) -> Result<Self, UnpackError> {
        Self::spawn(target, kind, limits, Stdio::from(file))
    }

    fn spawn(target: &Path, kind: Kind, limits: Limits, input: Stdio) -> Result<Self, UnpackError> {
        let child = Command::new("/proc/self/exe")
            .arg(UNPACK_SUBCOMMAND)
            .arg(kind.word())
            .arg(limits.entries.to_string())
            .arg(limits.bytes.to_string())
            .arg(limits.window.word())
            .env_clear()
            // The static binary's allocator would reserve 1 GiB at once, which is more than the child's limits allow.
            .env("MIMALLOC_ARENA_RESERVE", "0")
            .current_dir(target)
            .stdin(input)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|source| UnpackError::Child {
                act: "start",
                source,
            })?;
        Ok(Self {
            child,
            refused: false,
            max_bytes: limits.bytes,
        })
    }

    /// Returns whether the child has stopped accepting input; `finish` returns the reason.
    pub fn has_refused(&self) -> bool {
        self.refused
    }

    /// Closes the stream and waits for the result.
    pub fn finish(mut self) -> Result<Unpacked, UnpackError> {
        drop(self.child.stdin.take());
        let mut response = Vec::new();
        if let Some(output) = self.child.stdout.take() {
            output
                .take(MAX_RESULT_BYTES)
                .read_to_end(&mut response)
                .map_err(|source| UnpackError::Child {
                    act: "read from",
                    source,
                })?;
        }
        let status = self.child.wait().map_err(|source| UnpackError::Child {
            act: "wait for",
            source,
        })?;
        match postcard::from_bytes::<ChildResult>(&response) {
            Ok(Ok(unpacked)) if status.success() => Ok(unpacked),
            Ok(Err(ChildError::Stream(reason))) => Err(UnpackError::Refused(reason)),
            Ok(Err(ChildError::Full(reason))) => Err(UnpackError::Full(reason)),
            Ok(Err(ChildError::Wide(reason))) => Err(UnpackError::Wide(reason)),
            // The holes of a sparse file are not in the stream, so only the child's file size limit catches them.
            _ if status.signal() == Some(libc::SIGXFSZ) => Err(UnpackError::Refused(format!(
                "it has a file of more than {} bytes",
                self.max_bytes
            ))),
            _ => Err(UnpackError::Died(status.to_string())),
        }
    }
}

impl Write for Unpacking {
    /// Discards bytes once the child has stopped reading; `finish` returns the reason.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(input) = self.child.stdin.as_mut().filter(|_| !self.refused) else {
            return Ok(bytes.len());
        };
        match input.write(bytes) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                self.refused = true;
                Ok(bytes.len())
            }
            other => other,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Unpacking {
    fn drop(&mut self) {
        // Both fail only if the child has already exited and been reaped.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Entry point of the child: `arguments` are those after the hidden subcommand.
///
/// Reads the stream from standard input, unpacks it into the working directory and writes the result to standard
/// output. Must be called before the program starts threads or opens files.
pub fn unpack_main<A: AsRef<OsStr>>(arguments: &[A]) -> ExitCode {
    match run_child(arguments) {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

fn run_child<A: AsRef<OsStr>>(arguments: &[A]) -> bool {
    let response: ChildResult = unpack_child(arguments);
    let good = response.is_ok();
    let written = postcard::to_vec(&response)
        .map_err(io::Error::other)
        .and_then(|bytes| io::stdout().lock().write_all(&bytes))
        .and_then(|()| io::stdout().lock().flush());
    good && written.is_ok()
}

fn unpack_child<A: AsRef<OsStr>>(arguments: &[A]) -> ChildResult {
    let words: Vec<&str> = arguments
        .iter()
        .filter_map(|argument| argument.as_ref().to_str())
        .collect();
    let (kind, limits) = match words.as_slice() {
        ["layer", limits @ ..] => (Kind::Layer, read_limits(limits)?),
        ["archive", limits @ ..] => (Kind::Archive, read_limits(limits)?),
        ["volume", limits @ ..] => (Kind::Volume, read_limits(limits)?),
        _ => return Err(stream("the unpacking child was started by hand")),
    };
    let root = confine::confine(limits).map_err(stream)?;
    stream::unpack(io::stdin(), root, kind, limits).map_err(|error| match error {
        _ if error.is_full() => ChildError::Full(error.to_string()),
        _ if error.is_wide() => ChildError::Wide(error.to_string()),
        _ => ChildError::Stream(error.to_string()),
    })
}

fn stream(reason: impl ToString) -> ChildError {
    ChildError::Stream(reason.to_string())
}

fn read_limits(words: &[&str]) -> Result<Limits, ChildError> {
    let [entries, bytes, window] = words else {
        return Err(stream("the unpacking child was started by hand"));
    };
    let number = |text: &str| {
        text.parse()
            .map_err(|_| stream(format!("invalid limit \"{text}\"")))
    };
    Ok(Limits {
        entries: number(entries)?,
        bytes: number(bytes)?,
        window: Window::read(window)?,
    })
}

#[cfg(test)]
mod corpus_tests;
#[cfg(test)]
mod hostile_tests;
#[cfg(test)]
mod memory_tests;
#[cfg(test)]
mod tests;
