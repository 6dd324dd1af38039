//! Encodes tar headers in the POSIX (PAX) format, with GNU tar's extensions for sparse files and extended attributes.

use std::io;

use skep_proto::wire::v1;
use tar::{EntryType, Header};

pub(super) const TAR_BLOCK: usize = 512;
/// The limits of a restore: an archive beyond them would be useless.
const MAX_PATH: usize = 4095;
const MAX_RECORDS: usize = 1 << 20;
/// The largest values of the header's short and long octal fields.
const MAX_ID: u64 = 0o777_7777;
const MAX_NUMBER: u64 = 0o777_7777_7777;

/// An entry without its content.
pub(super) struct Member<'a> {
    pub(super) kind: EntryType,
    pub(super) path: &'a [u8],
    pub(super) link: &'a [u8],
    pub(super) device: u64,
    pub(super) attributes: v1::FileAttributes,
    /// The length of the content, if that is a [`sparse_map`] and the segments.
    pub(super) sparse_size: Option<u64>,
}

/// Returns the number of zeros that pad content to a whole block.
pub(super) fn padding(length: u64) -> usize {
    usize::try_from(length.wrapping_neg() % TAR_BLOCK as u64).unwrap_or_default()
}

fn pad(bytes: &mut Vec<u8>) {
    bytes.resize(bytes.len().next_multiple_of(TAR_BLOCK), 0);
}

/// Encodes the offsets and lengths that precede the content of a sparse file.
pub(super) fn sparse_map(segments: &[(u64, u64)]) -> Vec<u8> {
    let mut map = format!("{}\n", segments.len()).into_bytes();
    for (offset, length) in segments {
        map.extend(format!("{offset}\n{length}\n").bytes());
    }
    pad(&mut map);
    map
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

impl Member<'_> {
    /// Returns the blocks that precede the content.
    pub(super) fn encode(&self) -> io::Result<Vec<u8>> {
        let (mut header, mut records) = (Header::new_ustar(), Records::default());
        let about = &self.attributes;
        let name = &mut header.as_old_mut().name;
        if self.sparse_size.is_some() {
            records.add("GNU.sparse.major", "1");
            records.add("GNU.sparse.minor", "0");
            records.add("GNU.sparse.name", self.path);
            records.add("GNU.sparse.realsize", about.size.to_string());
            // A reader that does not know the format must not take the segments for the file.
            records.text("path", b"./GNUSparseFile.0/segments", name);
        } else {
            records.text("path", self.path, name);
        }
        records.text("linkpath", self.link, &mut header.as_old_mut().linkname);
        let size = match self.kind {
            EntryType::Regular => self.sparse_size.unwrap_or(about.size),
            _ => 0,
        };
        header.set_entry_type(self.kind);
        header.set_mode(about.mode & 0o7777);
        header.set_size(records.number("size", size, MAX_NUMBER));
        header.set_uid(records.number("uid", about.uid.into(), MAX_ID));
        header.set_gid(records.number("gid", about.gid.into(), MAX_ID));
        header.set_device_major(rustix::fs::major(self.device))?;
        header.set_device_minor(rustix::fs::minor(self.device))?;
        let seconds = u64::try_from(about.modified_seconds).ok();
        let seconds = seconds.filter(|it| *it <= MAX_NUMBER);
        header.set_mtime(seconds.unwrap_or_default());
        if seconds.is_none() || about.modified_nanos != 0 {
            records.add("mtime", time(about.modified_seconds, about.modified_nanos));
        }
        for attribute in &about.extended {
            records.add(attribute_key(&attribute.name), &attribute.value);
        }
        if self.path.len() > MAX_PATH || records.0.len() > MAX_RECORDS {
            return Err(io::Error::other(format!(
                "its path is longer than {MAX_PATH} bytes, or its extended attributes are larger than 1 MiB"
            )));
        }
        header.set_cksum();
        Ok([&extended_header(records.0), header.as_bytes().as_slice()].concat())
    }
}

fn extended_header(mut records: Vec<u8>) -> Vec<u8> {
    if records.is_empty() {
        return records;
    }
    let mut header = Header::new_ustar();
    Records::default().text("path", b"./PaxHeader", &mut header.as_old_mut().name);
    header.set_entry_type(EntryType::XHeader);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(records.len() as u64);
    header.set_cksum();
    pad(&mut records);
    [header.as_bytes().as_slice(), &records].concat()
}

/// Formats a time as a decimal number. Before 1970, the kernel's nanoseconds still count forwards.
fn time(seconds: i64, nanos: i64) -> String {
    let all = i128::from(seconds) * 1_000_000_000 + i128::from(nanos);
    let sign = if all < 0 { "-" } else { "" };
    format!(
        "{sign}{}.{:09}",
        all.abs() / 1_000_000_000,
        all.abs() % 1_000_000_000
    )
}

fn attribute_key(name: &[u8]) -> Vec<u8> {
    let mut key = b"SCHILY.xattr.".to_vec();
    for byte in name {
        match byte {
            b'=' => key.extend(b"%3D"),
            b'%' => key.extend(b"%25"),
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
