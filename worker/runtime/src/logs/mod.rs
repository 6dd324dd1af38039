//! Reads the logs that supervisors write: JSON lines, in files that may be rotated while they are read.
//!
//! It blocks, so run it on its own thread. It never writes and needs no supervisor: a log is readable as long as its
//! files exist.

mod files;
mod line;
#[cfg(test)]
mod tests;
mod wake;

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use files::{OpenLogFile, after, snapshot, tail_of};
pub use line::{Record, Stream, parse as parse_line};
use wake::DirWatch;

/// Bytes read at a time.
const CHUNK: usize = 64 << 10;
/// Maximum size of one JSON line in bytes; skep never writes a longer one.
const MAX_LINE: usize = 1 << 20;
/// How long a follower waits before it checks whether its client is still there.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Selects which records to read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Range {
    /// Only the last N records; `None` for all.
    pub tail: Option<u64>,
    /// Skip records before this time.
    pub since: Option<SystemTime>,
    /// Skip records after this time.
    pub until: Option<SystemTime>,
}

/// A place between two lines of a log. It stays valid when the log is rotated, and can be stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Position {
    /// Identifies a file by its content.
    pub file: u64,
    /// Bytes from its start.
    pub offset: u64,
}

/// The result of one read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Next {
    /// Records, in order.
    Records(Vec<Record>),
    /// No more records for now.
    Drained,
    /// No further record can fall in the range.
    Over,
}

/// Reads one log from its oldest file to its newest, and follows it.
pub struct Reader {
    path: PathBuf,
    range: Range,
    /// The file being read.
    file: Option<OpenLogFile>,
    /// Newer files, as of the last scan.
    newer: VecDeque<OpenLogFile>,
    /// The partial line read so far.
    unfinished: Vec<u8>,
    chunk: Vec<u8>,
    wake: Option<DirWatch>,
    over: bool,
}

impl Reader {
    /// Opens the log whose newest file is at `path`. A log without a file is empty.
    ///
    /// # Errors
    /// Fails if a file cannot be opened.
    pub fn open(path: PathBuf, range: Range) -> io::Result<Self> {
        let mut files = snapshot(&path)?;
        if let Some(tail) = range.tail {
            files = tail_of(files, tail)?;
        }
        if let Some(since) = range.since {
            // Skip files last written before `since`, but keep the newest, which may still be written to.
            while files.len() > 1
                && files
                    .front()
                    .is_some_and(|oldest| oldest.ends_before(since))
            {
                files.pop_front();
            }
            for file in &mut files {
                file.skip_before(since)?;
            }
        }
        Ok(Self {
            path,
            range,
            file: files.pop_front(),
            newer: files,
            unfinished: Vec::new(),
            chunk: vec![0; CHUNK],
            wake: None,
            over: false,
        })
    }

    /// Returns the position after the records that were just read.
    ///
    /// # Errors
    /// Fails on a file system error.
    pub fn position(&mut self) -> io::Result<Position> {
        let Some(open) = &mut self.file else {
            return Ok(Position::default());
        };
        Ok(Position {
            file: open.fingerprint()?,
            offset: open.offset().saturating_sub(self.unfinished.len() as u64),
        })
    }

    /// Moves a reader that has read nothing yet to `position`. Returns false if its file is gone.
    ///
    /// # Errors
    /// Fails on a file system error.
    pub fn resume(&mut self, position: Position) -> io::Result<bool> {
        let files = self.file.iter().chain(&self.newer);
        let fingerprints: Vec<u64> = files
            .map(OpenLogFile::fingerprint)
            .collect::<io::Result<_>>()?;
        let Some(older) = fingerprints.iter().position(|file| *file == position.file) else {
            return Ok(false);
        };
        for _ in 0..older {
            self.file = self.newer.pop_front();
        }
        if let Some(open) = &mut self.file {
            open.seek(position.offset)?;
        }
        Ok(true)
    }

    /// Reads the next records.
    ///
    /// # Errors
    /// Fails on a file system error.
    pub fn read_on(&mut self) -> io::Result<Next> {
        loop {
            if self.over {
                return Ok(Next::Over);
            }
            let records = self.read_once()?;
            if let Some(records) = records {
                if !records.is_empty() {
                    return Ok(Next::Records(records));
                }
                continue;
            }
            if !self.advance()? {
                let passed = self
                    .range
                    .until
                    .is_some_and(|until| SystemTime::now() > until);
                self.over |= passed;
                return Ok(if self.over { Next::Over } else { Next::Drained });
            }
        }
    }

    /// Waits up to half a second for new data.
    ///
    /// # Errors
    /// Fails if polling fails.
    pub fn wait(&mut self) -> io::Result<()> {
        match &mut self.wake {
            Some(wake) => wake.wait(POLL_INTERVAL),
            // Return at once so that the caller reads again, or writes made before the watch was set up would be
            // missed.
            None => {
                let directory = self.path.parent().unwrap_or(&self.path);
                self.wake = Some(DirWatch::new(directory));
                Ok(())
            }
        }
    }

    /// Reads once from the current file. Returns `None` at its current end.
    fn read_once(&mut self) -> io::Result<Option<Vec<Record>>> {
        let Some(file) = &mut self.file else {
            return Ok(None);
        };
        let count = file.read(&mut self.chunk)?;
        if count == 0 {
            if file.length()? >= file.offset() {
                return Ok(None);
            }
            // The file was truncated, and the supervisor appends at its new end.
            file.seek(0)?;
            self.unfinished.clear();
            return Ok(Some(Vec::new()));
        }
        let bytes = self.chunk.get(..count).unwrap_or_default();
        let mut records = Vec::new();
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.unfinished.extend_from_slice(piece);
            if !piece.ends_with(b"\n") {
                if self.unfinished.len() > MAX_LINE {
                    self.unfinished.clear();
                }
                continue;
            }
            // Skip a line that a machine crash truncated.
            let record = line::parse(&self.unfinished);
            self.unfinished.clear();
            let Some(record) = record else { continue };
            if self.range.until.is_some_and(|until| record.at > until) {
                self.over = true;
                break;
            }
            if self.range.since.is_none_or(|since| record.at >= since) {
                records.push(record);
            }
        }
        Ok(Some(records))
    }

    /// Moves to the next file. Returns false if there is none.
    fn advance(&mut self) -> io::Result<bool> {
        if self.newer.is_empty() {
            let Some(present) = &self.file else {
                self.newer = snapshot(&self.path)?;
                self.file = self.newer.pop_front();
                return Ok(self.file.is_some());
            };
            let newer = after(present, snapshot(&self.path)?);
            if newer.is_empty() {
                return Ok(false);
            }
            self.newer = newer;
            // Data may have been appended between the last read and the rotation, so read it one last time.
            if self.has_more()? {
                return Ok(true);
            }
        }
        self.file = self.newer.pop_front();
        self.unfinished.clear();
        Ok(self.file.is_some())
    }

    fn has_more(&self) -> io::Result<bool> {
        let Some(present) = &self.file else {
            return Ok(false);
        };
        Ok(present.length()? > present.offset())
    }
}
