//! The files of a log: `PATH` is the current one; `PATH.1`, `PATH.2` and so on are older.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::seek;

/// Upper limit on rotated files; skep never writes more.
const MAX_FILES: u32 = 10_000;
/// Block size in bytes for reading backwards.
const BLOCK: u64 = 64 << 10;

/// An open log file with its identity, since rotation changes its name.
#[derive(Debug)]
pub struct OpenLogFile {
    pub file: File,
    device: u64,
    inode: u64,
}

impl OpenLogFile {
    fn open(path: &Path) -> io::Result<Option<Self>> {
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other?,
        };
        let about = file.metadata()?;
        let (device, inode) = (about.dev(), about.ino());
        Ok(Some(Self {
            file,
            device,
            inode,
        }))
    }

    fn is(&self, other: &Self) -> bool {
        (self.device, self.inode) == (other.device, other.inode)
    }

    /// Identifies the file by the FNV-1a hash of its first line, which has a time in nanoseconds. The inode of a closed
    /// file is soon that of another.
    pub fn fingerprint(&self) -> io::Result<u64> {
        let (mut hash, mut at, mut block) = (0xcbf2_9ce4_8422_2325_u64, 0, [0; 4096]);
        loop {
            let count = self.file.read_at(&mut block, at)?;
            for byte in block.iter().take(count) {
                if *byte == b'\n' {
                    return Ok(hash);
                }
                hash = (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
            }
            if count == 0 {
                return Ok(hash);
            }
            at += count as u64;
        }
    }

    /// Returns whether the file was last written before `since`.
    pub fn ends_before(&self, since: SystemTime) -> bool {
        let modified = self.file.metadata().and_then(|about| about.modified());
        modified.is_ok_and(|modified| modified < since)
    }
}

/// Opens all files and returns them oldest first.
///
/// They are opened newest first: a concurrent rotation moves each to a higher number, so a file is seen at most twice
/// and none is missed.
pub fn snapshot(path: &Path) -> io::Result<VecDeque<OpenLogFile>> {
    let mut files: VecDeque<OpenLogFile> = VecDeque::new();
    files.extend(OpenLogFile::open(path)?);
    for number in 1..MAX_FILES {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".{number}"));
        let Some(file) = OpenLogFile::open(&PathBuf::from(name))? else {
            break;
        };
        if !files.iter().any(|known| known.is(&file)) {
            files.push_front(file);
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
        let (found, at) = last_lines(&mut newest.file, wanted)?;
        seek(&mut newest.file, at)?;
        kept.push_front(newest);
        wanted = wanted.saturating_sub(found);
        if wanted == 0 {
            break;
        }
    }
    Ok(kept)
}

/// Returns how many of the last `wanted` lines a file has, and the offset where they start.
fn last_lines(file: &mut File, wanted: u64) -> io::Result<(u64, u64)> {
    let length = file.metadata()?.len();
    let (mut at, mut ends) = (length, 0_u64);
    let mut block = Vec::new();
    while at > 0 {
        let from = at.saturating_sub(BLOCK);
        block.resize(usize::try_from(at - from).unwrap_or(0), 0);
        seek(file, from)?;
        file.read_exact(&mut block)?;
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
