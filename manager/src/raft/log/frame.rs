//! The on-disk format of the log, as pure functions over bytes.
//!
//! A segment is a fixed-length file that holds one or more *runs*. A run starts at a multiple of 4 KiB with a header,
//! written twice in that block so that one bad sector cannot hide the run. The header holds a random incarnation and a
//! salt, and identifies the previous run and where it ended. Frames follow at multiples of 512 bytes, each one batch
//! that was written and synced together, so a sector with an acknowledged record is never rewritten. A frame carries
//! its run's incarnation and a sequence number, so that stale data in a recycled segment is never mistaken for current
//! data.

use crate::raft::seal::{SaltBytes, SealError, Sealer};

/// Alignment of runs: one page, the unit that file systems write.
pub(crate) const BLOCK: u64 = 4096;
/// Alignment of frames: the unit that disks write atomically.
pub(crate) const SECTOR: u64 = 512;
/// Size of a frame header in bytes.
pub(crate) const FRAME_HEAD: usize = 32;
/// Maximum number of bytes that encryption adds to a payload.
pub(crate) const SEAL_OVERHEAD: usize = 16;

const BLOCK_LEN: usize = 4096;
const SECTOR_LEN: usize = 512;
const RUN_MAGIC: &[u8; 8] = b"skepwal\0";
const RUN_VERSION: u32 = 1;
const RUN_LEN: usize = 84;
const RUN_COPY: usize = 2048;
const FRAME_MAGIC: &[u8; 4] = b"skfr";
const FRAME_VERSION: u8 = 1;

/// A run header is intact but has an unknown format version.
#[derive(Debug, thiserror::Error)]
#[error("log format {0} is not known: written by a newer skep, upgrade this manager")]
pub(crate) struct UnknownVersion(u32);

/// The header of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    /// Sequence number among all runs of this log, without gaps.
    pub order: u64,
    /// A random id that is never reused.
    pub incarnation: u64,
    /// Incarnation of the previous run; 0 for the first run.
    pub before: u64,
    /// The offset in its file at which the previous run ended.
    pub before_end: u64,
    /// Salt for the key that encrypts its frames.
    pub salt: SaltBytes,
}

/// Rounds `at` up to a multiple of `unit`.
pub(crate) fn align(at: u64, unit: u64) -> u64 {
    at.next_multiple_of(unit)
}

/// Returns the on-disk size of a payload of `len` bytes, encrypted and padded.
pub(crate) fn frame_len(len: usize) -> u64 {
    align((FRAME_HEAD + SEAL_OVERHEAD + len) as u64, SECTOR)
}

impl Run {
    /// Encodes the header block.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut one = Vec::with_capacity(RUN_LEN);
        one.extend_from_slice(RUN_MAGIC);
        one.extend_from_slice(&RUN_VERSION.to_le_bytes());
        one.extend_from_slice(&[0; 4]);
        for number in [self.order, self.incarnation, self.before, self.before_end] {
            one.extend_from_slice(&number.to_le_bytes());
        }
        one.extend_from_slice(&self.salt);
        one.extend_from_slice(&crc32c::crc32c(&one).to_le_bytes());
        let mut block = one.clone();
        block.resize(RUN_COPY, 0);
        block.extend_from_slice(&one);
        block.resize(BLOCK_LEN, 0);
        block
    }

    /// Decodes the header in the block at `at`, if there is an intact one.
    pub(crate) fn decode(bytes: &[u8], at: u64) -> Result<Option<Self>, UnknownVersion> {
        let Ok(at) = usize::try_from(at) else {
            return Ok(None);
        };
        let copies = [at, at + RUN_COPY].map(|at| Self::decode_copy(bytes, at));
        let mut best: Option<Self> = None;
        for copy in copies {
            if let Some(run) = copy?
                && best.as_ref().is_none_or(|b| run.order > b.order)
            {
                best = Some(run);
            }
        }
        Ok(best)
    }

    fn decode_copy(bytes: &[u8], at: usize) -> Result<Option<Self>, UnknownVersion> {
        let Some(copy) = bytes.get(at..at + RUN_LEN) else {
            return Ok(None);
        };
        let Some((body, crc)) = copy.split_last_chunk::<4>() else {
            return Ok(None);
        };
        if !body.starts_with(RUN_MAGIC) || crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
            return Ok(None);
        }
        let version = u32_at(body, 8).unwrap_or(0);
        if version != RUN_VERSION {
            return Err(UnknownVersion(version));
        }
        let run = || {
            Some(Self {
                order: u64_at(body, 16)?,
                incarnation: u64_at(body, 24)?,
                before: u64_at(body, 32)?,
                before_end: u64_at(body, 40)?,
                salt: body.get(48..80)?.try_into().ok()?,
            })
        };
        Ok(run())
    }
}

