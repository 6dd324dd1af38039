//! Reads a tar stream entry by entry: ustar, GNU long names and sparse files, PAX.
//!
//! PAX records are read by their lengths, since values such as file capabilities may contain any byte. Memory per entry
//! is bounded; a body is read by the caller, or skipped.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};

use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::pax::{self, Pax};
use super::{BUFFER, Entry, MAX_EXTENSION, invalid};
use crate::attributes::Attributes;
use crate::sparse::BLOCK;

/// Maximum number of data segments in one sparse file.
const MAX_PIECES: usize = 100_000;

/// The layout of a sparse file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Sparse {
    /// Length of the file.
    length: u64,
    /// Offset and length of each piece, in the order of the body.
    pieces: Vec<(u64, u64)>,
}

/// A tar stream.
#[derive(Debug)]
pub struct Reader<R> {
    inner: R,
    /// Unread bytes of the current body.
    rest: u64,
    /// Zero bytes that pad the body to a whole block.
    padding: u64,
    /// The layout of the current body, if it has holes.
    sparse: Option<Sparse>,
    buffer: Vec<u8>,
    has_end_marker: bool,
}

impl<R: Read> Reader<R> {
    /// Starts to read an uncompressed stream.
    pub fn new(inner: R) -> Self {
        Self {
            inner,
            rest: 0,
            padding: 0,
            sparse: None,
            buffer: vec![0; BUFFER],
            has_end_marker: false,
        }
    }

    /// Returns the next entry, or `None` at the end. Skips the rest of the current body.
    ///
    /// # Errors
    /// Fails if the stream is invalid or exceeds a limit.
    pub fn next_entry(&mut self) -> io::Result<Option<Entry>> {
        let (mut long_path, mut long_link, mut extensions) = (None, None, None);
        loop {
            self.skip_body()?;
            let Some(header) = self.header()? else {
                return Ok(None);
            };
            self.begin_body(header.entry_size()?);
            match header.entry_type() {
                EntryType::GNULongName => long_path = Some(self.extension()?),
                EntryType::GNULongLink => long_link = Some(self.extension()?),
                EntryType::XHeader => extensions = Some(pax::read(&self.extension()?)?),
                EntryType::XGlobalHeader => {}
                _ => {
                    let pax = extensions.unwrap_or_default();
                    let mut entry = self.entry(&header, pax)?;
                    replace(&mut entry.path, long_path);
                    replace(&mut entry.link, long_link);
                    return Ok(Some(entry));
                }
            }
        }
    }

    /// Writes the body of the current entry into an empty file, with its holes.
    ///
    /// # Errors
    /// Fails if the body is incomplete or the file cannot be written.
    pub fn extract(&mut self, mut file: &File) -> io::Result<()> {
        let Some(sparse) = self.sparse.take() else {
            return self.copy(file, self.rest);
        };
        for (offset, length) in sparse.pieces {
            file.seek(SeekFrom::Start(offset))?;
            self.copy(file, length)?;
        }
        file.set_len(sparse.length)
    }

    fn copy(&mut self, mut file: &File, length: u64) -> io::Result<()> {
        let after = self.rest.checked_sub(length);
        let after = after.ok_or_else(|| invalid("a sparse file is shorter than its map"))?;
        while self.rest > after {
            let wanted = usize::try_from(self.rest - after).map_or(BUFFER, |it| it.min(BUFFER));
            let part = &mut self.buffer[..wanted];
            if fill(&mut self.inner, part)? < wanted {
                return Err(invalid("it ends within a file"));
            }
            self.rest -= wanted as u64;
            file.write_all(part)?;
        }
        Ok(())
    }

    /// Returns whether a block of zeros has ended the entries, rather than the end of the stream.
    pub fn has_end_marker(&self) -> bool {
        self.has_end_marker
    }

    /// Returns the underlying stream at its current position.
    pub fn into_inner(self) -> R {
        self.inner
    }

