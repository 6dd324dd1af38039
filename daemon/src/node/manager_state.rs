//! Cleanup of a former manager's state directory.
//!
//! The log is removed once the cluster has agreed to the demotion. After a restore or `--force-new-cluster` elsewhere,
//! the log may be the only copy of the latest changes: it is moved aside, and only the user removes it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

/// Marker file in a directory that must be kept.
const KEEP_MARKER: &str = "keep";
/// Maximum number of kept directories.
const MAX_KEPT: u32 = 100;

/// Marks `directory` to be kept. The marker survives a power failure.
///
/// # Errors
/// Returns the I/O error with the path.
pub(super) fn keep(directory: &Path) -> anyhow::Result<()> {
    let marked = File::create(directory.join(KEEP_MARKER)).and_then(|mark| {
        mark.sync_all()?;
        File::open(directory)?.sync_all()
    });
    marked.with_context(|| format!("cannot mark {} to be kept", directory.display()))
}

/// Whether `directory` holds more than a key that nothing was written with.
pub(super) fn has_state(directory: &Path) -> bool {
    let is_state = |name: &str| name != "lock" && !name.starts_with("key");
    match fs::read_dir(directory) {
        Ok(mut entries) => entries.any(|entry| {
            entry.is_err() || entry.is_ok_and(|it| is_state(&it.file_name().to_string_lossy()))
        }),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Removes `directory`, or moves it aside if it is marked to be kept.
///
/// # Errors
/// Returns the I/O error with the path.
pub(super) fn clear(directory: &Path) -> anyhow::Result<()> {
    if !directory.join(KEEP_MARKER).exists() {
        return remove(directory);
    }
    let aside = aside(directory)?;
    fs::rename(directory, &aside)
        .with_context(|| format!("cannot move {} aside", directory.display()))?;
    tracing::warn!(
        kept = %aside.display(),
        "the cluster goes on without this manager's state, which may hold changes that no other manager has; it is \
         kept until you remove it"
    );
    Ok(())
}

/// Removes `directory` if it exists.
///
/// # Errors
/// Returns the I/O error with the path.
pub(super) fn remove(directory: &Path) -> anyhow::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", directory.display()))
        }
        _ => Ok(()),
    }
}

/// Returns the first unused `kept-N` path next to `directory`.
fn aside(directory: &Path) -> anyhow::Result<PathBuf> {
    let mut names = (1..=MAX_KEPT).map(|number| directory.with_extension(format!("kept-{number}")));
    match names.find(|path| !path.exists()) {
        Some(free) => Ok(free),
        None => bail!(
            "{MAX_KEPT} kept directories already exist next to {}; remove those you do not need",
            directory.display()
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manager(root: &Path, content: &str) -> PathBuf {
        let directory = root.join("manager");
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("log"), content).unwrap();
        directory
    }

    #[test]
    fn retained_state_is_moved_aside_and_the_rest_removed() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        clear(&root.join("manager")).unwrap();
        for content in ["first", "second"] {
            let directory = manager(root, content);
            keep(&directory).unwrap();
            keep(&directory).unwrap();
            clear(&directory).unwrap();
            assert!(!directory.exists());
        }
        let directory = manager(root, "third");
        clear(&directory).unwrap();
        assert!(!directory.exists());
        let kept = |number| fs::read_to_string(root.join(format!("manager.kept-{number}/log")));
        assert_eq!(kept(1).unwrap(), "first");
        assert_eq!(kept(2).unwrap(), "second");
        assert!(kept(3).is_err());
    }
}
