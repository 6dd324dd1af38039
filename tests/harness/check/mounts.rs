//! The invariant of volume mounts.

use std::collections::BTreeSet;

use skep_proto::ids::TaskId;
use skep_proto::task::TaskStatus;

use super::Check;

/// 16: A task that is reported stopped holds no volume mount.
///
/// # Errors
/// Names the task.
pub fn stopped_tasks_hold_no_mount(
    reported: &[(TaskId, TaskStatus)],
    mounted: &BTreeSet<TaskId>,
) -> Check {
    let mut wrong = reported
        .iter()
        .filter(|(id, status)| status.state.ended() && mounted.contains(id));
    match wrong.next() {
        Some((id, status)) => Err(format!(
            "{id} is reported as {} and holds a mount",
            status.state
        )),
        None => Ok(()),
    }
}
