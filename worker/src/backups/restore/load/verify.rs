//! Checks that loaded data outlasts its task: a second task starts on the copies, and its dump must not be that of an empty
//! service. The files cannot tell, because a server that keeps its data in memory may still write a log.

use std::fs;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use skep_proto::wire::v2;
use tokio::time::{Instant, sleep};

use super::{LOADED, Restore, SAVED, exists, interrupted, servers, sync};
use crate::backups::{BackupError, dump};

/// Dumps of the same data differ in their times and counters, so only sizes are compared. Those differ by up to this.
const NOISE_BYTES: u64 = 8;
/// This much counts as data however large the backup is. The rest may have expired, or the command may now compress it.
const ENOUGH_BYTES: u64 = 256;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct DumpSizes {
    /// Of the service before the load.
    pub(super) empty: u64,
    /// Of the backup.
    pub(super) stored: u64,
}

impl DumpSizes {
    /// Whether a service whose dump has `bytes` has the loaded data.
    fn shows_data(self, bytes: u64) -> bool {
        let expected = self.stored.abs_diff(self.empty);
        let backup_is_empty = expected <= NOISE_BYTES.min(self.empty / 10);
        backup_is_empty || bytes.abs_diff(self.empty) > ENOUGH_BYTES.min(expected / 2)
    }
}

impl Restore {
    pub(super) fn save_sizes(&self, sizes: DumpSizes) -> Result<(), BackupError> {
        let path = self.directory.join(SAVED);
        let text = serde_json::to_vec(&sizes).map_err(std::io::Error::from);
        text.and_then(|text| fs::write(&path, text))
            .map_err(|error| BackupError::files("write", &path, &error))?;
        sync(&self.directory)
    }

    /// Returns `None` if an earlier call has verified the load.
    fn sizes_to_verify(&self) -> Result<Option<DumpSizes>, BackupError> {
        if exists(&self.directory.join(LOADED)) {
            return Ok(None);
        }
        let text = fs::read(self.directory.join(SAVED)).map_err(|_| interrupted())?;
        serde_json::from_slice(&text)
            .map(Some)
            .map_err(|_| interrupted())
    }

    fn mark_verified(&self) -> Result<(), BackupError> {
        for path in self.load_paths()? {
            sync(&path)?;
        }
        self.mark(LOADED)
    }

    pub(super) async fn verify(&self, request: v2::LoadDumpRequest) -> Result<(), BackupError> {
        let Some(sizes) = self.step(Self::sizes_to_verify).await? else {
            return Ok(());
        };
        let task = request.load.unwrap_or_default().task;
        let container = dump::container(&self.backups, &task).map_err(|_| {
            BackupError::Failed("the task on the loaded data is not running".to_owned())
        })?;

        // The command fails until the server accepts connections.
        let limit = Duration::from_millis(request.start_timeout_ms);
        let started = Instant::now();
        let bytes = loop {
            match dump::measure(&self.backups, &task, &request.dump_command).await? {
                (bytes, Ok(())) => break bytes,
                (_, Err(error)) if started.elapsed() >= limit => {
                    return Err(BackupError::Busy(format!(
                        "cannot read the loaded data in a task without a network: {error}"
                    )));
                }
                _ => sleep(dump::RETRY_PAUSE).await,
            }
        };
        if !sizes.shows_data(bytes) {
            return Err(BackupError::Refused(format!(
                "the service is empty again after a restart: its dump has {bytes} bytes, and the backup has {}; load the dump \
                 through the server, and have the server save its data in a volume",
                sizes.stored
            )));
        }

        servers::stop(&container).await?;
        self.step(Self::mark_verified).await
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_a_dump_like_that_of_the_empty_service_shows_a_loss() {
        for (empty, stored, bytes, has_data) in [
            (88, 104, 104, true),
            (88, 104, 89, false),
            (0, 6, 0, false),
            (0, 6, 6, true),
            (2_500_000, 2_501_000, 2_500_002, false),
            // The backup of an empty database, one without its seed data, and one whose keys have mostly expired.
            (600, 603, 600, true),
            (9000, 700, 700, true),
            (88, 1 << 30, 4000, true),
        ] {
            let sizes = super::DumpSizes { empty, stored };
            assert_eq!(sizes.shows_data(bytes), has_data, "{bytes} of {stored}");
        }
    }
}
