//! The output of a dump command on disk.

use std::path::PathBuf;

/// The output of a dump command, on disk until it is saved with the files of the other sources.
pub(super) struct Staged {
    pub(super) directory: PathBuf,
    pub(super) tag: Option<&'static str>,
}

impl Staged {
    pub(super) fn file(&self) -> PathBuf {
        self.directory.join(super::snapshot::DUMP_FILE)
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        skep_fs::cleanup::start(vec![self.directory.clone()], skep_fs::tree::remove);
    }
}
