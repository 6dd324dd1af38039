//! The stored form of capacity drills.

use skep_proto::time::WallTime;

use super::stored;
use crate::state::CapacityDrill;

impl From<&CapacityDrill> for stored::CapacityDrill {
    fn from(drill: &CapacityDrill) -> Self {
        Self {
            at: drill.at.unix_millis(),
            by: drill.by.clone(),
            key: drill.key.clone(),
            failed: drill.failed.clone(),
        }
    }
}

impl From<stored::CapacityDrill> for CapacityDrill {
    fn from(drill: stored::CapacityDrill) -> Self {
        Self {
            at: WallTime::from_unix_millis(drill.at),
            by: drill.by,
            key: drill.key,
            failed: drill.failed,
        }
    }
}
