//! Takes up the standalone containers of a previous daemon, and finishes what it left half done.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use skep_proto::ids::TaskId;
use skep_proto::spec::MountSource;
use skep_proto::standalone::Restart;
use skep_proto::time::WallTime;
use skep_runtime::runtime::State;

use super::record::Loaded;
use super::run::LOST;
use super::{Config, Entry, Error, Owner, Phase, Shared, StandaloneRunner, off_runtime, warn};
use crate::containers::record::Record;

/// Whether a container that does not run is started when the daemon starts.
fn starts_with_daemon(record: &Record) -> bool {
    let (policy, history) = (record.spec.options.restart, &record.history);
    let may_restart = policy == Restart::Always || !history.stopped;
    history.started_ms > 0 && may_restart && policy.applies(history.exit_code, history.restarts)
}

/// Restores the claims on images and volumes, whose files are not synced, and adds the containers that have files
/// but no record. Blocks.
fn check_storage(config: &Config, found: &mut BTreeMap<TaskId, Loaded>) -> Result<(), Error> {
    for (id, loaded) in found.iter() {
        let Loaded::Container(record) = loaded else {
            continue;
        };
        if let Some(image) = record.spec.task.container.image.digest {
            let claimed = config.store.claim(&id.to_string(), &image).map(drop);
            warn(*id, "the image of a container is missing", claimed);
        }
        for mount in &record.mounts {
            if let MountSource::Volume(volume) = &mount.source
                && let Some(name) = &volume.name
            {
                config.volumes.restore_user(name, *id, &record.name);
            }
        }
        if !record.history.running {
            config.volumes.mark_stopped(*id);
        }
    }
    config.volumes.release_idle_plugin_volumes();
    let users: BTreeSet<TaskId> = config.volumes.users().map_err(Error::failed)?;
    let with_rootfs = config.store.rootfs_tasks().map_err(Error::failed)?;
    for id in users
        .iter()
        .chain(&with_rootfs)
        .filter(|id| id.is_standalone())
    {
        found.entry(*id).or_insert_with(|| Loaded::Unreadable {
            reason: "it is missing".to_owned(),
            name: None,
        });
    }
    Ok(())
}

