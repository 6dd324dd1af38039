//! Decodes text files as editors and shells save them. Pure.

/// Decodes UTF-8, or UTF-16 that starts with a byte-order mark, and drops the mark. `None` if it is neither.
pub fn decode(bytes: &[u8]) -> Option<String> {
    let (text, is_exact) = decode_lossy(bytes);
    is_exact.then_some(text)
}

/// Like [`decode`], but replaces what is invalid by U+FFFD. Also returns whether all was valid.
pub fn decode_lossy(bytes: &[u8]) -> (String, bool) {
    let (rest, unit): (_, fn([u8; 2]) -> u16) = match bytes {
        [0xff, 0xfe, rest @ ..] => (rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => (rest, u16::from_be_bytes),
        _ => {
            let text = String::from_utf8_lossy(bytes);
            return (without_bom(&text).to_owned(), str::from_utf8(bytes).is_ok());
        }
    };
    let (units, odd) = rest.as_chunks::<2>();
    let mut is_exact = odd.is_empty();
    let chars = char::decode_utf16(units.iter().copied().map(unit));
    let text = chars
        .inspect(|it| is_exact &= it.is_ok())
        .map(|it| it.unwrap_or(char::REPLACEMENT_CHARACTER))
        .collect();
    (text, is_exact)
}

/// Drops a leading byte-order mark.
pub fn without_bom(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        for bytes in [
            &b"a\xc3\xa4"[..],
            b"\xef\xbb\xbfa\xc3\xa4",
            b"\xff\xfea\0\xe4\0",
            b"\xfe\xff\0a\0\xe4",
        ] {
            assert_eq!(decode(bytes).as_deref(), Some("aä"));
        }
        for bytes in [&b"a\xe4"[..], b"\xff\xfea", b"\xff\xfe\0\xd8"] {
            assert_eq!(decode(bytes), None);
        }
    }
}
