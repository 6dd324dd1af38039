//! Lets a temporary task change the new copies before they are installed, and makes its changes durable.

use std::collections::BTreeMap;
use std::path::Path;

use skep_proto::backup::is_bind;

use super::load::servers;
use super::{Restore, exists, sync};
use crate::backups::{BackupError, dump};
use crate::volumes::Volumes;

/// This file says that the servers have stopped after the script, and that their data is on disk.
const SCRIPTED: &str = "scripted";

impl Restore {
    /// Returns the directory of the new copy of each source.
    pub(super) fn new_copies(&self) -> BTreeMap<String, String> {
        let copies = self.sources.keys().map(|source| {
            let path = if is_bind(source) {
                self.downloaded(source)
            } else {
                Volumes::staged_content(&self.staged(source))
            };
            (source.clone(), path.to_string_lossy().into_owned())
        });
        copies.collect()
    }

    pub(super) async fn save_after_script(&self, task: &[u8]) -> Result<(), BackupError> {
        let is_saved = self.step(|restore| Ok(exists(&restore.directory.join(SCRIPTED))));
        if is_saved.await? {
            return Ok(());
        }
        let container = dump::container(&self.backups, task).map_err(|_| {
            BackupError::Refused(
                "the task that has run the command ended before it could save its data".to_owned(),
            )
        })?;
        servers::stop(&container).await?;

        self.step(|restore| {
            for path in restore.new_copies().values() {
                sync(Path::new(path))?;
            }
            restore.mark(SCRIPTED)
        })
        .await
    }
}
