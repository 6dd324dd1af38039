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

/// Removes each " (os error 2)" that Rust adds to the system's own message.
pub fn without_error_numbers(message: &str) -> String {
    let mut parts = message.split(" (os error ");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        text.push_str(
            part.trim_start_matches(|letter: char| letter.is_ascii_digit())
                .trim_prefix(')'),
        );
    }
    text
}

/// What stands in place of a value.
pub const HIDDEN: &str = "(hidden)";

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

    #[test]
    fn a_message_loses_its_error_numbers() {
        let message = "a: No such file (os error 2); b: Denied (os error 13)";
        assert_eq!(
            super::without_error_numbers(message),
            "a: No such file; b: Denied"
        );
    }
}