    fn entry(&mut self, header: &Header, pax: Pax) -> io::Result<Entry> {
        if let Some(size) = pax.size {
            self.begin_body(size);
        }
        let kind = header.entry_type();
        self.sparse = match pax.sparse {
            Some(pieces) => Some(self.pax_sparse(pieces)?),
            None if kind.is_gnu_sparse() => Some(self.gnu_sparse(header)?),
            None => None,
        };
        // GNU tar writes a time before 1970 in two's complement.
        let seconds = header.mtime().unwrap_or(0).cast_signed();
        let number = |value: io::Result<Option<u32>>| value.ok().flatten().unwrap_or(0);
        let (major, minor) = (number(header.device_major()), number(header.device_minor()));
        let user = owner(pax.uid, &header.as_old().uid, header.uid())?;
        let group = owner(pax.gid, &header.as_old().gid, header.gid())?;
        let mtime = pax.mtime.unwrap_or((seconds, 0));
        let mut attributes = Attributes::new(header.mode()?, (user, group), mtime);
        attributes.xattrs = pax.xattrs;
        Ok(Entry {
            path: pax.path.unwrap_or_else(|| header.path_bytes().into_owned()),
            link: pax.link.unwrap_or_else(|| {
                header
                    .link_name_bytes()
                    .map(|link| link.into_owned())
                    .unwrap_or_default()
            }),
            kind,
            device: crate::system::makedev(major, minor),
            attributes,
        })
    }

    /// Returns the next header block, or `None` at the end of the stream.
    fn header(&mut self) -> io::Result<Option<Header>> {
        let mut header = Header::new_old();
        let filled = fill(&mut self.inner, header.as_mut_bytes())?;
        if filled == 0 || (filled == BLOCK && header.as_bytes().iter().all(|byte| *byte == 0)) {
            self.has_end_marker = filled == BLOCK;
            return Ok(None);
        }
        if filled < BLOCK {
            return Err(invalid("it ends within a header"));
        }
        let sum: u32 = header
            .as_bytes()
            .iter()
            .enumerate()
            .map(|(at, byte)| {
                u32::from(if (148..156).contains(&at) {
                    b' '
                } else {
                    *byte
                })
            })
            .sum();
        if header.cksum().ok() != Some(sum) {
            return Err(invalid("a header's checksum is wrong"));
        }
        Ok(Some(header))
    }

    fn begin_body(&mut self, size: u64) {
        self.rest = size;
        // Rounding up to the next multiple could overflow with a forged size.
        self.padding = size.wrapping_neg() % 512;
    }

    fn skip_body(&mut self) -> io::Result<()> {
        let skipped = self.rest.saturating_add(self.padding);
        let passed = io::copy(&mut self.inner.by_ref().take(skipped), &mut io::sink())?;
        if passed < self.rest {
            return Err(invalid("it ends within a file"));
        }
        (self.rest, self.padding) = (0, 0);
        Ok(())
    }

