//! Temporary directories, and errors that name their file.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// A directory that is removed on drop. What a killed daemon leaves is removed at the next start.
#[derive(Debug)]
pub struct Scratch(PathBuf);

impl Scratch {
    pub fn new(parent: &Path) -> io::Result<Self> {
        let path = parent.join(format!("{:016x}", rand::random::<u64>()));
        let created = DirBuilder::new().mode(0o755).create(&path);
        created.map_err(cannot("create", &path))?;
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = skep_fs::tree::remove(&self.0) {
            tracing::warn!(path = %self.0.display(), %error, "cannot remove a temporary directory; it remains until the next start");
        }
    }
}

/// Adds the operation and the path to an error.
pub fn cannot<'a>(act: &'a str, path: &'a Path) -> impl FnOnce(io::Error) -> io::Error + 'a {
    move |error| {
        let text = format!("cannot {act} {}: {error}", path.display());
        io::Error::new(error.kind(), text)
    }
}
