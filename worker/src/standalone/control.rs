//! The operations that users request on an existing container.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::TaskId;
use skep_runtime::runtime::{Container, State};
use tokio::sync::MutexGuard;

use super::{Entry, Error, Owner, Phase, Shared, StandaloneRunner, off_runtime, warn};
use crate::containers::ExecError;
use crate::containers::record::Record;

/// How long the kernel may take to end a killed container.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// How to stop a container; the defaults are its own.
#[derive(Clone, Copy, Default)]
pub(crate) struct StopOptions {
    pub(crate) signal: Option<i32>,
    pub(crate) timeout: Option<Duration>,
}

/// Whether a container runs, or its policy will start it. That of a task does not while it waits for its start.
pub(super) async fn is_active(entry: &Entry) -> Result<bool, Error> {
    Ok(match (entry.owner(), entry.run()) {
        (Owner::Task, Some(run)) => {
            matches!(run.state().await.map_err(Error::failed)?, State::Running)
        }
        (_, run) => run.is_some() || matches!(entry.status().phase, Phase::Restarting),
    })
}

/// These need no engine, which cannot be opened on a full disk.
impl Shared {
    /// Stops a container, and keeps its policy from restarting it. Returns false if it was not running.
    pub(super) async fn stop(&self, entry: &Entry, options: StopOptions) -> Result<bool, Error> {
        self.halt(entry, options, true).await
    }

    /// `is_stop` says whether a stop is reported beside the exit.
    async fn halt(
        &self,
        entry: &Entry,
        options: StopOptions,
        is_stop: bool,
    ) -> Result<bool, Error> {
        let turn = entry.turn().await;
        let status = entry.status();
        if !is_active(entry).await? {
            return Ok(false);
        }
        self.note_stop(entry).await;
        // Without the turn, so that another request can kill it during the grace period.
        drop(turn);

        if let Phase::Running(run) = &status.phase {
            self.end(run, options, is_stop).await?;
            if entry.owner() == Owner::Task {
                self.table.wait(run).await;
                return Ok(true);
            }
            entry.until(|it| it.exits != status.exits).await;
            // Its ports and, with `--rm`, its name are free after that turn.
            drop(entry.turn().await);
        }
        if is_stop {
            self.publish(entry, "stop");
        }
        Ok(true)
    }

    /// Sends the stop signal, and SIGKILL after the grace period.
    async fn end(&self, run: &Container, options: StopOptions, is_stop: bool) -> Result<(), Error> {
        let signal = options.signal.unwrap_or_else(|| run.stop_signal());
        let grace = options.timeout.or(run.stop_grace()).unwrap_or_default();
        for (signal, within) in [(signal, grace), (libc::SIGKILL, KILL_TIMEOUT)] {
            let sent = self.table.signal(run, signal, is_stop).await;
            sent.map_err(Error::failed)?;
            if tokio::time::timeout(within, run.wait()).await.is_ok() {
                return Ok(());
            }
        }
        let reason = format!(
            "container {} was killed but has not exited after {KILL_TIMEOUT:?}",
            run.id()
        );
        Err(ExecError::new(reason).into())
    }

    /// Keeps the restart policy of a user's container from starting it.
    async fn note_stop(&self, entry: &Entry) {
        if entry.owner() == Owner::Task {
            return;
        }
        entry.change(|it| {
            it.record_mut().history.stopped = true;
            if matches!(it.phase, Phase::Restarting) {
                it.phase = Phase::Stopped;
            }
        });
        // A full disk must not keep a container running.
        let saved = self.save(entry.id, Record::clone(&entry.record())).await;
        warn(
            entry.id,
            "cannot record a stop; the next daemon may restart the container",
            saved,
        );
    }

    /// Sends a signal. SIGKILL and the container's stop signal count as a stop.
    pub(super) async fn signal(&self, entry: &Entry, signal: i32) -> Result<(), Error> {
        let is_stopped = || Error::Conflict("the container is not running".to_owned());
        if signal == libc::SIGKILL {
            let stopped = self.halt(entry, KILL, false).await?;
            return stopped.ok_or_else(is_stopped);
        }
        let _turn = entry.turn().await;
        let run = entry.run().ok_or_else(is_stopped)?;
        if signal == run.stop_signal() {
            self.note_stop(entry).await;
        }
        let sent = self.table.signal(&run, signal, false).await;
        sent.map_err(Error::failed)
    }

