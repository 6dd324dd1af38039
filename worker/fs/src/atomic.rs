//! Replaces small files by one rename, so that a reader finds the old content or the new.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Replaces a file, durably. The umask applies to `mode`. One writer at a time may do so, since the temporary file is
/// always `path` with the extension `new`.
///
/// # Errors
/// Those of the file system. The file is unchanged, unless only the last sync failed.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    replace_through(&path.with_extension("new"), path, bytes, mode)
}

/// Like [`replace`], with a temporary file in the same directory that the caller names.
///
/// # Errors
/// As for [`replace`].
pub fn replace_through(temporary: &Path, path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    write(temporary, path, bytes, mode, File::sync_all)?;
    let directory = path.parent().filter(|it| !it.is_empty());
    sync_directory(directory.unwrap_or(Path::new(".")))
}

/// Like [`replace`], for a file that need not survive a power loss.
///
/// # Errors
/// As for [`replace`].
pub fn replace_unsynced(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    write(&path.with_extension("new"), path, bytes, mode, |_| Ok(()))
}

/// Makes the entries of a directory durable.
///
/// # Errors
/// Those of the file system.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

fn write(
    temporary: &Path,
    path: &Path,
    bytes: &[u8],
    mode: u32,
    sync: fn(&File) -> io::Result<()>,
) -> io::Result<()> {
    let mut options = File::options();
    options.write(true).create_new(true).mode(mode);
    // A leftover may be a link, or have a wider mode or a reader, so it is never written to.
    let mut file = match options.open(temporary) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            fs::remove_file(temporary)?;
            options.open(temporary)?
        }
        opened => opened?,
    };
    let written = file.write_all(bytes).and_then(|()| sync(&file));
    // On a full disk, even an empty leftover takes an inode.
    written
        .and_then(|()| fs::rename(temporary, path))
        .inspect_err(|_| drop(fs::remove_file(temporary)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    fn a_leftover_is_not_written_to() {
        let directory = tempfile::tempdir().unwrap();
        let [file, other] = ["file", "other"].map(|it| directory.path().join(it));
        fs::write(&other, "other").unwrap();
        symlink(&other, file.with_extension("new")).unwrap();
        replace(&file, b"password", 0o600).unwrap();
        assert_eq!(fs::read(&other).unwrap(), b"other");
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn no_temporary_file_remains() {
        let directory = tempfile::tempdir().unwrap();
        let [file, taken] = ["file", "taken"].map(|it| directory.path().join(it));
        fs::write(file.with_extension("new"), "left by a crash").unwrap();
        replace(&file, b"text", 0o600).unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"text");
        fs::create_dir(&taken).unwrap();
        replace(&taken, b"text", 0o600).unwrap_err();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
    }
}
