//! The file of `skep swarm backup`: a header, the objects of the cluster's state, and a checksum.

use std::io::{self, Read, Write};

use prost::Message;
use sha2::{Digest, Sha256};

/// No object comes near this size; a larger length indicates corruption.
const MAX_OBJECT_BYTES: u32 = 64 << 20;

const MAGIC: &[u8; 8] = b"skepback";
const VERSION: u32 = 1;
/// Far larger than any valid header; a greater length means corruption.
const MAX_HEADER_LEN: u32 = 64 << 10;
const CHECKSUM_LEN: usize = 32;

/// Why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file is not a backup.
    #[error("this is not a skep backup; create one on a manager with: skep swarm backup")]
    Foreign,
    /// Written by a newer skep.
    #[error(
        "the backup has format {0}, but this skep supports {VERSION}: restore it with the version that created it, \
         or a newer one"
    )]
    Version(u32),
    /// Truncated or altered.
    #[error("the backup is damaged ({0}): nothing was restored; use another copy")]
    Damaged(String),
    /// An I/O operation failed.
    #[error("cannot read the backup: {0}")]
    Io(io::Error),
}

impl From<io::Error> for BackupError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Damaged("unexpected end of file".into()),
            io::ErrorKind::InvalidData => Self::Damaged(error.to_string()),
            _ => Self::Io(error),
        }
    }
}

/// Writes a file whose objects `write_state` writes.
///
/// # Errors
/// Fails if writing fails.
pub fn write(
    out: &mut dyn Write,
    head: &impl Message,
    write_state: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let mut out = Checksummed::new(out);
    let head = head.encode_to_vec();
    let len = u32::try_from(head.len()).map_err(io::Error::other)?;
    out.write_all(MAGIC)?;
    out.write_all(&VERSION.to_le_bytes())?;
    out.write_all(&len.to_le_bytes())?;
    out.write_all(&head)?;
    write_state(&mut out)?;
    let (out, sum) = out.finish();
    out.write_all(&sum)?;
    out.flush()
}

/// Reads and verifies a whole file. Returns its header, and what `read_state` makes of its objects.
///
/// # Errors
/// Fails if the input is not a backup, is damaged, has trailing data, or cannot be read.
pub fn read<H: Message + Default, S>(
    input: &mut dyn Read,
    read_state: impl FnOnce(&mut dyn Read) -> io::Result<S>,
) -> Result<(H, S), BackupError> {
    let mut input = Checksummed::new(input);
    let mut magic = [0; 8];
    if input.read_exact(&mut magic).is_err() || &magic != MAGIC {
        return Err(BackupError::Foreign);
    }
    let version = number(&mut input)?;
    if version != VERSION {
        return Err(BackupError::Version(version));
    }
    let len = number(&mut input)?;
    if len > MAX_HEADER_LEN {
        return Err(BackupError::Damaged(format!(
            "invalid header length of {len} bytes"
        )));
    }
    let mut head = vec![0; usize::try_from(len).unwrap_or_default()];
    input.read_exact(&mut head)?;
    let head = H::decode(head.as_slice())
        .map_err(|error| BackupError::Damaged(format!("invalid header: {error}")))?;

    let state = read_state(&mut input)?;
    let (input, sum) = input.finish();
    let mut kept = [0; CHECKSUM_LEN];
    input.read_exact(&mut kept)?;
    if kept != sum {
        return Err(BackupError::Damaged("checksum mismatch".into()));
    }
    if input.read(&mut [0])? != 0 {
        return Err(BackupError::Damaged(
            "trailing data after the checksum".into(),
        ));
    }
    Ok((head, state))
}

/// Reads the next encoded object of a backup or a snapshot. Returns `None` at the end marker.
///
/// # Errors
/// Fails if the input ends early, or a length is corrupt.
pub fn next_object(input: &mut dyn Read) -> io::Result<Option<Vec<u8>>> {
    let len = number(input)?;
    if len == u32::MAX {
        return Ok(None);
    }
    if len > MAX_OBJECT_BYTES {
        let why = format!("snapshot object of {len} bytes exceeds the size limit");
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }

    let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
    input.read_exact(&mut bytes)?;
    Ok(Some(bytes))
}

fn number(input: &mut dyn Read) -> io::Result<u32> {
    let mut bytes = [0; 4];
    input.read_exact(&mut bytes)?;
    Ok(u32::from_le_bytes(bytes))
}

/// A reader or writer that computes the SHA-256 of the bytes passing through.
struct Checksummed<T> {
    through: T,
    sum: Sha256,
}

impl<T> Checksummed<T> {
    fn new(through: T) -> Self {
        let sum = Sha256::new();
        Self { through, sum }
    }

    fn finish(self) -> (T, [u8; CHECKSUM_LEN]) {
        (self.through, self.sum.finalize().into())
    }
}

impl Write for Checksummed<&mut dyn Write> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.through.write(bytes)?;
        self.sum.update(bytes.get(..written).unwrap_or_default());
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.through.flush()
    }
}

impl Read for Checksummed<&mut dyn Read> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.through.read(bytes)?;
        self.sum.update(bytes.get(..read).unwrap_or_default());
        Ok(read)
    }
}
