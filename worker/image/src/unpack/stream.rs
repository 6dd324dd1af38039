//! One pass over a stream: decompress, hash, extract.

use std::fmt;
use std::io::{self, Read};
use std::os::fd::OwnedFd;

use skep_fs::archive::Reader;

use super::extract::{ExtractError, Extractor};
use super::{Kind, Limits, Unpacked, Window};
use crate::hasher::Hasher;

/// The zstd error for an oversized window: `ZSTD_error_frameParameter_windowTooLarge`, which is part of its stable API.
const WINDOW_TOO_LARGE: usize = 16_usize.wrapping_neg();

/// Why a stream was not unpacked.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamError {
    #[error("it is empty")]
    Empty,
    #[error("it is not a tar archive, plain or compressed with gzip or zstd: {0}")]
    NotTar(io::Error),
    #[error("it is corrupt: {0}")]
    Broken(io::Error),
    #[error("cannot unpack {path}: {fault}")]
    Entry { path: String, fault: ExtractError },
    #[error("cannot finish its directories: {0}")]
    Finish(ExtractError),
    #[error("it has more than {0} entries")]
    Entries(u64),
    #[error("it is truncated: its end marker is missing")]
    Truncated,
    #[error("it is corrupt, or several archives are joined: there is data after its end marker")]
    TrailingData,
}

impl StreamError {
    /// Returns whether the file system is full, which is not the stream's fault.
    pub(super) fn is_full(&self) -> bool {
        let error = match self {
            Self::Entry { fault, .. } | Self::Finish(fault) => match fault {
                ExtractError::System(errno) => io::Error::from(*errno).kind(),
                ExtractError::Stream(error) => error.kind(),
                ExtractError::Path(_) | ExtractError::Kind(_) => {
                    return false;
                }
            },
            _ => return false,
        };
        skep_fs::disk_space::is_full(error)
    }

    /// Returns whether the stream needs a larger window than allowed.
    pub(super) fn is_wide(&self) -> bool {
        let error = match self {
            Self::NotTar(error) | Self::Broken(error) => error,
            Self::Entry { fault, .. } | Self::Finish(fault) => match fault {
                ExtractError::Stream(error) => error,
                _ => return false,
            },
            Self::Empty | Self::Entries(_) | Self::Truncated | Self::TrailingData => return false,
        };
        error.to_string() == zstd::zstd_safe::get_error_name(WINDOW_TOO_LARGE)
    }
}

/// A reader that hashes its data and fails beyond a size limit.
struct Hashed<R> {
    inner: R,
    hasher: Hasher,
    bytes: u64,
    limit: u64,
}

impl<R> fmt::Debug for Hashed<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hashed")
            .field("bytes", &self.bytes)
            .finish_non_exhaustive()
    }
}

impl<R: Read> Read for Hashed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.bytes = self
            .bytes
            .saturating_add(u64::try_from(read).unwrap_or(u64::MAX));
        if self.bytes > self.limit {
            let limit = self.limit;
            return Err(io::Error::other(format!(
                "it holds more than {limit} bytes"
            )));
        }
        self.hasher.update(buffer.get(..read).unwrap_or_default());
        Ok(read)
    }
}

/// Unpacks `input` below `root`.
pub(super) fn unpack(
    input: impl Read + 'static,
    root: OwnedFd,
    kind: Kind,
    limits: Limits,
) -> Result<Unpacked, StreamError> {
    let hashed = Hashed {
        inner: decompressed(input, limits.window)?,
        hasher: Hasher::new(),
        bytes: 0,
        limit: limits.bytes,
    };
    let mut stream = Reader::new(hashed);
    let mut extractor = Extractor::new(root, kind);
    let mut entries = 0;
    loop {
        let next = stream.next_entry().map_err(|error| match entries {
            0 => StreamError::NotTar(error),
            _ => StreamError::Broken(error),
        })?;
        let Some(mut entry) = next else { break };
        entries += 1;
        if entries > limits.entries {
            return Err(StreamError::Entries(limits.entries));
        }
        extractor
            .make(&mut entry, &mut stream)
            .map_err(|fault| StreamError::Entry {
                path: String::from_utf8_lossy(&entry.path).into_owned(),
                fault,
            })?;
    }
    let skipped_attributes = extractor.skipped_attributes;
    let marks = extractor.finish().map_err(StreamError::Finish)?;
    let has_end_marker = stream.has_end_marker();
    let mut hashed = stream.into_inner();
    if kind == Kind::Volume {
        check_end(has_end_marker, &mut hashed)?;
    }
    // Trailing zeros are part of the digest.
    io::copy(&mut hashed, &mut io::sink()).map_err(StreamError::Broken)?;
    Ok(Unpacked {
        diff_id: hashed.hasher.digest().0,
        bytes: hashed.bytes,
        entries,
        opaque: marks.opaque,
        implied: marks.implied,
        skipped_attributes,
    })
}

/// Checks that no entries were lost, for a stream that has no digest to prove it.
fn check_end(has_end_marker: bool, rest: &mut impl Read) -> Result<(), StreamError> {
    if !has_end_marker {
        return Err(StreamError::Truncated);
    }
    for byte in io::BufReader::new(rest).bytes() {
        if byte.map_err(StreamError::Broken)? != 0 {
            return Err(StreamError::TrailingData);
        }
    }
    Ok(())
}

/// Wraps a stream in the decompressor that its magic bytes indicate.
fn decompressed(
    mut input: impl Read + 'static,
    window: Window,
) -> Result<Box<dyn Read>, StreamError> {
    let mut head = Vec::new();
    input
        .by_ref()
        .take(4)
        .read_to_end(&mut head)
        .map_err(StreamError::Broken)?;
    if head.is_empty() {
        return Err(StreamError::Empty);
    }
    let gzip = head.starts_with(&[0x1f, 0x8b]);
    let zstd = crate::decompress::is_zstd(&head);
    let whole = io::BufReader::with_capacity(256 << 10, io::Cursor::new(head).chain(input));
    if gzip {
        return Ok(Box::new(flate2::bufread::MultiGzDecoder::new(whole)));
    }
    if zstd {
        let mut decoder =
            zstd::stream::read::Decoder::with_buffer(whole).map_err(StreamError::Broken)?;
        decoder
            .window_log_max(window.log())
            .map_err(StreamError::Broken)?;
        return Ok(Box::new(decoder));
    }
    Ok(Box::new(whole))
}
