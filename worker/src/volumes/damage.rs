//! Finds the volumes that lists leave out because their record cannot be used.

use super::{VolumeError, Volumes};

impl Volumes {
    /// Describes each volume with a damaged record, and the way to repair it. Blocks.
    pub fn damage(&self) -> Vec<String> {
        let all = self.places().unwrap_or_default();
        let errors = all.iter().filter_map(|it| it.read().err());
        let damaged = errors.filter(|it| {
            matches!(
                it,
                VolumeError::Damaged { .. } | VolumeError::Unreadable { .. }
            )
        });
        damaged.map(|it| it.to_string()).collect()
    }
}
