//! Writes the container's output as JSON lines to files of limited size and number.
//!
//! A full or failing disk never stops the container: what cannot be written is dropped. A line longer than
//! [`LINE_LIMIT`] is split into pieces between characters, and only the last ends in a newline.

use crate::compress::Compression;
use memchr::memchr;
use skep_shim::plan;
use std::fs::{File, OpenOptions, remove_file, rename};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Maximum number of bytes of a line in one log record, not counting the rest of a character from the previous one.
const LINE_LIMIT: usize = 16 << 10;

/// Bytes after which buffered records are written. Attributes can make a read of short lines thousands of times larger.
const WRITE_LIMIT: usize = 1 << 20;

/// The stream that output came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    Output,
    Errors,
}

/// An open log. Without log settings it discards everything.
pub struct Log {
    open: Option<LogFile>,
    output: Vec<u8>,
    errors: Vec<u8>,
    /// A buffer, kept to reuse its allocation.
    lines: Vec<u8>,
}

/// The current log file.
struct LogFile {
    bounds: plan::Log,
    file: File,
    written: u64,
    /// That of the file which was rotated last, while it is in progress.
    compression: Option<Compression>,
}

impl Log {
    /// Opens the log for appending.
    pub fn open(bounds: Option<&plan::Log>) -> io::Result<Self> {
        let open = bounds.map(LogFile::new).transpose()?;
        Ok(Self {
            open,
            output: Vec::new(),
            errors: Vec::new(),
            lines: Vec::new(),
        })
    }

    /// Logs bytes that were just read from a pipe.
    pub fn take(&mut self, stream: Stream, bytes: &[u8]) {
        let Some(open) = &mut self.open else { return };
        let end = line_end(stream, since_epoch(), open.bounds.attrs.as_deref());
        let pending = match stream {
            Stream::Output => &mut self.output,
            Stream::Errors => &mut self.errors,
        };
        self.lines.clear();
        let mut rest = bytes;
        while !rest.is_empty() {
            let length = memchr(b'\n', rest).map_or(rest.len(), |at| at + 1);
            let (piece, after) = rest.split_at(length);
            rest = after;
            for part in piece.chunks(LINE_LIMIT) {
                if pending.len() + part.len() > LINE_LIMIT {
                    let whole = whole_characters(pending);
                    if whole > 0 {
                        push_line(&mut self.lines, &pending[..whole], &end);
                        pending.drain(..whole);
                    }
                }
                if !part.ends_with(b"\n") {
                    pending.extend_from_slice(part);
                } else if pending.is_empty() {
                    push_line(&mut self.lines, part, &end);
                } else {
                    pending.extend_from_slice(part);
                    push_line(&mut self.lines, pending, &end);
                    pending.clear();
                }
            }
            if self.lines.len() > WRITE_LIMIT {
                open.write(&self.lines);
                self.lines.clear();
            }
        }
        open.write(&self.lines);
    }

    /// Whether [`Self::compress`] has work to do.
    pub fn is_compressing(&self) -> bool {
        self.open
            .as_ref()
            .is_some_and(|it| it.compression.is_some())
    }

    /// Compresses a piece of a rotated file, if there is one.
    pub fn compress(&mut self) {
        if let Some(open) = &mut self.open {
            open.compress();
        }
    }

    /// Flushes unterminated lines, and completes the compression of a rotated file.
    pub fn finish(&mut self) {
        let Some(open) = &mut self.open else { return };
        let rests = [
            (Stream::Output, &mut self.output),
            (Stream::Errors, &mut self.errors),
        ];
        for (stream, rest) in rests {
            if !rest.is_empty() {
                self.lines.clear();
                let end = line_end(stream, since_epoch(), open.bounds.attrs.as_deref());
                push_line(&mut self.lines, rest, &end);
                rest.clear();
                open.write(&self.lines);
            }
        }
        while open.compress() {}
    }
}

impl LogFile {
    fn new(bounds: &plan::Log) -> io::Result<Self> {
        let file = open(&bounds.path)?;
        let written = file.metadata()?.len();
        Ok(Self {
            bounds: bounds.clone(),
            file,
            written,
            compression: None,
        })
    }

    fn write(&mut self, lines: &[u8]) {
        let length = u64::try_from(lines.len()).unwrap_or(u64::MAX);
        if length == 0 {
            return;
        }
        if self.is_full(length) {
            // It may have been truncated to free space.
            self.written = self.file.metadata().map_or(self.written, |it| it.len());
            if self.is_full(length) {
                self.rotate();
            }
        }
        if self.file.write_all(lines).is_ok() {
            self.written = self.written.saturating_add(length);
        }
    }

    fn is_full(&self, more: u64) -> bool {
        self.written > 0 && self.written.saturating_add(more) > self.bounds.max_bytes
    }

    /// Returns whether there is more to compress. After a failure, such as a full disk, the file stays uncompressed.
    fn compress(&mut self) -> bool {
        self.compression.take_if(|it| !it.step().unwrap_or(false));
        self.compression.is_some()
    }

