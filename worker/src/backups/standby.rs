//! Captures the volumes of a standby copy on their source.
//!
//! They have a staging copy of their own. A backup holds its own until restic has uploaded it, and the standby copy would age
//! for that long.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio_util::sync::CancellationToken;

use super::activity::Activity;
use super::capture::{Capture, Staging};
use super::staging::Directories;
use super::{BackupError, Backups, MAX_CAPTURE_STALL, blocking, remove, snapshot};
use crate::volumes::transfer::read::Tree;

/// By the directory of a set of volumes.
pub(super) type Stagings = parking_lot::Mutex<BTreeMap<PathBuf, Arc<Mutex<Staging>>>>;

/// Some volumes at one instant. No other capture changes the trees while this exists.
pub(crate) struct Captured {
    pub(crate) trees: BTreeMap<String, Tree>,
    pub(crate) origin: u64,
    pub(crate) pause: Duration,
    _staging: OwnedMutexGuard<Staging>,
}

impl Backups {
    async fn standby_staging(&self, names: &[String]) -> (PathBuf, OwnedMutexGuard<Staging>) {
        let set = HEXLOWER.encode(digest(&SHA256, names.join("/").as_bytes()).as_ref());
        let directory = self.directory().join("standby").join(set);
        let staging = Arc::clone(self.0.standby.lock().entry(directory.clone()).or_default());
        (directory, staging.lock_owned().await)
    }

    pub(crate) async fn capture_for_standby(
        &self,
        names: Vec<String>,
        max_pause: Duration,
    ) -> Result<Captured, BackupError> {
        let (directory, mut staging) = self.standby_staging(&names).await;
        let cancelled = CancellationToken::new();
        let _ends_the_capture = cancelled.clone().drop_guard();
        let activity = Arc::new(Activity::default());
        let stalls = Arc::clone(&activity).capture_stalls(MAX_CAPTURE_STALL);

        let backups = self.clone();
        let captured = blocking(move || {
            let volumes = &backups.0.volumes;
            let check = || {
                backups.check_current(&names)?;
                for name in &names {
                    backups.check_freezable(name)?;
                }
                Ok::<_, BackupError>(volumes.origin(&names)?)
            };
            let origin = check()?;

            let directories = names
                .iter()
                .map(|name| (name.clone(), directory.join(name)));
            let directories = Directories::from_iter(directories);
            let capture = Capture {
                directories: &directories,
                max_pause,
                cancelled: &cancelled,
                activity: &activity,
            };
            let pause = if staging.is_current(&backups, &capture) {
                Duration::ZERO
            } else {
                staging.capture(&backups, &capture)?
            };
            if check()? != origin {
                let text = "a volume was replaced during the capture";
                return Err(BackupError::Failed(text.to_owned()));
            }

            let mut trees = BTreeMap::new();
            for (name, directory) in directories {
                let root = directory.join(snapshot::path_of(&name));
                let labels = volumes.inspect(&name)?.labels;
                trees.insert(name, Tree { root, labels });
            }
            Ok(Captured {
                trees,
                origin,
                pause,
                _staging: staging,
            })
        });
        tokio::select! {
            captured = captured => captured,
            () = stalls => Err(BackupError::Stalled("the capture makes no progress; check the disks of the node".to_owned())),
        }
    }

    pub(crate) async fn discard_standby_staging(
        &self,
        names: &[String],
    ) -> Result<(), BackupError> {
        let (directory, mut staging) = self.standby_staging(names).await;
        blocking(move || {
            *staging = Staging::default();
            remove(&directory)
        })
        .await
    }
}
