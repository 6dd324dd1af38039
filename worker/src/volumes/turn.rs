//! One at a time works on a volume, and may do so for as long as its server is away. Who lets go of it does not wait
//! for that: what nobody uses any more then goes with the end of the turn.

use std::sync::{Mutex, MutexGuard, PoisonError};

use super::Volumes;
use super::record::Place;

/// Somebody's turn to work on a volume.
pub(super) struct Turn<'v> {
    volumes: &'v Volumes,
    place: &'v Place,
    held: Option<MutexGuard<'v, ()>>,
}

impl<'v> Turn<'v> {
    /// Waits for it; `lock` is that of `place`.
    pub(super) fn begin(volumes: &'v Volumes, lock: &'v Mutex<()>, place: &'v Place) -> Self {
        Self {
            volumes,
            place,
            held: Some(lock.lock().unwrap_or_else(PoisonError::into_inner)),
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.held = None;
        self.volumes.look_after(self.place);
    }
}
