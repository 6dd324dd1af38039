//! What is known about whether backups can be restored: the checks of the repository, and the results of drills. Pure.

use skep_proto::time::WallTime;

/// The next time of a schedule.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Timer {
    /// The schedule from which `next` was computed; empty if there is none.
    pub(crate) schedule: String,
    /// When that was. An earlier time shows that the clock was set back.
    pub(crate) computed: WallTime,
    pub(crate) next: Option<WallTime>,
}

/// The checks of one repository.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Check {
    /// The log index of its last change; 0 for a new one.
    pub(crate) version: u64,
    pub(crate) repository: String,
    pub(crate) timer: Timer,
    /// The number of the newest check.
    pub(crate) number: u64,
    pub(crate) is_running: bool,
    pub(crate) is_cancelled: bool,
    pub(crate) reads_all: bool,
    /// It selects the part of the data, so a part that has failed is read again.
    pub(crate) passes: u32,
    /// When a check last came to a result.
    pub(crate) ended: WallTime,
    /// Why that one has failed.
    pub(crate) error: String,
}

/// The restore drills of one service.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Drills {
    pub(crate) timer: Timer,
    pub(crate) is_due: bool,
    /// It selects the slot of a scheduled drill, so a slot that has failed is tried again.
    pub(crate) passes: u64,
    pub(crate) passed: Option<DrillResult>,
    /// It stays until a backup passes that is at least as new.
    pub(crate) failed: Option<DrillResult>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct DrillResult {
    pub(crate) repository: String,
    /// Its ID; empty if the drill could not start.
    pub(crate) backup: String,
    pub(crate) backup_time: WallTime,
    pub(crate) ended: WallTime,
    /// Empty if it has passed.
    pub(crate) error: String,
}

/// A drill whose result is recorded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Trial {
    pub(crate) backup_time: WallTime,
    pub(crate) is_scheduled: bool,
}

impl Drills {
    pub(crate) fn note(&mut self, result: DrillResult) {
        self.failed.take_if(|failed| {
            failed.backup_time <= result.backup_time || failed.repository != result.repository
        });
        if result.error.is_empty() {
            self.passes = self.passes.saturating_add(1);
            self.passed = Some(result);
        } else {
            self.passed.take_if(|passed| passed.backup == result.backup);
            self.failed.get_or_insert(result);
        }
    }
}
