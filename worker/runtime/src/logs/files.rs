//! The files of a log: `PATH` is the current one; `PATH.1`, `PATH.2` and so on are older, and may be compressed as
//! `PATH.1.gz`.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::{Duration, SystemTime};

use flate2::read::GzDecoder;

/// Upper limit on rotated files; skep never writes more.
const MAX_FILES: u32 = 10_000;
/// Block size in bytes for reading backwards.
const BLOCK: u64 = 64 << 10;
/// A search for a time ends within so many bytes of it.
const PROBE: u64 = 4 << 10;
/// The clock of a file system is coarse, so a file may look older than its last line.
const CLOCK_MARGIN: Duration = Duration::from_secs(2);

/// An open log file with its identity, since rotation changes its name. Offsets are those of its uncompressed content.
#[derive(Debug)]
pub struct OpenLogFile {
    file: File,
    is_compressed: bool,
    /// Its own, or that of the file which it is the compressed copy of.
    inode: u64,
    /// Created by the first read of a compressed file; a log can have thousands.
    decoder: Option<Box<GzDecoder<File>>>,
    offset: u64,
}

/// Reads a file from its start, without moving its offset.
struct FromStart<'a>(&'a File, u64);

impl Read for FromStart<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read_at(buffer, self.1)?;
        self.1 += count as u64;
        Ok(count)
    }
}

/// A damaged compressed file ends at the damage, so that the newer files can still be read.
fn decompress(decoder: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    decoder
        .read(buffer)
        .or_else(|error| match error.raw_os_error() {
            Some(_) => Err(error),
            None => Ok(0),
        })
}

impl OpenLogFile {
    fn open(path: &Path, suffix: &str) -> io::Result<Option<Self>> {
        let mut name = path.as_os_str().to_owned();
        name.push(suffix);
        let file = match File::open(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other?,
        };
        let is_compressed = suffix.ends_with(".gz");
        let source = || {
            let decoder = GzDecoder::new(FromStart(&file, 0));
            std::str::from_utf8(decoder.header()?.comment()?)
                .ok()?
                .parse()
                .ok()
        };
        let inode = match is_compressed.then(source).flatten() {
            Some(inode) => inode,
            None => file.metadata()?.ino(),
        };
        Ok(Some(Self {
            file,
            is_compressed,
            inode,
            decoder: None,
            offset: 0,
        }))
    }

    fn is(&self, other: &Self) -> bool {
        // The inode of a file that was compressed is soon that of another.
        let are_open = !self.is_compressed && !other.is_compressed;
        self.inode == other.inode
            && (are_open || self.fingerprint().ok() == other.fingerprint().ok())
    }

