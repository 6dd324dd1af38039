//! Opens the worker database, and replaces it if it is damaged.

use std::io::ErrorKind;
use std::path::Path;

use super::error::{DbError, FILE, failed};

/// Calls `open_checked`, and once more after setting a damaged file aside.
pub(super) fn open<T>(
    root: &Path,
    open_checked: fn(&Path) -> Result<T, DbError>,
) -> Result<T, DbError> {
    // redb panics on some damaged files instead of returning an error.
    let damage = match std::panic::catch_unwind(|| open_checked(root)) {
        Ok(Err(error)) if is_damage(&error) => error.to_string(),
        Ok(opened) => return opened,
        Err(_) => "reading it caused a panic".to_owned(),
    };
    let path = root.join(FILE);
    let aside = root.join(format!("{FILE}.damaged"));
    std::fs::rename(&path, &aside).map_err(failed("set the damaged file aside"))?;
    tracing::error!(
        error = damage,
        "{} is damaged and was moved to {}; containers keep running, and the managers send the assignment again",
        path.display(),
        aside.display()
    );
    open_checked(root)
}

/// A full disk, a lock or a newer format is no reason to give up the file.
fn is_damage(error: &DbError) -> bool {
    match error {
        DbError::Damaged { .. } => true,
        DbError::Database { source, .. } => match &**source {
            redb::Error::Corrupted(_) | redb::Error::TableTypeMismatch { .. } => true,
            redb::Error::Io(error) => {
                matches!(
                    error.kind(),
                    ErrorKind::InvalidData | ErrorKind::UnexpectedEof
                )
            }
            _ => false,
        },
        DbError::Unreadable { .. } | DbError::Ending => false,
    }
}
