//! Holds a task back while its predecessor still writes to its data. [`crate::agent::writers`] decides.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use skep_netd::Kernel;
use skep_proto::task::{TaskState, TaskStatus};
use tokio::task::spawn_blocking;

use super::{Driver, TaskAssignment, TaskRuntime};
use crate::agent::step::{Mounts, Stage};
use crate::agent::writers::{Rivalry, Writer};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
#[error(
    "{} is the directory {}, whose only writer is {} of another stack; use another directory, mount it read-only, or set \
     x-skep.volume_writers: many if both may write at once",
    .0.own.display(), .0.other.display(), .0.service
)]
struct SecondWriter(Rivalry);

fn is_same_directory(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    identity(one).is_some_and(|own| identity(other) == Some(own))
}

impl<E: TaskRuntime, K: Kernel> Driver<E, K> {
    /// Waits until the task may mount its data. Returns `false` if its assignment changes first, or it is rejected.
    pub(super) async fn wait_for_other_writers(&mut self, order: &TaskAssignment) -> bool {
        let Some(writer) = Writer::of(&order.task) else {
            return true;
        };

        let mut changes = self.tools.writers.subscribe();
        loop {
            let mut admitted = Ok(());
            // An admission lets no other task start, so it wakes none.
            self.tools.writers.send_if_modified(|writers| {
                admitted = writers.admit(&writer);
                false
            });
            let Err(message) = admitted else {
                return self.has_no_rival(order, &writer).await;
            };

            let status = TaskStatus {
                message,
                ..TaskStatus::of(TaskState::Ready, self.local.since)
            };
            self.tools.outbox.task(self.id, status);
            tokio::select! {
                biased;
                Ok(()) = self.wanted.changed() => return false,
                _ = changes.changed() => {}
            }
        }
    }

    /// Rejects a task that a symbolic link would make the second writer of another stack's directory.
    async fn has_no_rival(&mut self, order: &TaskAssignment, writer: &Writer) -> bool {
        if !order
            .task
            .data
            .as_ref()
            .is_some_and(|data| data.is_new_writer)
        {
            return true;
        }
        let rivalries = self.tools.writers.borrow().rivalries(writer);
        if rivalries.is_empty() {
            return true;
        }

        let search = spawn_blocking(|| {
            rivalries
                .into_iter()
                .find(|pair| is_same_directory(&pair.own, &pair.other))
        });
        // A share that hangs must not hold up a task that does not use it.
        let Ok(Ok(Some(pair))) = tokio::time::timeout(LOOKUP_TIMEOUT, search).await else {
            return true;
        };
        self.could_not_begin(&SecondWriter(pair)).await;
        false
    }

    /// Lets the successor start once no process of this task is left. The first attempt to unmount makes sure of that.
    pub(super) fn release_data_if_ended(&self) {
        let has_ended = matches!(self.local.stage, Stage::Ended(_) | Stage::Removed(_));
        if has_ended && self.local.mounts != Mounts::Held {
            self.tools
                .writers
                .send_if_modified(|writers| writers.release(self.id));
        }
    }
}
