//! Decodes text files as editors and shells save them. Pure.

/// Decodes UTF-8, or UTF-16 that starts with a byte-order mark, and drops the mark. `None` if it is neither.
pub fn decode(bytes: &[u8]) -> Option<String> {
    let (text, is_exact) = decode_lossy(bytes);
    is_exact.then_some(text)
}

/// Like [`decode`], but replaces what is invalid by U+FFFD. Also returns whether all was valid.
pub fn decode_lossy(bytes: &[u8]) -> (String, bool) {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    (text.into_owned(), !has_errors)
}

/// Drops a leading byte-order mark.
pub fn without_bom(text: &str) -> &str {
    text.trim_prefix('\u{feff}')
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