    /// Creates the new file first, then renames the older ones. On failure, logging continues in the current file: an
    /// oversized log is better than lost output.
    fn rotate(&mut self) {
        while self.compress() {}
        let path = &self.bounds.path;
        let fresh = format!("{path}.new");
        let Ok(file) = open(&fresh) else { return };
        let oldest = self.bounds.max_files.saturating_sub(1);
        let suffixes: &[&str] = if self.bounds.compress {
            &["", ".gz"]
        } else {
            &[""]
        };
        let name = |number: u32, suffix: &str| format!("{path}.{number}{suffix}");
        for suffix in suffixes.iter().filter(|_| self.bounds.compress) {
            // The file that takes its number may have the other suffix.
            let _ = remove_file(name(oldest, suffix));
        }
        for number in (1..oldest).rev() {
            for suffix in suffixes {
                let _ = rename(name(number, suffix), name(number + 1, suffix));
            }
        }
        let moved = match oldest {
            // The new file replaces the current one.
            0 => Ok(()),
            _ => rename(path, format!("{path}.1")),
        };
        let moved = moved.or_else(|error| match error.kind() {
            // The file was deleted, for example to free space.
            io::ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        });
        if moved.and_then(|()| rename(&fresh, path)).is_ok() {
            self.file = file;
            self.written = 0;
            if self.bounds.compress && oldest > 0 {
                self.compression = Compression::start(path).ok();
            }
        }
    }
}

fn open(path: &str) -> io::Result<File> {
    OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o640)
        .open(path)
}

/// Time since 1970 by the host's clock.
pub fn since_epoch() -> Duration {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

/// Returns the JSON suffix shared by all lines that are read at the same time.
fn line_end(stream: Stream, at: Duration, attrs: Option<&str>) -> Vec<u8> {
    let name = match stream {
        Stream::Output => "stdout",
        Stream::Errors => "stderr",
    };
    let time = rfc3339(at);
    let attrs = attrs
        .map(|it| format!(",\"attrs\":{it}"))
        .unwrap_or_default();
    format!("\",\"stream\":\"{name}\"{attrs},\"time\":\"{time}\"}}\n").into_bytes()
}

/// Returns the length of `text` without an unfinished UTF-8 sequence at its end.
fn whole_characters(text: &[u8]) -> usize {
    let is_unfinished = |start: &usize| {
        let error = std::str::from_utf8(&text[*start..]).err();
        error.is_some_and(|error| error.valid_up_to() == 0 && error.error_len().is_none())
    };
    let mut starts = text.len().saturating_sub(3)..text.len();
    starts.find(is_unfinished).unwrap_or(text.len())
}

fn push_line(to: &mut Vec<u8>, line: &[u8], end: &[u8]) {
    to.extend_from_slice(b"{\"log\":\"");
    match std::str::from_utf8(line) {
        Ok(text) => push_text(to, text.as_bytes()),
        Err(_) => push_text(to, String::from_utf8_lossy(line).as_bytes()),
    }
    to.extend_from_slice(end);
}

/// The JSON escapes of the control characters.
static ESCAPES: [[u8; 6]; 32] = {
    let mut escapes = [*b"\\u0000"; 32];
    let mut byte = 0;
    while byte < escapes.len() {
        escapes[byte][4] = b"01"[byte / 16];
        escapes[byte][5] = b"0123456789abcdef"[byte % 16];
        byte += 1;
    }
    escapes
};

/// Appends `text` with JSON escaping. Runs that need no escaping are copied whole.
fn push_text(to: &mut Vec<u8>, mut text: &[u8]) {
    while let [first, rest @ ..] = text {
        match first {
            b'"' => to.extend_from_slice(b"\\\""),
            b'\\' => to.extend_from_slice(b"\\\\"),
            b'\n' => to.extend_from_slice(b"\\n"),
            b'\r' => to.extend_from_slice(b"\\r"),
            b'\t' => to.extend_from_slice(b"\\t"),
            ..0x20 => to.extend_from_slice(&ESCAPES[usize::from(*first)]),
            _ => {
                let (plain, rest) = text.split_at(plain(text));
                to.extend_from_slice(plain);
                text = rest;
                continue;
            }
        }
        text = rest;
    }
}

/// Returns the length of the prefix that needs no JSON escaping. Scans eight bytes at a time.
fn plain(text: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 255;
    const HIGHS: u64 = ONES << 7;
    let has_zero = |word: u64| word.wrapping_sub(ONES) & !word & HIGHS;
    let is = |word: u64, byte: u8| has_zero(word ^ (ONES * u64::from(byte)));
    let control = |word: u64| word.wrapping_sub(ONES * 0x20) & !word & HIGHS;
    let (words, _) = text.as_chunks::<8>();
    let clean = words.iter().take_while(|bytes| {
        let word = u64::from_le_bytes(**bytes);
        control(word) | is(word, b'"') | is(word, b'\\') == 0
    });
    let skipped = clean.count() * 8;
    let rest = text.get(skipped..).unwrap_or_default();
    let special = |byte: &u8| *byte < 0x20 || matches!(byte, b'"' | b'\\');
    skipped + rest.iter().position(special).unwrap_or(rest.len())
}

/// Formats a time as in `2026-03-01T12:00:00.000000001Z`.
fn rfc3339(at: Duration) -> String {
    let seconds = at.as_secs();
    let (days, rest) = (seconds / 86_400, seconds % 86_400);
    // Days since 0000-03-01, in eras of 400 years, so that a leap day ends a year.
    let shifted = days + 719_468;
    let (era, day_of_era) = (shifted / 146_097, shifted % 146_097);
    let year_of_era =
        (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 {
        month_from_march + 3
    } else {
        month_from_march - 9
    };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    format!(
        "{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}.{:09}Z",
        rest / 3_600,
        rest / 60 % 60,
        rest % 60,
        at.subsec_nanos()
    )
}

#[cfg(test)]
#[path = "log_tests.rs"]
mod tests;
