//! Answers the usual query, for the addresses of a cluster name, directly from its bytes.
//!
//! Pure. Decoding and encoding whole messages would take a quarter of the resolver's time. Anything unusual is left to
//! [`super::answer`], which gives the same responses.

use skep_proto::ids::NetworkId;

use super::directory::Directory;

const HEADER_LEN: usize = 12;
/// Every client accepts a response of this size.
const MAX_LEN: usize = 512;
const MAX_LABEL_LEN: usize = 63;
const MAX_NAME_LEN: usize = 253;
/// An A record up to its address: a pointer to the question's name, type, class, a TTL of 0, and the length.
const RECORD: [u8; 12] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4];

/// Returns the response to an A or AAAA query for a known name.
pub(super) fn answer(query: &[u8], directory: &Directory, scope: &[NetworkId]) -> Option<Vec<u8>> {
    let (header, question) = query.split_first_chunk::<HEADER_LEN>()?;
    // A standard query with one question. Only the RD bit may be set in the first byte of flags.
    let [high, low, rd @ 0..=1, _, 0, 1, 0, 0, 0, 0, 0, additional] = *header else {
        return None;
    };
    let (name, rest) = read_name(question)?;
    let ([0, kind @ (1 | 28), 0, 1], rest) = rest.split_first_chunk()? else {
        return None;
    };
    // Nothing may follow but an EDNS record without options.
    if !matches!(
        (additional, rest),
        (0, []) | (1, [0, 0, 41, _, _, 0, 0, _, _, 0, 0])
    ) {
        return None;
    }
    let found = directory.addresses(scope, &name)?;
    let found = if *kind == 1 { found } else { &[] };
    let question = question.get(..question.len() - rest.len())?;
    let length = HEADER_LEN + question.len() + found.len() * (RECORD.len() + 4);
    let count = u8::try_from(found.len())
        .ok()
        .filter(|_| length <= MAX_LEN)?;
    let mut response = Vec::with_capacity(length);
    // QR and AA, then RA.
    response.extend([high, low, 0x84 | rd, 0x80, 0, 1, 0, count, 0, 0, 0, 0]);
    response.extend(question);
    for address in super::answer::rotated(found, u16::from_be_bytes([high, low])) {
        response.extend(RECORD);
        response.extend(address.octets());
    }
    Some(response)
}

/// Reads an uncompressed name whose labels need no escapes, and returns it with the bytes after it.
fn read_name(mut bytes: &[u8]) -> Option<(String, &[u8])> {
    let mut name = String::with_capacity(bytes.len());
    loop {
        let (length, rest) = bytes.split_first()?;
        let label;
        (label, bytes) = rest.split_at_checked(usize::from(*length))?;
        let Some(first) = label.first() else {
            return (name.len() <= MAX_NAME_LEN).then_some((name, bytes));
        };
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        if label.len() > MAX_LABEL_LEN || *first == b'-' || !label.iter().all(is_plain) {
            return None;
        }
        name.extend(label.iter().copied().map(char::from));
        name.push('.');
    }
}
