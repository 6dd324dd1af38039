//! Checks that loaded data outlasts its task: a second task starts on the copies, and its dump must not lack more than
//! the leader allows. The files cannot tell, because a server that keeps its data in memory may still write a log.

use std::fs;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use skep_proto::wire;

use super::{LOADED, Restore, SAVED, exists, interrupted, servers, sync};
use crate::backups::{BackupError, blocking, dump};

/// Dumps whose sizes differ by no more than this count as equal. Those of the same data may differ by far more.
const NOISE_BYTES: u64 = 8;

#[derive(Serialize, Deserialize)]
pub(super) struct DumpSizes {
    /// Of the service before the load, or 0 if it could not be dumped.
    pub(super) empty: u64,
    /// Of the backup.
    pub(super) stored: u64,
    /// What the load command has printed, though it has succeeded.
    pub(super) load_error: Option<String>,
    /// What the dump after the load lacks, once that is verified.
    pub(super) missing: u64,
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

    /// Also returns whether an earlier call has verified the load.
    fn read_sizes(&self) -> Result<(DumpSizes, bool), BackupError> {
        let text = fs::read(self.directory.join(SAVED)).map_err(|_| interrupted())?;
        let sizes = serde_json::from_slice(&text).map_err(|_| interrupted())?;
        Ok((sizes, exists(&self.directory.join(LOADED))))
    }

    fn mark_verified(&self, sizes: &DumpSizes) -> Result<(), BackupError> {
        self.save_sizes(sizes)?;
        for path in self.load_paths()? {
            sync(&path)?;
        }
        self.mark(LOADED)
    }

    pub(super) async fn verify(&self, request: wire::LoadDumpRequest) -> Result<u64, BackupError> {
        let (mut sizes, is_verified) = self.step(Self::read_sizes).await?;
        if is_verified {
            return Ok(sizes.missing);
        }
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
                "up to {missing}% of the data is missing after a restart: the service's dump has {bytes} bytes, against {} in the backup and {} before the load; \
                 load the dump through the server, and have the server save its data in a volume. If the data is complete, update \
                 the service with --backup-load-tolerance {missing}",
                sizes.stored, sizes.empty
            )));
        }

        if missing > 0 {
            // A service that has only its seed data lacks all of the backup.
            sizes.missing = sizes.stored.checked_sub(bytes).unwrap_or(sizes.stored);
        }
        servers::stop(&container).await?;
        let restore = self.clone();
        blocking(move || restore.mark_verified(&sizes).map(|()| sizes.missing)).await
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
                missing: 0,
            };
            assert_eq!(sizes.missing_percent(bytes), missing, "{bytes} of {stored}");
        }
    }
}
