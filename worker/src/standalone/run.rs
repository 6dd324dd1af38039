//! Starts a run, waits for its exit, and then removes or restarts the container.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::time::WallTime;
use skep_runtime::runtime::{Container, Ended, TerminalSize};

use super::overlays::LEADER_TIMEOUT;
use super::{Entry, Error, Phase, StandaloneRunner, Status, create, off_runtime, warn};
use crate::containers::ExecError;
use crate::containers::container::RunOptions;
use crate::containers::error::NOT_STARTED;
use crate::containers::record::Record;
use crate::containers::table::has_oom_kills;
use crate::volumes::Volumes;

/// Docker's delay before a restart. It doubles with each run that ends quickly.
const FIRST_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(60);
const POLICY_LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// Attempts in a row whose failure to start uses up no retry. They take about five minutes.
const FREE_ATTEMPTS: u32 = 14;
/// A run of this many milliseconds resets the delay.
const LONG_RUN_MS: u64 = 10_000;
/// The exit code of a container whose exit was not observed.
pub(super) const LOST: i32 = 255;

fn restart_delay(short_runs: u32) -> Duration {
    let factor = 2_u32.saturating_pow(short_runs.saturating_sub(1));
    FIRST_DELAY.saturating_mul(factor).min(MAX_DELAY)
}

impl Status {
    /// Notes an exit or a failed start, and decides whether the policy starts the container again.
    fn note_end(&mut self, code: i32, error: String, may_restart: bool) {
        let record = self.record_mut();
        let history = &mut record.history;
        (history.running, history.exit_code, history.error) = (false, code, error);
        let policy = record.spec.options.restart;
        let restarts = may_restart && !history.stopped && policy.applies(code, history.restarts);
        self.phase = if restarts {
            Phase::Restarting
        } else {
            Phase::Stopped
        };
        self.short_runs = self.short_runs.saturating_add(1);
        self.exits += 1;
    }

    fn note_exit(&mut self, ended: Ended, had_oom_kills: bool) {
        let history = &mut self.record_mut().history;
        history.ended_ms = WallTime::from(ended.at).unix_millis();
        history.out_of_memory = had_oom_kills;
        if history.ended_ms.saturating_sub(history.started_ms) >= LONG_RUN_MS {
            self.short_runs = 0;
        }
        // An exit code speaks for itself.
        let error = ended
            .reason
            .filter(|_| ended.code == LOST || ended.out_of_memory);
        self.note_end(ended.code, error.unwrap_or_default(), true);
    }
}

impl StandaloneRunner {
    /// Starts a container that does not run, in its turn. `by_policy` is false if a user asks for it.
    pub(super) async fn start_run(
        self: &Arc<Self>,
        entry: &Arc<Entry>,
        by_policy: bool,
    ) -> Result<(), Error> {
        if self.shared.stopping.is_cancelled() {
            return Err(Error::shutting_down());
        }
        entry.change(|it| {
            it.is_restarted = false;
            it.short_runs = if by_policy { it.short_runs } else { 0 };
            let history = &mut it.record_mut().history;
            history.stopped = false;
            history.restarts = if by_policy {
                history.restarts.saturating_add(1)
            } else {
                0
            };
        });
        // A policy tries again by itself, and must not keep a user's `stop` waiting.
        let leader_timeout = if by_policy {
            POLICY_LEADER_TIMEOUT
        } else {
            LEADER_TIMEOUT
        };
        let error = match self.launch(entry, leader_timeout).await {
            Ok((run, record)) => {
                self.reset_health(entry.id, &record).await;
                entry.change(|it| {
                    (it.record, it.phase) = (record.into(), Phase::Running(run.clone()))
                });
                self.shared.publish(entry, "start");
                self.supervise(entry, run);
                return Ok(());
            }
            Err(error) => error,
        };
        self.release_run(entry).await;
        for client in std::mem::take(&mut *entry.clients.lock()) {
            drop(client.sender.send(Err(error.clone())));
        }
        entry.change(|it| {
            // After a reboot, a container that it joins or a manager may only be later. That uses up no retry.
            if error.exit_code() == NOT_STARTED && it.short_runs < FREE_ATTEMPTS {
                let restarts = &mut it.record_mut().history.restarts;
                *restarts = restarts.saturating_sub(1);
            }
            it.note_end(error.exit_code(), error.to_string(), by_policy);
        });
        self.after_end(entry).await;
        Err(error)
    }

