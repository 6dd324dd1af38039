//! Decodes text files as editors save them, and cleans paths. Pure.

use skep_proto::limits::DOCKERFILE;

use crate::error::LineError;

/// Returns the text of a file with LF line ends and without a byte order mark.
pub fn decode(bytes: &[u8]) -> Result<String, LineError> {
    if bytes.len() > DOCKERFILE.max {
        return Err(LineError::new(1, DOCKERFILE.exceeded()));
    }
    let (text, is_exact) = skep_proto::text::decode_lossy(bytes);
    let text = text.trim_start_matches('\u{feff}');
    let text = match text.contains('\n') {
        true => text.replace("\r\n", "\n"),
        false => text.replace('\r', "\n"),
    };
    let is_broken = |line: &str| line.contains('\0') || !is_exact && line.contains('\u{fffd}');
    // A comment may be in any encoding.
    let broken = text
        .lines()
        .position(|line| is_broken(line) && !line.trim_start().starts_with('#'));
    match broken {
        Some(index) => Err(LineError::new(
            index + 1,
            "this is not UTF-8 text; save the file as UTF-8",
        )),
        None => Ok(text),
    }
}

/// Returns a path without `.`, `..` and surplus slashes, relative to its root, and whether it tried to leave that root.
pub fn clean(path: &str) -> (String, bool) {
    let (mut names, mut escapes) = (Vec::new(), false);
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => escapes |= names.pop().is_none(),
            name => names.push(name),
        }
    }
    (names.join("/"), escapes)
}

/// Returns the clean absolute form of `path`, which may be relative to `directory`.
pub fn absolute(directory: &str, path: &str) -> String {
    let directory = if path.starts_with('/') { "" } else { directory };
    format!("/{}", clean(&format!("{directory}/{path}")).0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_and_line_ends_read_as_a_clean_file() {
        let wide = "\u{feff}a\r\nb\r\n".encode_utf16();
        let wide: Vec<u8> = wide.flat_map(u16::to_le_bytes).collect();
        for bytes in [&b"a\nb\n"[..], b"\xef\xbb\xbfa\r\nb\r\n", b"a\rb\r", &wide] {
            assert_eq!(decode(bytes).unwrap(), "a\nb\n");
        }
        assert!(decode(b"# caf\xe9\na").is_ok());
        assert_eq!(decode(b"a\ncaf\xe9").unwrap_err().line, 2);
        assert_eq!(decode(b"a\0b\0").unwrap_err().line, 1);
    }

    #[test]
    fn paths_are_cleaned() {
        assert_eq!(clean("./a//b/../c/"), ("a/c".into(), false));
        assert_eq!(clean("a/../../b"), ("b".into(), true));
        assert_eq!(absolute("/app", "../x/."), "/x");
        assert_eq!(absolute("/app", "/y"), "/y");
    }
}