    /// Returns the turn in which a container can be removed. With `force`, one that runs is killed first.
    pub(super) async fn turn_to_remove<'a>(
        &self,
        entry: &'a Entry,
        force: bool,
    ) -> Result<MutexGuard<'a, ()>, Error> {
        if force {
            self.halt(entry, KILL, false).await?;
        } else {
            entry.check_intact()?;
        }
        let turn = entry.turn().await;
        if is_active(entry).await? {
            return Err(Error::Conflict(format!(
                "cannot remove container {}: it is running; stop the container before removing it, or use --force",
                entry.record().name
            )));
        }
        Ok(turn)
    }

    pub(super) async fn save(&self, id: TaskId, record: Record) -> Result<(), Error> {
        // A stand-in must not replace a damaged record.
        self.table
            .get(id)
            .map_or(Ok(()), |entry| entry.check_intact())?;
        let records = self.config.records(Owner::of(id));
        off_runtime(move || {
            records.save(id, &record).map_err(|error| {
                let reason = format!(
                    "cannot save the record of container {}: {error}",
                    record.name
                );
                ExecError::new(reason).into()
            })
        })
        .await
    }
}

impl StandaloneRunner {
    /// Starts a container. Returns false if it was running already.
    pub(crate) async fn start(self: &Arc<Self>, entry: &Arc<Entry>) -> Result<bool, Error> {
        loop {
            let turn = entry.live_turn().await?;
            let exits = entry.status().exits;
            match entry.run() {
                None => return self.start_run(entry, false).await.map(|()| true),
                Some(run) if run.group().is_frozen() => {
                    return Err(Error::Conflict(
                        "the container is paused; resume it with unpause".to_owned(),
                    ));
                }
                Some(run) if run.ended().is_none() => return Ok(false),
                // Its exit is about to be handled.
                Some(_) => drop(turn),
            }
            entry.until(|status| status.exits != exits).await;
        }
    }

    /// Stops a container if it runs, and starts it.
    pub(crate) async fn restart(
        self: &Arc<Self>,
        entry: &Arc<Entry>,
        options: StopOptions,
    ) -> Result<(), Error> {
        entry.change(|status| status.is_restarted = true);
        let restarted = async {
            entry.check_intact()?;
            self.shared.stop(entry, options).await?;
            self.start(entry).await?;
            self.shared.publish(entry, "restart");
            Ok(())
        };
        let restarted = restarted.await;
        entry.change(|status| status.is_restarted = false);
        restarted
    }

    /// Removes a container, with its anonymous volumes if `volumes` is set.
    pub(crate) async fn remove(
        self: &Arc<Self>,
        entry: &Entry,
        force: bool,
        volumes: bool,
    ) -> Result<(), Error> {
        let _turn = self.shared.turn_to_remove(entry, force).await?;
        match entry.status().phase {
            Phase::Removed => Ok(()),
            _ => self.remove_stopped(entry, volumes).await,
        }
    }

    pub(crate) async fn rename(&self, entry: &Entry, name: String) -> Result<(), Error> {
        let turn = entry.live_turn().await?;
        self.shared.table.reserve_name(&name, entry.id)?;
        let mut record = Record::clone(&entry.record());
        let before = std::mem::replace(&mut record.name, name.clone());
        let saved = self.replace(entry, record).await;
        let unused = if saved.is_ok() { &before } else { &name };
        self.shared.table.release_name(unused, entry.id);
        self.update_member(entry.id, Some(entry.record().name.clone()))
            .await;
        saved?;
        self.shared
            .publish_with(entry, "rename", &[("oldName", format!("/{before}"))]);
        drop(turn);
        self.rename_links(&before, &name).await
    }

    /// Links on the default bridge are to a container, whereas those on other bridges are to a name.
    async fn rename_links(&self, old: &str, new: &str) -> Result<(), Error> {
        let mut linking = self.shared.of_users();
        linking.retain(|it| {
            it.record()
                .spec
                .options
                .links
                .iter()
                .any(|it| it.container == old)
        });
        for entry in linking {
            let Ok(_turn) = entry.live_turn().await else {
                continue;
            };
            let mut record = Record::clone(&entry.record());
            for link in record
                .spec
                .options
                .links
                .iter_mut()
                .filter(|it| it.container == old)
            {
                new.clone_into(&mut link.container);
            }
            self.replace(&entry, record).await?;
            self.refresh_member(entry.id, &entry.record()).await;
        }
        Ok(())
    }

    pub(super) async fn replace(&self, entry: &Entry, record: Record) -> Result<(), Error> {
        self.shared.save(entry.id, record.clone()).await?;
        entry.change(|it| it.record = record.into());
        Ok(())
    }
}

const KILL: StopOptions = StopOptions {
    signal: Some(libc::SIGKILL),
    timeout: Some(KILL_TIMEOUT),
};
