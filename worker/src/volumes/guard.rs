//! The per-volume lock, which may be held for as long as the volume's server is down. Releasing a volume does not wait
//! for it: the holder cleans up an unused volume when it unlocks.

use std::sync::{Mutex, MutexGuard, PoisonError};

use super::Volumes;
use super::record::VolumeDir;

/// A guard that holds a volume's lock.
pub(super) struct VolumeGuard<'v> {
    volumes: &'v Volumes,
    place: &'v VolumeDir,
    held: Option<MutexGuard<'v, ()>>,
}

impl<'v> VolumeGuard<'v> {
    /// Waits for `lock`, which must be the lock of `place`.
    pub(super) fn begin(volumes: &'v Volumes, lock: &'v Mutex<()>, place: &'v VolumeDir) -> Self {
        Self {
            volumes,
            place,
            held: Some(lock.lock().unwrap_or_else(PoisonError::into_inner)),
        }
    }
}

impl Drop for VolumeGuard<'_> {
    fn drop(&mut self) {
        self.held = None;
        self.volumes.look_after(self.place);
    }
}
