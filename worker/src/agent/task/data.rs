//! Tells the managers which mounts a task has written to, ahead of each status that they could act on.

use std::sync::Arc;
use std::time::Duration;

use skep_netd::Kernel;
use skep_proto::assignment::{AssignedTask, MountData};
use tokio::sync::Notify;

use super::{Driver, TaskRuntime};
use crate::agent::step::{Mounts, Stage};

/// A write through a memory mapping causes no event, and a full disk may have kept a volume from being recorded.
const RESCAN_INTERVAL: Duration = Duration::from_secs(10);
/// Rescans of a large tree take at most one part in this many of the time.
const RESCAN_SHARE: u32 = 100;

/// What a driver knows about the writes of its task.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    wake: Arc<Notify>,
    mounts: Vec<MountData>,
    /// What `mounts` is about. `None` if they have to be examined again.
    examined: Option<Examined>,
    /// The last examination has failed.
    has_failed: bool,
    /// How long it has taken.
    duration: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Examined {
    keeps_anonymous: bool,
    has_ended: bool,
}

impl Writes {
    /// Waits until a mount may have got its first write. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        if !self.has_failed && self.mounts.iter().all(|mount| !mount.is_unwritten) {
            return std::future::pending().await;
        }
        let interval = RESCAN_INTERVAL.max(self.duration.saturating_mul(RESCAN_SHARE));
        drop(tokio::time::timeout(interval, self.wake.notified()).await);
        self.examined = None;
    }
}

impl<E: TaskRuntime, K: Kernel> Driver<E, K> {
    /// Examines the mounts once the container exists, after each sign of a write, and when the program has exited. Some
    /// servers save their data only then.
    pub(super) async fn report_data(&mut self, task: Option<&AssignedTask>) {
        let has_ended = match self.local.stage {
            Stage::Created | Stage::Running { .. } => false,
            Stage::Ended(_) => true,
            _ => return,
        };
        let Some((task, data)) = task.and_then(|task| Some((task, task.data.as_ref()?))) else {
            return;
        };
        let examined = Some(Examined {
            keeps_anonymous: data.keeps_anonymous,
            has_ended,
        });
        if std::mem::replace(&mut self.writes.examined, examined) == examined {
            return;
        }

        let started = tokio::time::Instant::now();
        let found = Box::pin(self.tools.exec.mount_data(task, &self.writes.wake)).await;
        self.writes.duration = started.elapsed();
        self.writes.has_failed = found.is_err();
        let mut mounts = match found {
            Ok(mounts) => mounts,
            error => return self.warn("cannot record what a task has written to", error),
        };
        for mount in &mut mounts {
            let mut known = self.writes.mounts.iter();
            mount.is_unwritten &= !known.any(|old| old.source == mount.source && !old.is_unwritten);
        }
        if mounts == self.writes.mounts {
            return;
        }

        if mounts.iter().any(|mount| mount.target.is_some()) {
            // The managers would take a kept volume that the list lacks for a removed one.
            self.tools.outbox.volumes(self.tools.exec.volumes());
            // A successor takes the volume over only once this task has released it.
            if self.local.mounts == Mounts::Released && !has_ended {
                self.local.mounts = Mounts::Held;
            }
        }
        self.writes.mounts.clone_from(&mounts);
        self.tools
            .outbox
            .edit_data(self.id, |data| data.mounts = mounts);
    }
}