impl StandaloneRunner {
    pub(super) fn open(shared: Arc<Shared>) -> BoxFuture<'static, Result<Arc<Self>, Error>> {
        Box::pin(async move {
            let (config, table) = (shared.config.clone(), shared.table.clone());
            let netd = config.network.open(&config.exec_root).await;
            let netd = netd.map_err(Error::failed)?;
            let (exec, records, found, bridges) = off_runtime(move || {
                let records = config.records(Owner::User);
                let mut found = records.load().map_err(Error::failed)?;
                check_storage(&config, &mut found)?;
                let bridges = config.load_bridges().map_err(Error::failed)?;
                Ok((config.open_exec(table)?, records, found, bridges))
            })
            .await?;
            exec.recover_runs().await?;
            let engine = Arc::new(Self {
                shared,
                exec,
                netd,
                records,
            });
            *engine.shared.bridges.lock() = bridges;
            let mut recovering = Vec::new();
            for (id, loaded) in found {
                recovering.push(engine.recover(id, loaded));
            }
            join_all(recovering).await;
            engine.recover_overrides().await;
            engine.remove_debug_containers();
            engine.change_bridges(|_| ());
            engine.netd.publish_local_names().await;
            engine.spawn(Box::pin(Arc::clone(&engine).maintain_network()));
            Ok(engine)
        })
    }

    async fn recover(self: &Arc<Self>, id: TaskId, loaded: Loaded) {
        let mut record = match loaded {
            Loaded::Container(record) => *record,
            Loaded::Unreadable { reason, name } => {
                return self.recover_damaged(id, &reason, name).await;
            }
            Loaded::Torn if self.exec.container(id).is_ok_and(|it| it.ended().is_none()) => {
                return self.recover_damaged(id, "it is incomplete", None).await;
            }
            Loaded::Torn => return self.finish_removal(id, true).await,
            Loaded::Removed { with_volumes } => return self.finish_removal(id, with_volumes).await,
        };
        self.recover_bridges(id, &record).await;
        let run = self.exec.container(id).ok();
        if run.is_none() && record.spec.task.log.is_some() {
            self.exec
                .forward_stopped_log(id, self.shared.config.log_path(id));
        }
        // Reboots must not add up to the limit of `on-failure`.
        if record.history.running
            && run
                .as_ref()
                .is_none_or(|it| it.ended().is_some_and(|it| it.code == LOST))
        {
            record.history.restarts = 0;
        }
        let was_running = record.history.running;
        let entry = self.shared.table.add_record(id, record, None);
        // A namespace is not freed by itself, and a start may have been interrupted before it was recorded.
        let has_network = was_running || self.netd.has_netns(id);
        entry.change(|it| it.has_network = has_network);
        let is_settled = !has_network && run.is_none();
        let Some(run) = run.filter(|_| was_running) else {
            return self.recover_stopped(entry, is_settled);
        };
        if run.ended().is_none() {
            if let Ok(sockets) = run.held().await {
                self.netd.reuse_dns_sockets(id, sockets);
            }
            if matches!(run.state().await, Ok(State::Created)) {
                warn(
                    id,
                    "cannot finish a start",
                    self.exec.start(id).await.map(drop),
                );
            }
        }
        let address = self.netd.egress_address(id).await;
        entry.change(|it| (it.phase, it.address) = (Phase::Running(run.clone()), address));
        self.supervise(&entry, run);
    }

    async fn finish_removal(self: &Arc<Self>, id: TaskId, with_volumes: bool) {
        let settled = self.settle_volumes(id, Vec::new(), with_volumes).await;
        warn(id, "cannot remove the volumes of a container", settled);
        self.discard_later(id);
    }

    /// `is_settled` is true if nothing is left of its last run.
    fn recover_stopped(self: &Arc<Self>, entry: Arc<Entry>, is_settled: bool) {
        entry.change(|it| {
            let history = &mut it.record_mut().history;
            if std::mem::take(&mut history.running) {
                (history.exit_code, history.ended_ms) = (LOST, WallTime::now().unix_millis());
                "the machine restarted".clone_into(&mut history.error);
            }
            if starts_with_daemon(&it.record) {
                it.phase = Phase::Restarting;
            }
        });
        let (engine, before) = (Arc::clone(self), entry.status());
        let is_due = before.record.spec.options.auto_remove && before.record.history.started_ms > 0;
        if is_settled && !is_due {
            if matches!(before.phase, Phase::Restarting) {
                self.restart_later(&entry);
            }
            return;
        }
        self.spawn(Box::pin(async move {
            // A user may have been faster.
            if let Ok(_turn) = entry.live_turn().await
                && entry.run().is_none()
            {
                engine.release_run(&entry).await;
                engine.after_end(&entry).await;
            }
        }));
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::{ContainerSpec, TaskSpec};
    use skep_proto::standalone::{StandaloneOptions, StandaloneSpec};

    use super::*;
    use crate::containers::record::History;

    #[test]
    fn only_always_overrides_a_stop_when_the_daemon_starts() {
        for (restart, started_ms, stopped, exit_code, starts) in [
            (Restart::Always, 1, true, 0, true),
            (Restart::Always, 0, false, 0, false),
            (Restart::UnlessStopped, 1, true, 0, false),
            (Restart::UnlessStopped, 1, false, 0, true),
            (Restart::OnFailure(0), 1, false, LOST, true),
            (Restart::OnFailure(0), 1, false, 0, false),
            (Restart::No, 1, false, LOST, false),
        ] {
            let options = StandaloneOptions {
                restart,
                ..StandaloneOptions::default()
            };
            let task = TaskSpec::new(ContainerSpec::new("nginx"));
            let record = Record {
                name: "web".into(),
                spec: StandaloneSpec { task, options },
                mounts: Vec::new(),
                ports: Vec::new(),
                history: History {
                    started_ms,
                    stopped,
                    exit_code,
                    ..History::default()
                },
            };
            assert_eq!(starts_with_daemon(&record), starts, "{record:?}");
        }
    }
}
