//! Writes a tar stream in the POSIX (PAX) format. The end marker is written only on request, so a reader can tell a failed
//! archive from a complete one.

use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;

use tar::{EntryType, Header};

use super::reader::fill;
use super::{BUFFER, Entry, MAX_EXTENSION};
use crate::sparse;
use crate::sparse::BLOCK;

/// The limits of a restore: a backup beyond them would be useless.
const MAX_PATH: usize = 4095;
const MAX_SEGMENTS: usize = 90_000;
/// The largest values of the header's short and long octal fields.
const MAX_ID: u64 = 0o777_7777;
const MAX_NUMBER: u64 = 0o777_7777_7777;

/// The extensions that an archive uses, which depend on who must read it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// As Docker writes layers and `cp`: whole seconds since 1970, and no holes. Digests of layers depend on every byte.
    Docker,
    /// Like [`Self::Docker`], with fractions of seconds.
    DockerExactTimes,
    /// As GNU tar writes with `--sparse --xattrs`: exact times, holes, and escaped names of extended attributes.
    Gnu,
}

/// A tar stream, which depends only on the entries and their order.
pub struct Writer<'a> {
    output: &'a mut dyn Write,
    format: Format,
    buffer: Vec<u8>,
}

impl<'a> Writer<'a> {
    /// Starts a stream.
    pub fn new(output: &'a mut dyn Write, format: Format) -> Self {
        Self {
            output,
            format,
            buffer: vec![0; BUFFER],
        }
    }

    /// Adds an entry with its content, which is empty unless it is a regular file.
    ///
    /// # Errors
    /// Fails if the entry exceeds a limit, or the output cannot be written.
    pub fn append(&mut self, entry: &Entry, content: &[u8]) -> io::Result<()> {
        self.header(entry, content.len() as u64, None)?;
        if !content.is_empty() {
            self.output.write_all(content)?;
        }
        self.pad(content.len() as u64)
    }

    /// Adds a regular file with `size` bytes of `content`.
    ///
    /// # Errors
    /// As for [`Self::append`], or the content cannot be read or is shorter. Only [`Format::Gnu`] pads it with zeros.
    pub fn append_from(
        &mut self,
        entry: &Entry,
        size: u64,
        content: &mut dyn Read,
    ) -> io::Result<()> {
        self.header(entry, size, None)?;
        self.copy(content, size)?;
        self.pad(size)
    }

    /// Adds a file that has just been opened, with its holes if the format has them.
    ///
    /// # Errors
    /// As for [`Self::append_from`].
    pub fn append_file(
        &mut self,
        entry: &Entry,
        mut file: &File,
        about: &Metadata,
    ) -> io::Result<()> {
        let size = about.len();
        if self.format == Format::Gnu && about.blocks().saturating_mul(512) < size {
            let segments = sparse::segments(file, size, MAX_SEGMENTS)?;
            if segments.iter().map(|it| it.1).sum::<u64>() < size {
                return self.append_sparse(entry, file, size, segments);
            }
            file.rewind()?;
        }
        self.append_from(entry, size, &mut file)
    }