/// An intact frame of a run, with its payload still encrypted.
#[derive(Debug)]
pub(crate) struct Frame<'a> {
    /// Its number in the run, from 0.
    pub count: u64,
    /// The offset of the next frame.
    pub end: u64,
    cipher: u8,
    bound: &'a [u8],
    sealed: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Decodes the frame of run `incarnation` at `at`, if there is an intact one.
    pub(crate) fn decode(bytes: &'a [u8], at: u64, incarnation: u64) -> Option<Self> {
        let start = usize::try_from(at).ok()?;
        let head = bytes.get(start..start.checked_add(FRAME_HEAD)?)?;
        if !head.starts_with(FRAME_MAGIC) || u64_at(head, 8)? != incarnation {
            return None;
        }
        if *head.get(4)? != FRAME_VERSION {
            return None;
        }
        let len = usize::try_from(u32_at(head, 24)?).ok()?;
        let from = start + FRAME_HEAD;
        let sealed = bytes.get(from..from.checked_add(len)?)?;
        let bound = head.get(..28)?;
        let crc = crc32c::crc32c_append(crc32c::crc32c(bound), sealed);
        if crc != u32_at(head, 28)? {
            return None;
        }
        let end = align(at + (FRAME_HEAD + len) as u64, SECTOR);
        Some(Self {
            count: u64_at(head, 16)?,
            end,
            cipher: *head.get(5)?,
            bound,
            sealed,
        })
    }

    /// Decrypts the payload.
    pub(crate) fn open(&self, sealer: &Sealer) -> Result<Vec<u8>, SealError> {
        let mut payload = self.sealed.to_vec();
        sealer.open(self.cipher, self.count, self.bound, &mut payload)?;
        Ok(payload)
    }
}

/// Encrypts `payload` as frame number `count` of run `incarnation`, padded to whole sectors.
pub(crate) fn encode_frame(
    sealer: &Sealer,
    incarnation: u64,
    count: u64,
    mut payload: Vec<u8>,
) -> Result<Vec<u8>, SealError> {
    let len = u32::try_from(payload.len() + sealer.overhead()).map_err(|_| SealError::Refused)?;
    let mut head = Vec::with_capacity(FRAME_HEAD);
    head.extend_from_slice(FRAME_MAGIC);
    head.extend_from_slice(&[FRAME_VERSION, sealer.cipher(), 0, 0]);
    head.extend_from_slice(&incarnation.to_le_bytes());
    head.extend_from_slice(&count.to_le_bytes());
    head.extend_from_slice(&len.to_le_bytes());
    sealer.seal(count, &head, &mut payload)?;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&head), &payload);
    let mut frame = head;
    frame.reserve_exact(payload.len() + SECTOR_LEN);
    frame.extend_from_slice(&crc.to_le_bytes());
    frame.extend_from_slice(&payload);
    frame.resize(frame.len().next_multiple_of(SECTOR_LEN), 0);
    Ok(frame)
}

/// Returns the offset of the first intact frame of this run at or after `from` whose number is at least `count`.
pub(crate) fn find_frame_after(
    bytes: &[u8],
    from: u64,
    incarnation: u64,
    count: u64,
) -> Option<u64> {
    let end = bytes.len() as u64;
    (align(from, SECTOR)..end)
        .step_by(SECTOR_LEN)
        .find(|at| Frame::decode(bytes, *at, incarnation).is_some_and(|f| f.count >= count))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}
