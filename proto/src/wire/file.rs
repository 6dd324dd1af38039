//! Wire conversions for secrets and configs. The `Debug` output of their messages omits the content.

use std::fmt;

use super::field::{enumeration, id, list, message};
use super::{WireError, WireId};
use crate::assignment::AssignedFile;
use crate::file::{Content, File, FileId, FileKind, FileRevision, FileSpec, Rotation};
use crate::ids::{ConfigId, SecretId};
use crate::time::WallTime;
use crate::wire;

impl From<FileId> for wire::FileId {
    fn from(file: FileId) -> Self {
        let bytes = match file {
            FileId::Secret(id) => id.to_bytes(),
            FileId::Config(id) => id.to_bytes(),
        };
        Self {
            kind: wire::FileKind::from(file.kind()).into(),
            id: bytes,
        }
    }
}

impl TryFrom<wire::FileId> for FileId {
    type Error = WireError;

    fn try_from(from: wire::FileId) -> Result<Self, WireError> {
        Ok(match enumeration::<wire::FileKind, _>(from.kind, "kind")? {
            FileKind::Secret => Self::Secret(id::<SecretId>(&from.id, "id")?),
            FileKind::Config => Self::Config(id::<ConfigId>(&from.id, "id")?),
        })
    }
}

impl From<&FileSpec> for wire::FileSpec {
    fn from(spec: &FileSpec) -> Self {
        Self {
            name: spec.name.clone(),
            labels: spec.labels.clone(),
            template: spec.template,
        }
    }
}

impl TryFrom<wire::FileSpec> for FileSpec {
    type Error = WireError;

    fn try_from(from: wire::FileSpec) -> Result<Self, WireError> {
        Ok(Self {
            name: from.name,
            labels: from.labels,
            template: from.template,
        })
    }
}

impl From<&File> for wire::StoredFile {
    fn from(file: &File) -> Self {
        Self {
            id: Some(file.id.into()),
            version: file.version,
            created_ms: file.created.unix_millis(),
            updated_ms: file.updated.unix_millis(),
            spec: Some((&file.spec).into()),
            revisions: file.revisions.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<wire::StoredFile> for File {
    type Error = WireError;

    fn try_from(from: wire::StoredFile) -> Result<Self, WireError> {
        Ok(Self {
            id: message(from.id, "id")?,
            version: from.version,
            created: WallTime::from_unix_millis(from.created_ms),
            updated: WallTime::from_unix_millis(from.updated_ms),
            spec: message(from.spec, "spec")?,
            revisions: list(from.revisions, "revisions")?,
        })
    }
}

impl From<&FileRevision> for wire::FileRevision {
    fn from(revision: &FileRevision) -> Self {
        Self {
            number: revision.number,
            at_ms: revision.at.unix_millis(),
            by: revision.by.clone(),
            size: revision.size,
            rotation: Some(revision.rotation.into()),
            keeps_previous: revision.keeps_previous,
        }
    }
}

impl TryFrom<wire::FileRevision> for FileRevision {
    type Error = WireError;

    fn try_from(from: wire::FileRevision) -> Result<Self, WireError> {
        Ok(Self {
            number: from.number,
            at: WallTime::from_unix_millis(from.at_ms),
            by: from.by,
            size: from.size,
            rotation: message(from.rotation, "rotation")?,
            keeps_previous: from.keeps_previous,
        })
    }
}

impl From<Rotation> for wire::FileRotation {
    fn from(rotation: Rotation) -> Self {
        use wire::file_rotation::Way;
        Self {
            way: Some(match rotation {
                Rotation::InPlace { signal } => Way::InPlace(wire::InPlaceRotation { signal }),
                Rotation::Rolling => Way::Rolling(wire::RollingRotation {}),
            }),
        }
    }
}

impl TryFrom<wire::FileRotation> for Rotation {
    type Error = WireError;

    fn try_from(from: wire::FileRotation) -> Result<Self, WireError> {
        use wire::file_rotation::Way;
        Ok(match from.way.ok_or_else(|| WireError::missing("way"))? {
            Way::InPlace(wire::InPlaceRotation { signal }) => Self::InPlace { signal },
            Way::Rolling(wire::RollingRotation {}) => Self::Rolling,
        })
    }
}

impl From<&AssignedFile> for wire::AssignedFile {
    fn from(file: &AssignedFile) -> Self {
        Self {
            file: Some(file.file.into()),
            revision: file.revision,
            signal: file
                .signal
                .map(|(revision, signal)| wire::FileSignal { revision, signal }),
            template: file.template,
        }
    }
}

impl TryFrom<wire::AssignedFile> for AssignedFile {
    type Error = WireError;

    fn try_from(from: wire::AssignedFile) -> Result<Self, WireError> {
        Ok(Self {
            file: message(from.file, "file")?,
            revision: from.revision,
            signal: from.signal.map(|it| (it.revision, it.signal)),
            template: from.template,
        })
    }
}

/// Encodes a file's content with its id and revision: for the Raft log, snapshots and workers that need it.
pub fn content_message(file: FileId, revision: u64, content: &Content) -> wire::FileContent {
    wire::FileContent {
        file: Some(file.into()),
        revision,
        content: content.bytes().to_vec(),
    }
}

/// Decodes a file's id, revision and content.
///
/// # Errors
/// Fails if the file id is missing or invalid.
pub fn content(from: wire::FileContent) -> Result<(FileId, u64, Content), WireError> {
    let file = message(from.file, "file")?;
    Ok((file, from.revision, Content::new(from.content)))
}

impl fmt::Debug for wire::FileContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FileContent { (not shown) }")
    }
}

impl fmt::Debug for wire::PlannedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PlannedFile { (not shown) }")
    }
}

impl fmt::Debug for wire::FileEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FileEntry { (not shown) }")
    }
}

impl fmt::Debug for wire::CreateFileRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CreateFileRequest { (not shown) }")
    }
}

impl fmt::Debug for wire::RotateFileRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RotateFileRequest { (not shown) }")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_omits_file_content() {
        let bytes = b"sesame".to_vec();
        let file = FileId::new(FileKind::Secret, 1);
        let message = content_message(file, 3, &Content::new(bytes.clone()));
        let texts = [
            format!("{message:?}"),
            format!(
                "{:?}",
                wire::PutFile {
                    file: None,
                    content: Some(message.clone())
                }
            ),
            format!(
                "{:?}",
                wire::CreateFileRequest {
                    content: bytes.clone(),
                    ..wire::CreateFileRequest::default()
                }
            ),
            format!(
                "{:?}",
                wire::RotateFileRequest {
                    content: bytes.clone(),
                    ..wire::RotateFileRequest::default()
                }
            ),
        ];
        let listed = format!("{bytes:?}");
        for text in texts {
            let bare = listed.trim_matches(['[', ']']);
            assert!(!text.contains("sesame") && !text.contains(bare), "{text}");
        }
        let (whose, revision, content) = content(message).unwrap();
        assert_eq!((whose, revision, content.bytes()), (file, 3, &*bytes));
    }
}
