//! The file of `skep token create --output`.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use skep_proto::channel::AccessToken;

/// A new file that only its owner can read. It is removed on drop, unless it holds a token.
pub(super) struct TokenFile {
    path: PathBuf,
    file: File,
    has_token: bool,
}

impl TokenFile {
    /// Call it before the token is stored, so that a wrong path creates none. It replaces no file.
    pub(super) fn create(path: &Path) -> anyhow::Result<Self> {
        let mut options = File::options();
        let file = options.write(true).create_new(true).mode(0o600).open(path);
        let file =
            file.with_context(|| format!("cannot write {}; no token was created", path.display()))?;
        Ok(Self {
            path: path.to_owned(),
            file,
            has_token: false,
        })
    }

    pub(super) fn write(&mut self, token: &AccessToken) -> anyhow::Result<()> {
        let written = self.file.write_all(format!("{token}\n").as_bytes());
        written
            .and_then(|()| self.file.sync_all())
            .with_context(|| format!("cannot write {}", self.path.display()))?;
        self.has_token = true;
        Ok(())
    }
}

impl Drop for TokenFile {
    fn drop(&mut self) {
        if !self.has_token {
            drop(fs::remove_file(&self.path));
        }
    }
}
