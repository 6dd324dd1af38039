//! The one reader for files and the standard input. It reads no more than a limit, so a pipe or a device such as
//! `/dev/zero` cannot fill the memory, and it refuses longer input instead of truncating it.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;

use skep_proto::limits::{INPUT_LINE, Limit};

/// Reads `source` to its end.
///
/// # Errors
/// `FileTooLarge`, with the limit, if there is more; else the error of the read.
pub fn read(source: impl Read, limit: Limit) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    read_into(source, limit, &mut bytes)?;
    Ok(bytes)
}

/// As [`read`], into a buffer of the caller, who can clear it after an error.
///
/// # Errors
/// As for [`read`].
pub fn read_into(source: impl Read, limit: Limit, bytes: &mut Vec<u8>) -> io::Result<()> {
    let length = source.take(limit.max as u64 + 1).read_to_end(bytes)?;
    within(limit, length)
}

/// Reads a file.
///
/// # Errors
/// As for [`read`], or the file cannot be opened.
pub fn file(path: &Path, limit: Limit) -> io::Result<Vec<u8>> {
    read(File::open(path)?, limit)
}

/// Reads `source` to its end as text: UTF-8, or UTF-16 with a byte-order mark. The mark is dropped.
///
/// # Errors
/// As for [`read`], or it is not UTF-8.
pub fn text(source: impl Read, limit: Limit) -> io::Result<String> {
    skep_proto::text::decode(&read(source, limit)?)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "it is not valid UTF-8"))
}

/// Reads a file as text.
///
/// # Errors
/// As for [`text`], or the file cannot be opened.
pub fn text_file(path: &Path, limit: Limit) -> io::Result<String> {
    text(File::open(path)?, limit)
}

/// Reads one line of the standard input, with its line end.
///
/// # Errors
/// As for [`text`].
pub fn line() -> io::Result<String> {
    let mut line = String::new();
    let mut source = io::stdin().lock().take(INPUT_LINE.max as u64 + 1);
    within(INPUT_LINE, source.read_line(&mut line)?)?;
    Ok(skep_proto::text::without_bom(&line).to_owned())
}

fn within(limit: Limit, length: usize) -> io::Result<()> {
    match length <= limit.max {
        true => Ok(()),
        false => Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            limit.exceeded(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_not_part_of_the_text() {
        let read = text(&b"\xef\xbb\xbfSKEPT-1-a"[..], INPUT_LINE);
        assert_eq!(read.unwrap(), "SKEPT-1-a");
    }

    #[test]
    fn input_past_the_limit_is_refused_and_not_truncated() {
        let of = |length| read(io::repeat(b'x').take(length), INPUT_LINE);
        assert_eq!(of(65_536).unwrap().len(), 65_536);
        assert_eq!(of(65_537).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        let endless = file(Path::new("/dev/zero"), INPUT_LINE).unwrap_err();
        assert!(endless.to_string().contains("limit of 65536 bytes"));
    }
}