    /// Reads on; returns 0 at the current end.
    pub fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = match &mut self.decoder {
            Some(decoder) => decompress(decoder, buffer)?,
            None if self.is_compressed => {
                self.file.seek(SeekFrom::Start(0))?;
                let decoder = Box::new(GzDecoder::new(self.file.try_clone()?));
                decompress(self.decoder.insert(decoder), buffer)?
            }
            None => self.file.read_at(buffer, self.offset)?,
        };
        self.offset += count as u64;
        Ok(count)
    }

    /// The offset of the next read.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The length of a file that can still grow or be truncated. A compressed one is always read to its end.
    pub fn length(&self) -> io::Result<u64> {
        if self.is_compressed {
            return Ok(self.offset);
        }
        Ok(self.file.metadata()?.len())
    }

    /// Moves to an offset.
    pub fn seek(&mut self, offset: u64) -> io::Result<()> {
        if !self.is_compressed {
            self.offset = offset;
            return Ok(());
        }
        (self.decoder, self.offset) = (None, 0);
        let mut block = Vec::new();
        while self.offset < offset {
            block.resize(
                usize::try_from(BLOCK.min(offset - self.offset)).unwrap_or(0),
                0,
            );
            if self.read(&mut block)? == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Passes the content to `visit` from its start, piece by piece, while that returns true.
    fn scan(&self, mut visit: impl FnMut(&[u8]) -> bool) -> io::Result<()> {
        let (mut plain, mut block) = (FromStart(&self.file, 0), [0; 4096]);
        let mut decoder = self
            .is_compressed
            .then(|| GzDecoder::new(FromStart(&self.file, 0)));
        loop {
            let count = match &mut decoder {
                Some(decoder) => decompress(decoder, &mut block)?,
                None => plain.read(&mut block)?,
            };
            if count == 0 || !visit(block.get(..count).unwrap_or_default()) {
                return Ok(());
            }
        }
    }

    /// Identifies the file by the FNV-1a hash of its first line, which has a time in nanoseconds. The inode of a closed
    /// file is soon that of another.
    pub fn fingerprint(&self) -> io::Result<u64> {
        let mut hash = 0xcbf2_9ce4_8422_2325_u64;
        self.scan(|piece| {
            for byte in piece.iter().take_while(|byte| **byte != b'\n') {
                hash = (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
            }
            !piece.contains(&b'\n')
        })?;
        Ok(hash)
    }

    /// As [`last_lines`], for a file that can only be read forwards.
    fn last_compressed_lines(&self, wanted: u64) -> io::Result<(u64, u64)> {
        let mut lines = 0;
        self.scan(|piece| {
            lines += piece.iter().filter(|byte| **byte == b'\n').count() as u64;
            true
        })?;
        let (mut skip, mut offset) = (lines.saturating_sub(wanted), 0);
        self.scan(|piece| {
            for line in piece.split_inclusive(|byte| *byte == b'\n') {
                if skip == 0 {
                    return false;
                }
                offset += line.len() as u64;
                skip -= u64::from(line.ends_with(b"\n"));
            }
            true
        })?;
        Ok((lines.min(wanted), offset))
    }

    /// Moves close to the first record from `since` on, by bisection. It stays if it sees that the clock was set back.
    pub fn skip_before(&mut self, since: SystemTime) -> io::Result<()> {
        let mut end = self.length()?;
        if end.saturating_sub(self.offset) <= BLOCK {
            return Ok(());
        }
        let Some((mut start, mut earliest)) = self.record_after(self.offset)? else {
            return Ok(());
        };
        if earliest >= since {
            return Ok(());
        }

        let mut latest = None;
        while end.saturating_sub(start) > PROBE {
            let middle = start.midpoint(end);
            match self.record_after(middle)? {
                Some((_, at)) if at < earliest || latest.is_some_and(|latest| at > latest) => {
                    return Ok(());
                }
                Some((offset, at)) if at < since => (start, earliest) = (offset, at),
                Some((_, at)) => (end, latest) = (middle, Some(at)),
                None => end = middle,
            }
        }
        self.offset = start;
        Ok(())
    }

    /// Returns the offset and the time of the first whole record after the line at `offset`.
    fn record_after(&self, offset: u64) -> io::Result<Option<(u64, SystemTime)>> {
        let source = FromStart(&self.file, offset).take(2 * super::MAX_LINE as u64);
        let mut lines = BufReader::new(source);
        let start = offset + lines.skip_until(b'\n')? as u64;
        let mut line = Vec::new();
        lines.read_until(b'\n', &mut line)?;
        Ok(super::line::parse(&line).map(|record| (start, record.at)))
    }

    /// Returns whether the file was last written before `since`.
    pub fn ends_before(&self, since: SystemTime) -> bool {
        let modified = self.file.metadata().and_then(|about| about.modified());
        modified.is_ok_and(|modified| {
            since
                .duration_since(modified)
                .is_ok_and(|age| age > CLOCK_MARGIN)
        })
    }
}

/// Opens all files and returns them oldest first.
///
/// They are opened newest first: a concurrent rotation moves each to a higher number, so a file is seen at most twice
/// and none is missed.
pub fn snapshot(path: &Path) -> io::Result<VecDeque<OpenLogFile>> {
    let mut files: VecDeque<OpenLogFile> = VecDeque::new();
    files.extend(OpenLogFile::open(path, "")?);
    let mut is_gap = false;
    for number in 1..MAX_FILES {
        // In this order, because the compressed file appears before the other is removed.
        let file = match OpenLogFile::open(path, &format!(".{number}"))? {
            None => OpenLogFile::open(path, &format!(".{number}.gz"))?,
            plain => plain,
        };
        // One number is free during a rotation, and stays so if the supervisor is killed then.
        if std::mem::replace(&mut is_gap, file.is_none()) && is_gap {
            break;
        }
        let Some(file) = file else { continue };
        match files.iter().position(|known| known.is(&file)) {
            // After several rotations, the files that were opened since then may be newer. The older ones come again.
            Some(position) => drop(files.drain(..position)),
            None => files.push_front(file),
        }
    }
    Ok(files)
}

/// Returns the `files` that are newer than `present`, or all if it is gone.
pub fn after(present: &OpenLogFile, mut files: VecDeque<OpenLogFile>) -> VecDeque<OpenLogFile> {
    match files.iter().position(|file| file.is(present)) {
        Some(at) => files.split_off(at + 1),
        None => files,
    }
}

/// Keeps the files that contain the last `lines` lines, and seeks the first to where they start.
pub fn tail_of(mut files: VecDeque<OpenLogFile>, lines: u64) -> io::Result<VecDeque<OpenLogFile>> {
    let mut wanted = lines;
    let mut kept = VecDeque::new();
    while let Some(mut newest) = files.pop_back() {
        let (found, at) = match newest.is_compressed {
            true => newest.last_compressed_lines(wanted)?,
            false => last_lines(&newest.file, wanted)?,
        };
        newest.seek(at)?;
        kept.push_front(newest);
        wanted = wanted.saturating_sub(found);
        if wanted == 0 {
            break;
        }
    }
    Ok(kept)
}

/// Returns how many of the last `wanted` lines a file has, and the offset where they start.
fn last_lines(file: &File, wanted: u64) -> io::Result<(u64, u64)> {
    let length = file.metadata()?.len();
    let (mut at, mut ends) = (length, 0_u64);
    let mut block = Vec::new();
    while at > 0 {
        let from = at.saturating_sub(BLOCK);
        block.resize(usize::try_from(at - from).unwrap_or(0), 0);
        file.read_exact_at(&mut block, from)?;
        for (offset, _) in block
            .iter()
            .enumerate()
            .rev()
            .filter(|(_, byte)| **byte == b'\n')
        {
            // The wanted lines start after the newline of the line before them.
            if ends == wanted {
                return Ok((wanted, from + u64::try_from(offset).unwrap_or(0) + 1));
            }
            ends += 1;
        }
        at = from;
    }
    Ok((ends.min(wanted), 0))
}
