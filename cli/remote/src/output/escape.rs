//! Escapes control characters, so that text from users and containers cannot move the cursor or forge rows. Pure.
//!
//! The escapes are those of JSON strings and of quoted YAML, so output in these formats keeps its meaning.

use std::borrow::Cow;

/// Escapes text that may have several lines: line ends and tabs stay.
pub(crate) fn lines(text: &str) -> Cow<'_, str> {
    escaped(text, |c, next| {
        matches!((c, next), ('\n' | '\t', _) | ('\r', Some('\n')))
    })
}

/// Escapes text that has to stay on one line, such as a cell or an event.
pub(crate) fn inline(text: &str) -> Cow<'_, str> {
    escaped(text, |_, _| false)
}

/// Control characters, line separators, and the marks that reverse the direction of text.
fn is_unsafe(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escaped(text: &str, stays: fn(char, Option<char>) -> bool) -> Cow<'_, str> {
    if !text.contains(is_unsafe) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            _ if !is_unsafe(c) || stays(c, chars.peek().copied()) => out.push(c),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            _ => out.push_str(&format!("\\u{:04x}", u32::from(c))),
        }
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Column, Width, table};

    #[test]
    fn control_characters_become_escapes() {
        let text = "a\u{1b}[2K\rb\u{9b}\u{202e}\tc\r\nä";
        assert_eq!(lines(text), "a\\u001b[2K\\rb\\u009b\\u202e\tc\r\nä");
        assert_eq!(inline(text), "a\\u001b[2K\\rb\\u009b\\u202e\\tc\\r\\nä");
    }

    #[test]
    fn escaped_json_reads_back_equal() {
        let text: String = ('\0'..'\u{2100}').collect();
        let json = serde_json::to_string_pretty(&[&text]).unwrap();
        let read: [String; 1] = serde_json::from_str(&lines(&json)).unwrap();
        assert_eq!(read, [text]);
    }

    #[test]
    fn a_cell_cannot_add_a_row() {
        let columns: &[Column<&str>] = &[("NAME", |row, _| (*row).to_owned())];
        assert_eq!(
            table(&["a\nb\u{7}"], columns, Width::Whole),
            "NAME\na\\nb\\u0007"
        );
    }
}
