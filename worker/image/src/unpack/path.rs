//! Parsing of paths in a tar stream. No I/O.

/// Maximum path length, the same as the kernel's.
const MAX_PATH: usize = 4096;
/// Maximum length of one path component.
const MAX_NAME: usize = 255;

const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";
const AUFS: &[u8] = b".wh..wh.";

/// Why a path is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum PathError {
    #[error("it leads out of the archive with \"..\"")]
    Escapes,
    #[error("it is longer than {MAX_PATH} bytes, or has a component longer than {MAX_NAME}")]
    Long,
    #[error("it contains a zero byte")]
    Zero,
    #[error("it is a whiteout for an invalid name")]
    BadWhiteout,
}

/// An entry's normalized path relative to the layer's root, without empty components, "." or "..".
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct EntryPath {
    /// The parent directory; empty for the root.
    pub(super) parent: Vec<u8>,
    /// The file name; empty for the root itself.
    pub(super) name: Vec<u8>,
}

impl EntryPath {
    /// Parses a path from the stream. An absolute path starts at the layer's root.
    pub(super) fn read(path: &[u8]) -> Result<Self, PathError> {
        if path.len() >= MAX_PATH {
            return Err(PathError::Long);
        }
        if path.contains(&0) {
            return Err(PathError::Zero);
        }
        let mut parts: Vec<&[u8]> = Vec::new();
        for part in path.split(|byte| *byte == b'/') {
            match part {
                b"" | b"." => {}
                b".." => return Err(PathError::Escapes),
                long if long.len() > MAX_NAME => return Err(PathError::Long),
                name => parts.push(name),
            }
        }
        let name = parts.pop().unwrap_or_default().to_vec();
        Ok(Self {
            parent: parts.join(&b'/'),
            name,
        })
    }

    /// The whole path.
    pub(super) fn path(&self) -> Vec<u8> {
        if self.parent.is_empty() {
            return self.name.clone();
        }
        [self.parent.as_slice(), self.name.as_slice()].join(&b'/')
    }

    /// Whether it is the root of the layer.
    pub(super) fn is_root(&self) -> bool {
        self.name.is_empty()
    }
}

/// The role of a file name in a layer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum NameKind {
    /// An ordinary entry.
    Entry,
    /// A whiteout: hides this name in lower layers.
    Whiteout(Vec<u8>),
    /// An opaque marker: hides the directory's content in lower layers.
    Opaque,
    /// AUFS metadata, which is ignored.
    Nothing,
}

/// Classifies a file name.
pub(super) fn meaning(name: &[u8]) -> Result<NameKind, PathError> {
    if name == OPAQUE {
        return Ok(NameKind::Opaque);
    }
    if name.starts_with(AUFS) {
        return Ok(NameKind::Nothing);
    }
    match name.strip_prefix(WHITEOUT) {
        None => Ok(NameKind::Entry),
        Some(b"" | b"." | b"..") => Err(PathError::BadWhiteout),
        Some(hidden) => Ok(NameKind::Whiteout(hidden.to_vec())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_split_from_the_root() {
        for (path, parent, name) in [
            ("etc/passwd", "etc", "passwd"),
            ("./a//b/./c", "a/b", "c"),
            ("/abs", "", "abs"),
            ("./", "", ""),
            ("dir/", "", "dir"),
        ] {
            let place = EntryPath::read(path.as_bytes()).unwrap();
            assert_eq!(
                (&*place.parent, &*place.name),
                (parent.as_bytes(), name.as_bytes())
            );
        }
    }

    #[test]
    fn a_path_that_escapes_or_is_too_long_is_refused() {
        assert_eq!(EntryPath::read(b"a/../../b"), Err(PathError::Escapes));
        assert_eq!(EntryPath::read(b".."), Err(PathError::Escapes));
        assert_eq!(EntryPath::read(b"a\0b"), Err(PathError::Zero));
        assert_eq!(EntryPath::read(&[b'a'; 256]), Err(PathError::Long));
        assert_eq!(EntryPath::read(&b"a/".repeat(2048)), Err(PathError::Long));
    }

    #[test]
    fn whiteouts_are_distinguished_from_entries() {
        assert_eq!(meaning(b"a.wh.b"), Ok(NameKind::Entry));
        assert_eq!(
            meaning(b".wh.gone"),
            Ok(NameKind::Whiteout(b"gone".to_vec()))
        );
        assert_eq!(meaning(b".wh..wh..opq"), Ok(NameKind::Opaque));
        assert_eq!(meaning(b".wh..wh.plnk"), Ok(NameKind::Nothing));
        for bad in [".wh.", ".wh..", ".wh..."] {
            assert_eq!(meaning(bad.as_bytes()), Err(PathError::BadWhiteout));
        }
    }
}