    /// Writes the end marker.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    pub fn finish(self) -> io::Result<()> {
        self.output.write_all(&[0; 2 * BLOCK])?;
        self.output.flush()
    }

    fn append_sparse(
        &mut self,
        entry: &Entry,
        mut file: &File,
        size: u64,
        mut segments: Vec<(u64, u64)>,
    ) -> io::Result<()> {
        // GNU tar takes the length of the file from the last segment.
        if segments.last().is_none_or(|it| it.0 + it.1 < size) {
            segments.push((size, 0));
        }
        let mut map = format!("{}\n", segments.len()).into_bytes();
        for (offset, length) in &segments {
            map.extend(format!("{offset}\n{length}\n").bytes());
        }
        map.resize(map.len().next_multiple_of(BLOCK), 0);
        let length: u64 = segments.iter().map(|it| it.1).sum();
        self.header(entry, map.len() as u64 + length, Some(size))?;
        self.output.write_all(&map)?;
        for (offset, length) in segments {
            file.seek(SeekFrom::Start(offset))?;
            self.copy(&mut file, length)?;
        }
        self.pad(length)
    }

    fn copy(&mut self, content: &mut dyn Read, mut left: u64) -> io::Result<()> {
        let mut is_complete = true;
        while left > 0 {
            let wanted = usize::try_from(left).map_or(BUFFER, |it| it.min(BUFFER));
            let part = &mut self.buffer[..wanted];
            let read = if is_complete { fill(content, part)? } else { 0 };
            part[read..].fill(0);
            is_complete = read == wanted;
            // A backup of a volume in use goes on, and warns about the files that changed. Other copies have no warnings.
            if !is_complete && self.format != Format::Gnu {
                return Err(io::Error::other("it was truncated while it was read"));
            }
            self.output.write_all(part)?;
            left -= wanted as u64;
        }
        Ok(())
    }

    fn pad(&mut self, length: u64) -> io::Result<()> {
        let padding = usize::try_from(length.wrapping_neg() % BLOCK as u64).unwrap_or_default();
        self.output.write_all(&[0; BLOCK][..padding])
    }

    /// Writes the blocks that precede a body of `size` bytes. `real_size` is the length of a sparse file.
    fn header(&mut self, entry: &Entry, size: u64, real_size: Option<u64>) -> io::Result<()> {
        let (mut header, mut records) = (Header::new_ustar(), Records::default());
        let (about, is_gnu) = (&entry.attributes, self.format == Format::Gnu);
        // The setters of the tar crate would normalize the target of a link, and drop a leading `./`, which Docker's client
        // replaces to rename a directory.
        let fields = header.as_old_mut();
        if let Some(real_size) = real_size {
            records.add("GNU.sparse.major", "1");
            records.add("GNU.sparse.minor", "0");
            records.add("GNU.sparse.name", &entry.path);
            records.add("GNU.sparse.realsize", real_size.to_string());
            // A reader that does not know the format must not take the segments for the file.
            records.text("path", b"./GNUSparseFile.0/segments", &mut fields.name);
        } else {
            records.text("path", &entry.path, &mut fields.name);
        }
        records.text("linkpath", &entry.link, &mut fields.linkname);
        header.set_entry_type(entry.kind);
        header.set_mode(about.mode);
        // Without a record, the tar crate writes a large number in base 256.
        let limit = |max| if is_gnu { max } else { u64::MAX };
        let (user, group) = about.owner.unwrap_or_default();
        header.set_size(records.number("size", size, limit(MAX_NUMBER)));
        header.set_uid(records.number("uid", user.into(), limit(MAX_ID)));
        header.set_gid(records.number("gid", group.into(), limit(MAX_ID)));
        if is_gnu || matches!(entry.kind, EntryType::Char | EntryType::Block) {
            header.set_device_major(crate::system::major(entry.device))?;
            header.set_device_minor(crate::system::minor(entry.device))?;
        }
        let seconds = u64::try_from(about.mtime.0).ok();
        let seconds = seconds.filter(|it| *it <= limit(MAX_NUMBER));
        header.set_mtime(seconds.unwrap_or_default());
        if self.format != Format::Docker && (seconds.is_none() || about.mtime.1 != 0) {
            records.add("mtime", time(about.mtime));
        }
        for (name, value) in &about.xattrs {
            records.add(attribute_key(name, self.format), value);
        }
        if is_gnu && (entry.path.len() > MAX_PATH || records.0.len() > MAX_EXTENSION) {
            return Err(io::Error::other(format!(
                "its path is longer than {MAX_PATH} bytes, or its extended attributes are larger than 1 MiB"
            )));
        }
        header.set_cksum();
        let extended = extended_header(records.0, self.format);
        self.output
            .write_all(&[&extended, header.as_bytes().as_slice()].concat())
    }
}

#[derive(Default)]
struct Records(Vec<u8>);

impl Records {
    fn add(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let body = [b" ", key.as_ref(), b"=", value.as_ref(), b"\n"].concat();
        // The length counts its own digits.
        let digits = |number: usize| number.to_string().len();
        let length = body.len() + digits(body.len() + digits(body.len()));
        self.0.extend(length.to_string().bytes().chain(body));
    }

    /// Returns what goes into a header's field: the number, or 0 if it needs a record.
    fn number(&mut self, key: &str, number: u64, max: u64) -> u64 {
        if number <= max {
            return number;
        }
        self.add(key, number.to_string());
        0
    }

    /// Fills a header's field, and adds a record if the text does not fit.
    fn text(&mut self, key: &str, text: &[u8], field: &mut [u8]) {
        field
            .iter_mut()
            .zip(text)
            .for_each(|(to, from)| *to = *from);
        if text.len() > field.len() {
            self.add(key, text);
        }
    }
}

fn extended_header(mut records: Vec<u8>, format: Format) -> Vec<u8> {
    if records.is_empty() {
        return records;
    }
    let mut header = Header::new_ustar();
    if format == Format::Gnu {
        Records::default().text("path", b"./PaxHeader", &mut header.as_old_mut().name);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
    }
    header.set_entry_type(EntryType::XHeader);
    header.set_size(records.len() as u64);
    header.set_cksum();
    records.resize(records.len().next_multiple_of(BLOCK), 0);
    [header.as_bytes().as_slice(), &records].concat()
}

/// Formats a time as a decimal number. Before 1970, the kernel's nanoseconds still count forwards.
fn time((seconds, nanos): (i64, i64)) -> String {
    let all = i128::from(seconds) * 1_000_000_000 + i128::from(nanos);
    let sign = if all < 0 { "-" } else { "" };
    format!(
        "{sign}{}.{:09}",
        all.abs() / 1_000_000_000,
        all.abs() % 1_000_000_000
    )
}

fn attribute_key(name: &[u8], format: Format) -> Vec<u8> {
    let mut key = b"SCHILY.xattr.".to_vec();
    for byte in name {
        match byte {
            b'=' if format == Format::Gnu => key.extend(b"%3D"),
            b'%' if format == Format::Gnu => key.extend(b"%25"),
            _ => key.push(*byte),
        }
    }
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_states_its_own_length() {
        for length in 0..1100 {
            let mut records = Records::default();
            records.add("k", "v".repeat(length));
            assert!(
                records
                    .0
                    .starts_with(format!("{} ", records.0.len()).as_bytes())
            );
        }
    }
}
