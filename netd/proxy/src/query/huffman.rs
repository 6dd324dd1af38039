//! Decodes the Huffman code of HPACK (RFC 7541, appendix B). Pure.

/// The bytes whose codes have 1, 2, 3 bits and so on. The code is canonical, so this order defines it. The longest codes are
/// left out: they stand for line ends, which no path has.
pub(super) const BY_LENGTH: [&[u8]; 28] = [
    b"",
    b"",
    b"",
    b"",
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\x00$@[]~",
    b"^}",
    b"<`{",
    b"",
    b"",
    b"",
    b"\\\xc3\xd0",
    b"\x80\x82\x83\xa2\xb8\xc2\xe0\xe2",
    b"\x99\xa1\xa7\xac\xb0\xb1\xb3\xd1\xd8\xd9\xe3\xe5\xe6",
    b"\x81\x84\x85\x86\x88\x92\x9a\x9c\xa0\xa3\xa4\xa9\xaa\xad\xb2\xb5\xb9\xba\xbb\xbd\xbe\xc4\xc6\xe4\xe8\xe9",
    b"\x01\x87\x89\x8a\x8b\x8c\x8d\x8f\x93\x95\x96\x97\x98\x9b\x9d\x9e\xa5\xa6\xa8\xae\xaf\xb4\xb6\xb7\xbc\xbf\xc5\xe7\xef",
    b"\x09\x8e\x90\x91\x94\x9f\xab\xce\xd7\xe1\xec\xed",
    b"\xc7\xcf\xea\xeb",
    b"\xc0\xc1\xc8\xc9\xca\xcd\xd2\xd5\xda\xdb\xee\xf0\xf2\xf3\xff",
    b"\xcb\xcc\xd3\xd4\xd6\xdd\xde\xdf\xf1\xf4\xf5\xf6\xf7\xf8\xfa\xfb\xfc\xfd\xfe",
    b"\x02\x03\x04\x05\x06\x07\x08\x0b\x0c\x0e\x0f\x10\x11\x12\x13\x14\x15\x17\x18\x19\x1a\x1b\x1c\x1d\x1e\x1f\x7f\xdc\xf9",
];

/// Returns `None` for an invalid string.
pub(super) fn decode(encoded: &[u8]) -> Option<Vec<u8>> {
    let mut decoded = Vec::with_capacity(2 * encoded.len());
    // The bits since the last symbol, their number, and the first code that has one bit more.
    let (mut code, mut length, mut first) = (0_usize, 0, 0);
    for byte in encoded {
        for shift in (0..8).rev() {
            code = code << 1 | usize::from(byte >> shift & 1);
            let symbols = BY_LENGTH.get(length)?;
            if let Some(symbol) = symbols.get(code - first) {
                decoded.push(*symbol);
                (code, length, first) = (0, 0, 0);
            } else {
                (length, first) = (length + 1, (first + symbols.len()) << 1);
            }
        }
    }

    let is_padding = length < 8 && code + 1 == 1 << length;
    is_padding.then_some(decoded)
}
