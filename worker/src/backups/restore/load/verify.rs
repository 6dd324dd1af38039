//! Checks that loaded data outlasts its task: a second task starts on the copies, and its dump must be about as large as
//! the backup. The files cannot tell, because a server that keeps its data in memory may still write a log.

use std::fs;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use skep_proto::wire::v2;

use super::{LOADED, Restore, SAVED, exists, interrupted, servers, sync};
use crate::backups::{BackupError, dump};

/// Dumps of the same data differ in their times and counters, so only sizes are compared. Those differ by up to this.
const NOISE_BYTES: u64 = 8;

#[derive(Serialize, Deserialize)]
pub(super) struct DumpSizes {
    /// Of the service before the load, or 0 if it could not be dumped.
    pub(super) empty: u64,
    /// Of the backup.
    pub(super) stored: u64,
    /// What the load command has printed, though it has succeeded.
    pub(super) load_error: Option<String>,
}

impl DumpSizes {
    /// Returns the percentage of the backup's data that a service lacks whose dump has `bytes`.
    fn missing_percent(&self, bytes: u64) -> u64 {
        let noise = NOISE_BYTES.min(self.stored / 10);
        if bytes.abs_diff(self.stored) <= noise {
            return 0;
        }
        let has_seed_data = self.empty > self.stored && bytes > self.empty.midpoint(self.stored);
        if has_seed_data || bytes.abs_diff(self.empty) <= noise {
            return 100;
        }

        // What an empty service dumps is no data, unless the backup is the smaller one.
        let data = if self.stored > self.empty {
            self.stored - self.empty
        } else {
            self.stored
        };
        let missing = self.stored.saturating_sub(bytes);
        missing.saturating_mul(100).div_ceil(data.max(1)).min(100)
    }
}

impl Restore {
    pub(super) fn save_sizes(&self, sizes: &DumpSizes) -> Result<(), BackupError> {
        let path = self.directory.join(SAVED);
        let text = serde_json::to_vec(sizes).map_err(std::io::Error::from);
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

        let limit = Duration::from_millis(request.start_timeout_ms);
        let bytes = dump::measure(&self.backups, &task, &request.dump_command, limit)
            .await?
            .map_err(|error| {
                BackupError::Busy(format!(
                    "cannot read the loaded data in a task without a network: {error}"
                ))
            })?;
        if let Some(error) = &sizes.load_error
            && bytes.abs_diff(sizes.stored) > NOISE_BYTES
        {
            return Err(BackupError::Refused(format!(
                "the loaded data differs from the backup, and the load command has printed: {error}; to accept that, end the \
                 command with >/dev/null 2>&1"
            )));
        }
        let missing = sizes.missing_percent(bytes);
        if missing > request.tolerance.into() {
            return Err(BackupError::Refused(format!(
                "{missing}% of the data is missing after a restart: the service's dump has {bytes} bytes, against {} in the backup and {} before the load; \
                 load the dump through the server, and have the server save its data in a volume. If keys have expired or the \
                 dump command has changed, raise the service's --backup-load-tolerance",
                sizes.stored, sizes.empty
            )));
        }

        servers::stop(&container).await?;
        self.step(Self::mark_verified).await
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_loss_is_measured_against_what_the_backup_adds_to_an_empty_service() {
        for (empty, stored, bytes, missing) in [
            (88, 104, 104, 0),
            (88, 104, 89, 100),
            (0, 6, 0, 100),
            (0, 6, 6, 0),
            (2_500_000, 2_501_000, 2_500_002, 100),
            // Only the schema is left, and only the header of a service that was not ready before the load.
            (600, 100_600, 10_600, 90),
            (0, 1000, 600, 40),
            // The backup of an empty database, and one without its seed data.
            (600, 603, 600, 0),
            (9000, 700, 700, 0),
            (9000, 700, 8950, 100),
            // A newer server writes a longer dump.
            (600, 9000, 9500, 0),
        ] {
            let sizes = super::DumpSizes {
                empty,
                stored,
                load_error: None,
            };
            assert_eq!(sizes.missing_percent(bytes), missing, "{bytes} of {stored}");
        }
    }
}
