//! Small methods of generated types.

use super::{AuditQuery, RunStatus, TaskLog, VolumeLoss};
use crate::option;

impl From<Option<option::VolumeLoss>> for VolumeLoss {
    fn from(from: Option<option::VolumeLoss>) -> Self {
        match from {
            None => Self::Unspecified,
            Some(option::VolumeLoss::Wait) => Self::Wait,
            Some(option::VolumeLoss::Empty) => Self::Empty,
        }
    }
}

impl From<VolumeLoss> for Option<option::VolumeLoss> {
    fn from(from: VolumeLoss) -> Self {
        match from {
            VolumeLoss::Unspecified => None,
            VolumeLoss::Wait => Some(option::VolumeLoss::Wait),
            VolumeLoss::Empty => Some(option::VolumeLoss::Empty),
        }
    }
}

impl RunStatus {
    /// The status as users see it, such as `timed_out`.
    pub fn word(self) -> String {
        self.as_str_name()
            .trim_start_matches("RUN_STATUS_")
            .to_lowercase()
    }
}

impl TaskLog {
    /// Whether `reference` names its service, its slot or its task.
    pub fn is_named_by(&self, reference: &str) -> bool {
        // Shorter prefixes would turn a mistyped service name into some old task.
        const MIN_PREFIX: usize = 6;

        [&self.service_id, &self.service, &self.name]
            .iter()
            .any(|name| *name == reference)
            || reference.len() >= MIN_PREFIX
                && self
                    .task
                    .starts_with(crate::container_id::shorten(reference))
            || crate::task::split_name(reference)
                .is_some_and(|(slot, prefix)| slot == self.name && self.task.starts_with(prefix))
    }
}

impl AuditQuery {
    /// The maximum of `limit`. A page of the longest entries then fits into a message.
    pub const MAX_LIMIT: u32 = 500;
}
