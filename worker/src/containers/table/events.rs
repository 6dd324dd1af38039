//! Reports what happens to containers, in the words of Docker's events.
//!
//! Both a task and a user can cause each step of the end of the task's container. Its phase says which were reported.

use std::sync::OnceLock;

use parking_lot::Mutex;
use skep_runtime::runtime::{Container, Ended, RuntimeError};

use super::{Containers, OomWatch};
use crate::containers::entry::{Entry, Phase};

/// Receives a container, an action and its details.
pub(crate) type Observer = Box<dyn Fn(&Entry, &str, &[(&str, String)]) + Send + Sync>;

#[derive(Default)]
pub(super) struct Events {
    observer: OnceLock<Observer>,
    /// Held from a change of a task's phase to its event, so that events keep their order.
    reporting: Mutex<()>,
    oom: OomWatch,
}

impl Containers {
    pub(crate) fn oom_watch(&self) -> &OomWatch {
        &self.0.events.oom
    }

    /// Sets the observer, unless there is one.
    pub(crate) fn observe(&self, observer: Observer) {
        self.0.events.observer.get_or_init(|| observer);
    }

    pub(crate) fn publish(&self, entry: &Entry, action: &str, details: &[(&str, String)]) {
        if let Some(observer) = self.0.events.observer.get() {
            observer(entry, action, details);
        }
    }

    /// Like [`Self::publish`], for the container that has this run.
    pub(crate) fn publish_run(&self, run: &Container, action: &str) {
        if let Some(entry) = self.entry_of(run) {
            self.publish(&entry, action, &[]);
        }
    }

    /// Sends a signal. If it `stops` the container of a task, the exit is reported as a stop too.
    pub(crate) async fn signal(
        &self,
        run: &Container,
        signal: i32,
        stops: bool,
    ) -> Result<(), RuntimeError> {
        if let Some(entry) = self.entry_of(run).filter(|_| run.ended().is_none()) {
            self.publish(&entry, "kill", &[("signal", signal.to_string())]);
            entry.change(|status| status.is_stopping |= stops);
        }
        run.kill(signal).await
    }

    /// Waits for the exit of a task's container, and reports it once. Cancel-safe.
    pub(crate) async fn wait(&self, run: &Container) -> Ended {
        let report_oom = || self.publish_run(run, "oom");
        let ended = self.oom_watch().until_exit(run, &report_oom).await;

        let _in_order = self.0.events.reporting.lock();
        if let Some(entry) = self.entry_of(run)
            && matches!(entry.status().phase, Phase::Running(_))
        {
            entry.change(|status| status.phase = Phase::Stopped);
            self.oom_watch().check(run, &report_oom);
            self.publish(&entry, "die", &[("exitCode", ended.code.to_string())]);
            if entry.status().is_stopping {
                self.publish(&entry, "stop", &[]);
            }
        }
        ended
    }

    /// Hides the deleted container of a task from users. Its run stays until the task has read the exit and is removed.
    pub(crate) fn mark_removed(&self, entry: &Entry) {
        let _in_order = self.0.events.reporting.lock();
        if entry.is_listed() {
            entry.change(|status| status.phase = Phase::Removed);
            self.release_name(&entry.record().name, entry.id);
            self.publish(entry, "destroy", &[]);
        }
    }
}
