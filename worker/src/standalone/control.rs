//! The operations that users request on an existing container.

use std::sync::Arc;
use std::time::Duration;

use skep_runtime::runtime::Container;

use super::record::Record;
use super::{Entry, Error, Phase, Shared, StandaloneRunner, warn};
use crate::containers::ExecError;

/// How long the kernel may take to end a killed container.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// How to stop a container; the defaults are its own.
#[derive(Clone, Copy, Default)]
pub(crate) struct StopOptions {
    pub(crate) signal: Option<i32>,
    pub(crate) timeout: Option<Duration>,
}

/// Sends a signal to a run of `entry`.
async fn kill(shared: &Shared, entry: &Entry, run: &Container, signal: i32) -> Result<(), Error> {
    shared.publish_with(entry, "kill", &[("signal", signal.to_string())]);
    run.kill(signal).await.map_err(Error::failed)
}

/// Stops a container, with `send` for its signals.
pub(super) async fn end<F: Future<Output = Result<(), Error>>>(
    run: &Container,
    options: StopOptions,
    send: impl Fn(i32) -> F,
) -> Result<(), Error> {
    let signal = options.signal.unwrap_or_else(|| run.stop_signal());
    let grace = options.timeout.or(run.stop_grace()).unwrap_or_default();
    for (signal, within) in [(signal, grace), (libc::SIGKILL, KILL_TIMEOUT)] {
        send(signal).await?;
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
            entry.until(|it| it.exits != exits).await;
        }
    }

    /// Stops a container, and keeps its policy from restarting it. Returns false if it was not running.
    pub(crate) async fn stop(&self, entry: &Entry, options: StopOptions) -> Result<bool, Error> {
        let was_running = self.halt(entry, options).await?;
        if was_running {
            self.shared.publish(entry, "stop");
        }
        Ok(was_running)
    }

    async fn halt(&self, entry: &Entry, options: StopOptions) -> Result<bool, Error> {
        let turn = entry.turn().await;
        let status = entry.status();
        if !matches!(status.phase, Phase::Running(_) | Phase::Restarting) {
            return Ok(false);
        }
        self.note_stop(entry).await;
        // Without the turn, so that another request can kill it during the grace period.
        drop(turn);
        if let Phase::Running(run) = &status.phase {
            end(run, options, |signal| {
                kill(&self.shared, entry, run, signal)
            })
            .await?;
            entry.until(|it| it.exits != status.exits).await;
            // Its ports and, with `--rm`, its name are free after that turn.
            drop(entry.turn().await);
        }
        Ok(true)
    }

    async fn note_stop(&self, entry: &Entry) {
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
    pub(crate) async fn signal(&self, entry: &Entry, signal: i32) -> Result<(), Error> {
        let is_stopped = || Error::Conflict("the container is not running".to_owned());
        if signal == libc::SIGKILL {
            let stopped = self.halt(entry, KILL).await?;
            return stopped.ok_or_else(is_stopped);
        }
        let _turn = entry.turn().await;
        let run = entry.run().ok_or_else(is_stopped)?;
        if signal == run.stop_signal() {
            self.note_stop(entry).await;
        }
        kill(&self.shared, entry, &run, signal).await
    }

    /// Stops a container if it runs, and starts it.
    pub(crate) async fn restart(
        self: &Arc<Self>,
        entry: &Arc<Entry>,
        options: StopOptions,
    ) -> Result<(), Error> {
        entry.change(|it| it.keeps = true);
        let restarted = async {
            entry.check_intact()?;
            self.stop(entry, options).await?;
            self.start(entry).await?;
            self.shared.publish(entry, "restart");
            Ok(())
        };
        let restarted = restarted.await;
        entry.change(|it| it.keeps = false);
        restarted
    }

    /// Removes a container, with its anonymous volumes if `volumes` is set.
    pub(crate) async fn remove(
        self: &Arc<Self>,
        entry: &Entry,
        force: bool,
        volumes: bool,
    ) -> Result<(), Error> {
        if force {
            self.halt(entry, KILL).await?;
        } else {
            entry.check_intact()?;
        }
        let _turn = entry.turn().await;
        let status = entry.status();
        match status.phase {
            Phase::Removed => Ok(()),
            Phase::Stopped | Phase::Removing => self.remove_stopped(entry, volumes).await,
            Phase::Running(_) | Phase::Restarting => Err(Error::Conflict(format!(
                "cannot remove container {}: it is running; stop the container before removing it, or use --force",
                status.record.name
            ))),
        }
    }

    pub(crate) async fn rename(&self, entry: &Entry, name: String) -> Result<(), Error> {
        let turn = entry.live_turn().await?;
        self.shared.registry.reserve_name(&name, entry.id)?;
        let mut record = Record::clone(&entry.record());
        let before = std::mem::replace(&mut record.name, name.clone());
        let saved = self.replace(entry, record).await;
        self.shared
            .registry
            .names
            .lock()
            .remove(if saved.is_ok() { &before } else { &name });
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
        let mut linking = self.shared.registry.of_users();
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
        self.save(entry.id, record.clone()).await?;
        entry.change(|it| it.record = record.into());
        Ok(())
    }
}

pub(super) const KILL: StopOptions = StopOptions {
    signal: Some(libc::SIGKILL),
    timeout: Some(KILL_TIMEOUT),
};