    fn extension(&mut self) -> io::Result<Vec<u8>> {
        if self.rest > MAX_EXTENSION as u64 {
            return Err(invalid("an extension header is longer than 1 MiB"));
        }
        let mut bytes = Vec::new();
        self.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn gnu_sparse(&mut self, header: &Header) -> io::Result<Sparse> {
        let gnu = header
            .as_gnu()
            .ok_or_else(|| invalid("a sparse file has no GNU header"))?;
        let mut sparse = Sparse {
            length: gnu.real_size()?,
            pieces: Vec::new(),
        };
        add_pieces(&mut sparse, &gnu.sparse)?;
        let mut more = gnu.is_extended();
        while more {
            let mut next = GnuExtSparseHeader::new();
            if fill(&mut self.inner, next.as_mut_bytes())? < BLOCK {
                return Err(invalid("it ends within a sparse file's map"));
            }
            add_pieces(&mut sparse, next.sparse())?;
            more = next.is_extended();
        }
        checked(sparse)
    }

    /// In version 1.0 the map precedes the body, as decimal lines padded to a whole block.
    fn pax_sparse(&mut self, found: pax::SparseMap) -> io::Result<Sparse> {
        let (length, numbers) = match found {
            pax::SparseMap::Listed { length, numbers } => (length, numbers),
            pax::SparseMap::InBody { length } => (length, self.map_in_body()?),
        };
        let (pairs, _) = numbers.as_chunks();
        let pieces = pairs.iter().map(|&[offset, size]| (offset, size)).collect();
        checked(Sparse { length, pieces })
    }

    fn map_in_body(&mut self) -> io::Result<Vec<u64>> {
        let (mut numbers, mut digits) = (Vec::new(), Vec::new());
        let mut wanted = None;
        while wanted.is_none_or(|wanted| numbers.len() < wanted) {
            let mut block = [0; BLOCK];
            if fill(self, &mut block)? < BLOCK {
                return Err(invalid("it ends within a sparse file's map"));
            }
            for byte in block {
                if byte != b'\n' {
                    digits.push(byte);
                    continue;
                }
                let number = std::str::from_utf8(&digits)
                    .ok()
                    .and_then(|text| text.trim_matches('\0').parse::<u64>().ok());
                digits.clear();
                let number = number
                    .ok_or_else(|| invalid("a sparse file's map has a line with no number"))?;
                match wanted {
                    None => {
                        let pieces = usize::try_from(number).unwrap_or(usize::MAX);
                        if pieces > MAX_PIECES {
                            return Err(invalid("a sparse file has too many segments"));
                        }
                        wanted = pieces.checked_mul(2);
                    }
                    Some(wanted) if numbers.len() < wanted => numbers.push(number),
                    Some(_) => {}
                }
            }
            if digits.iter().all(|byte| *byte == 0) {
                digits.clear();
            }
            if digits.len() > BLOCK {
                return Err(invalid("a sparse file's map has a line with no number"));
            }
        }
        Ok(numbers)
    }
}

impl<R: Read> Read for Reader<R> {
    /// Reads from the current body.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = usize::try_from(self.rest).map_or(buffer.len(), |rest| rest.min(buffer.len()));
        let Some(part) = buffer.get_mut(..wanted).filter(|part| !part.is_empty()) else {
            return Ok(0);
        };
        let read = self.inner.read(part)?;
        if read == 0 {
            return Err(invalid("it ends within a file"));
        }
        self.rest = self
            .rest
            .saturating_sub(u64::try_from(read).unwrap_or(u64::MAX));
        Ok(read)
    }
}

fn replace(field: &mut Vec<u8>, long: Option<Vec<u8>>) {
    if let Some(mut long) = long {
        while long.last() == Some(&0) {
            long.pop();
        }
        *field = long;
    }
}

/// A blank field means root, as in other tar readers.
fn owner(pax: Option<u64>, field: &[u8], header: io::Result<u64>) -> io::Result<u32> {
    let blank = field.iter().all(|byte| matches!(byte, 0 | b' '));
    let id = match pax {
        Some(id) => id,
        None if blank => 0,
        None => header?,
    };
    u32::try_from(id)
        .ok()
        .filter(|id| *id != u32::MAX)
        .ok_or_else(|| invalid(format!("{id} is not a valid user or group id")))
}

fn add_pieces(sparse: &mut Sparse, headers: &[GnuSparseHeader]) -> io::Result<()> {
    for header in headers.iter().filter(|header| !header.is_empty()) {
        sparse.pieces.push((header.offset()?, header.length()?));
    }
    if sparse.pieces.len() > MAX_PIECES {
        return Err(invalid("a sparse file has too many segments"));
    }
    Ok(())
}

fn checked(sparse: Sparse) -> io::Result<Sparse> {
    let mut end = 0;
    for (offset, length) in &sparse.pieces {
        let next = offset.checked_add(*length).filter(|_| *offset >= end);
        end = next
            .filter(|next| *next <= sparse.length)
            .ok_or_else(|| invalid("a sparse file's map does not fit its length"))?;
    }
    Ok(sparse)
}

/// Reads until the buffer is full or the stream ends.
pub(super) fn fill(reader: &mut dyn Read, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while let Some(rest) = buffer.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        match reader.read(rest) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}