    /// Creates and starts a run. Its record is saved in between, so no program runs that the record does not know of.
    async fn launch(
        &self,
        entry: &Entry,
        leader_timeout: Duration,
    ) -> Result<(Container, Record), Error> {
        let (id, mut record) = (entry.id, Record::clone(&entry.record()));
        let options = record.spec.options.clone();
        self.exec.delete_run(id).await?;
        self.check_storage(id, &record).await?;
        self.create_log(id).await?;
        create_sources(options.create_sources, self.shared.config.volumes.clone()).await?;
        let mut request = create::request(id, &record.name, &record.spec);
        let namespace = self.connect(entry, &mut request, leader_timeout).await?;
        let owners = self.find_owners(&mut request)?;
        let settings = RunOptions {
            log: self.shared.config.log_path(id),
            container: record.spec.options.clone(),
            volatile: record.is_disposable(),
            layer: None,
        };
        let run = self
            .exec
            .create_run(&request, &namespace.path, settings)
            .await?;
        owners.check()?;
        let sockets = self.netd.take_dns_sockets(id);
        if !sockets.is_empty() {
            let held = run.hold(&sockets).await;
            warn(id, "cannot pass the DNS sockets to the supervisor", held);
        }
        if let Some((rows, columns)) = options.terminal {
            run.resize(TerminalSize { rows, columns })
                .await
                .map_err(Error::failed)?;
        }
        record.ports = namespace.ports;
        let history = &mut record.history;
        (history.running, history.started_ms) = (true, WallTime::now().unix_millis());
        history.env = run.env().to_vec();
        self.shared.save(id, record.clone()).await?;
        let clients = std::mem::take(&mut *entry.clients.lock());
        for client in clients {
            client.connect(&run).await;
        }
        self.exec.start(id).await?;
        Ok((run, record))
    }

    /// Follows a run to its exit, in the background.
    pub(super) fn supervise(self: &Arc<Self>, entry: &Arc<Entry>, run: Container) {
        let (engine, entry) = (Arc::clone(self), Arc::clone(entry));
        self.spawn(Box::pin(async move {
            let watch = engine.shared.table.oom_watch();
            let report_oom = || engine.shared.publish(&entry, "oom");
            let ended = tokio::select! {
                biased;
                ended = watch.until_exit(&run, &report_oom) => ended,
                () = engine.check_health(&entry) => watch.until_exit(&run, &report_oom).await,
            };
            watch.check(&run, &report_oom);
            let had_oom_kills = has_oom_kills(&run);

            let _turn = entry.turn().await;
            engine.release_run(&entry).await;
            let details = [("exitCode", ended.code.to_string())];
            engine.shared.publish_with(&entry, "die", &details);
            entry.change(|status| status.note_exit(ended, had_oom_kills));
            engine.after_end(&entry).await;
        }));
    }

    /// Frees the ports and mounts of a run, and kills it if it is still there.
    pub(super) async fn release_run(&self, entry: &Entry) {
        let (detached, unmounted) =
            tokio::join!(self.disconnect(entry), self.exec.unmount(entry.id));
        warn(
            entry.id,
            "cannot detach a container from its network",
            detached,
        );
        warn(entry.id, "cannot unmount a container's volume", unmounted);
    }

    /// Removes a container that has ended, or saves its end and schedules its restart.
    pub(super) async fn after_end(self: &Arc<Self>, entry: &Arc<Entry>) {
        let (id, status) = (entry.id, entry.status());
        if status.record.spec.options.auto_remove && !status.is_restarted {
            let removed = self.remove_stopped(entry, true).await;
            if removed.is_err() {
                self.remove_later(entry);
            }
            return warn(id, "cannot remove a container; retrying", removed);
        }
        // On a full disk the run stays, since it has the exit code for the next daemon.
        match self.shared.save(id, Record::clone(&status.record)).await {
            Ok(()) => warn(id, "cannot delete a run", self.exec.delete_run(id).await),
            failed => warn(id, "cannot record an exit", failed),
        }
        if matches!(status.phase, Phase::Restarting) {
            self.restart_later(entry);
        }
    }

    /// Starts a container after its delay, unless a user has started, stopped or removed it by then.
    pub(super) fn restart_later(self: &Arc<Self>, entry: &Arc<Entry>) {
        let (engine, entry, before) = (Arc::clone(self), Arc::clone(entry), entry.status());
        self.spawn(Box::pin(async move {
            tokio::time::sleep(restart_delay(before.short_runs)).await;
            let _turn = entry.turn().await;
            let now = entry.status();
            if matches!(now.phase, Phase::Restarting) && now.exits == before.exits {
                let started = engine.start_run(&entry, true).await;
                warn(entry.id, "cannot restart a container", started);
            }
        }));
    }
}

pub(super) async fn create_sources(
    mut sources: Vec<String>,
    volumes: Volumes,
) -> Result<(), Error> {
    // The node has its API at that path, whatever is there.
    sources.retain(|it| {
        use crate::containers::api_socket::{ApiSocket, DEFAULT_EXEC_ROOT};
        ApiSocket::named_by(
            std::path::Path::new(it),
            std::path::Path::new(DEFAULT_EXEC_ROOT),
        )
        .is_none()
    });
    if sources.is_empty() {
        return Ok(());
    }
    off_runtime(move || {
        sources.retain(|it| volumes.for_docker_path(it).is_none());
        for source in sources
            .iter()
            .filter(|it| std::fs::symlink_metadata(it).is_err())
        {
            let failed =
                |error| ExecError::new(format!("cannot create the mount source {source}: {error}"));
            std::fs::create_dir_all(source).map_err(failed)?;
        }
        Ok(())
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_restart_delay_doubles_up_to_a_minute() {
        for (short_runs, millis) in [(0, 100), (1, 100), (2, 200), (5, 1600), (u32::MAX, 60_000)] {
            assert_eq!(restart_delay(short_runs), Duration::from_millis(millis));
        }
    }
}
