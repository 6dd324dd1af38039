//! Finds the queries in the frames of an HTTP/2 connection (RFC 9113 and RFC 7541). Pure.
//!
//! It changes only a path that stays out of the compression table, because both ends must agree on the sizes in that table.

use std::borrow::Cow;
use std::ops::Range;

use super::{Step, encode, huffman};

const PREFACE_BYTES: usize = 24;
const FRAME_HEAD_BYTES: usize = 9;
/// The server's limit, which is the protocol's default.
const MAX_FRAME_BYTES: usize = 16_384;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// The entries of the static table that have the name `:path`.
const PATH_NAMES: [usize; 2] = [4, 5];
/// The path is one of at most five pseudo-headers, which follow at most two changes of the table's size.
const FIELDS_EXAMINED: usize = 7;

pub(super) struct Scanner {
    /// The bytes until the next frame.
    skip: usize,
}

impl Scanner {
    pub fn new() -> Self {
        Self {
            skip: PREFACE_BYTES,
        }
    }

    pub fn scan(&mut self, input: &[u8]) -> Step {
        let mut consumed = 0;
        loop {
            let skipped = self.skip.min(input.len() - consumed);
            (self.skip, consumed) = (self.skip - skipped, consumed + skipped);

            let rest = &input[consumed..];
            let Some(head) = rest.first_chunk::<FRAME_HEAD_BYTES>() else {
                break;
            };
            let payload = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            let length = FRAME_HEAD_BYTES + payload;
            if head[3] == HEADERS && payload <= MAX_FRAME_BYTES {
                let Some(frame) = rest.get(..length) else {
                    break;
                };
                if let Some(frame) = with_encoded_query(frame) {
                    return Step {
                        consumed: consumed + length,
                        replacement: Some([&input[..consumed], &frame].concat()),
                    };
                }
            }
            self.skip = length;
        }
        Step {
            consumed,
            replacement: None,
        }
    }
}

/// Returns the successor of a HEADERS frame; `None` if it needs none, or cannot have one.
fn with_encoded_query(frame: &[u8]) -> Option<Vec<u8>> {
    let (place, path) = find_path(frame)?;
    let query = path.iter().position(|byte| *byte == b'?')?;
    let path = encode(&path, query..path.len())?;

    let mut new = frame[..place.start].to_vec();
    write_length(&mut new, path.len());
    new.extend(path);
    new.extend(&frame[place.end..]);

    let payload = new.len() - FRAME_HEAD_BYTES;
    new[..3].copy_from_slice(&u32::try_from(payload).ok()?.to_be_bytes()[1..]);
    (payload <= MAX_FRAME_BYTES).then_some(new)
}

/// Returns where a frame has the string of its path, and that path.
fn find_path(frame: &[u8]) -> Option<(Range<usize>, Cow<'_, [u8]>)> {
    let flags = frame[4];
    let mut fields = Fields {
        bytes: frame,
        at: FRAME_HEAD_BYTES,
    };
    if flags & PADDED != 0 {
        let padding = usize::from(fields.byte()?);
        fields.bytes = &frame[..frame.len().checked_sub(padding)?];
    }
    if flags & PRIORITY != 0 {
        fields.at += 5;
    }

    for _ in 0..FIELDS_EXAMINED {
        // The leading bits of a field say what it is.
        let (index_bits, has_value) = match fields.bytes.get(fields.at)?.leading_zeros() {
            0 => (7, false),
            1 => (6, true),
            2 => (5, false),
            _ => (4, true),
        };
        let index = fields.integer(index_bits)?;
        if !has_value {
            continue;
        }
        if index == 0 {
            fields.string()?;
        }

        let start = fields.at;
        let value = fields.string()?;
        if index_bits == 4 && PATH_NAMES.contains(&index) {
            let is_huffman = frame[start] & 0x80 != 0;
            let path = if is_huffman {
                Cow::Owned(huffman::decode(value)?)
            } else {
                Cow::Borrowed(value)
            };
            return Some((start..fields.at, path));
        }
    }
    None
}

/// Reads a block of compressed headers.
struct Fields<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Fields<'a> {
    fn byte(&mut self) -> Option<u8> {
        self.at += 1;
        self.bytes.get(self.at - 1).copied()
    }

    /// Reads a number that starts in the last `bits` of a byte.
    fn integer(&mut self, bits: u32) -> Option<usize> {
        let max = (1 << bits) - 1;
        let mut number = usize::from(self.byte()?) & max;
        if number < max {
            return Some(number);
        }
        for shift in [0, 7, 14] {
            let byte = self.byte()?;
            number += usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let length = self.integer(7)?;
        self.at += length;
        self.bytes.get(self.at - length..self.at)
    }
}

/// Writes the length of a string without Huffman coding.
pub(super) fn write_length(block: &mut Vec<u8>, length: usize) {
    let low_bits = |number: usize| number.to_le_bytes()[0] & 0x7f;
    let Some(mut rest) = length.checked_sub(0x7f) else {
        block.push(low_bits(length));
        return;
    };
    block.push(0x7f);
    while rest > 0x7f {
        block.push(0x80 | low_bits(rest));
        rest >>= 7;
    }
    block.push(low_bits(rest));
}
