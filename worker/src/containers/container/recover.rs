//! Takes up the containers that a former daemon left, and removes only what no container ever used.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::SystemTime;

use skep_proto::ids::TaskId;
use skep_proto::time::WallTime;

use super::{ContainerManager, chain, exit, files, off_runtime};
use crate::containers::request::NAME;
use crate::containers::{ExecError, Exit, RecoveredContainer, RecoveredStage};
use skep_image::Source;
use skep_runtime::runtime::{Anchor, Container, State};

impl<S: Source + 'static> ContainerManager<S> {
    pub(super) async fn find_containers(&self) -> Result<Vec<RecoveredContainer>, ExecError> {
        let mut found = Vec::new();
        for container in self.runtime.recover().await.map_err(chain)? {
            let Ok(task) = container.id().parse::<TaskId>() else {
                tracing::warn!(
                    container.id = container.id(),
                    "ignoring a container whose id is not a task id"
                );
                continue;
            };
            found.extend(self.take_up(task, container).await?);
        }
        found.extend(self.sweep().await?);
        Ok(found)
    }

    async fn take_up(
        &self,
        task: TaskId,
        container: Container,
    ) -> Result<Option<RecoveredContainer>, ExecError> {
        let (stage, since) = match container.state().await.map_err(chain)? {
            State::Created => (RecoveredStage::Created, SystemTime::now()),
            State::Running => {
                let pid = container.pid().unwrap_or_default();
                // Keep the original start time across a daemon restart.
                let since = container.started().unwrap_or_else(SystemTime::now);
                (RecoveredStage::Running { pid }, since)
            }
            State::Ended(ended) => (RecoveredStage::Ended(exit(&ended)), ended.at),
        };
        self.containers.add_run(task, &container);
        self.forward_log(task, &container);
        let sources = container.mounts().iter();
        let sources: Vec<&Path> = sources.filter_map(|it| it.source.as_deref()).collect();
        let name = container.labels().get(NAME);
        for volume in sources.iter().filter_map(|it| self.volumes.name_at(it)) {
            let name = name.map_or(container.id(), String::as_str);
            self.volumes.restore_user(&volume, task, name);
        }
        super::volumes::restore_writer(&self.volumes, task, &container);
        // A record that lists nothing is a lost one.
        let has_mounts =
            sources.is_empty() || sources.iter().any(|it| !it.starts_with(&self.files));
        let moved = match stage {
            RecoveredStage::Ended(_) => {
                self.volumes.mark_stopped(task);
                None
            }
            RecoveredStage::Created | RecoveredStage::Running { .. } => {
                let client = skep_proto::run::RunClient::of(container.labels());
                let lost = client.map(|_| {
                    "the daemon restarted, which disconnected the client of this run".to_owned()
                });
                lost.or_else(|| self.moved(task, &container))
            }
        };
        self.placeholders.recover(task);
        // Its network attachment may be incomplete. It has not run, so it is simply created again.
        if stage == RecoveredStage::Created {
            let failure = self.remove(task).await.err();
            return Ok(failure.map(|error| lost(task, error.to_string())));
        }
        if let Some(note) = files::note(&self.files, task) {
            self.notes().insert(task, note);
        }
        Ok(Some(RecoveredContainer {
            task,
            since: since.into(),
            stage,
            grace: container.stop_grace(),
            has_mounts,
            broken: moved,
        }))
    }

    /// Why what a container writes no longer arrives in the data root, if that is so.
    fn moved(&self, task: TaskId, container: &Container) -> Option<String> {
        let hostname = files::hostname(&self.files, task);
        let moved = match container.stop_grace() {
            Some(_) => container.moved_directory(),
            None => is_replaced(container, &self.files, &hostname).then_some(hostname.as_path()),
        };
        let reason = format!(
            "{} was moved or replaced while the container ran, so its writes no longer reach the data root",
            moved?.display()
        );
        tracing::warn!(task.id = %task, reason, "a container is stopped");
        Some(reason)
    }

    /// Deals with the files and volumes of tasks that have no container. Where one may have run, only its record is lost or its
    /// removal was cut off. It is returned as ended then, and its files stay until the task is to be removed.
    async fn sweep(&self) -> Result<Vec<RecoveredContainer>, ExecError> {
        let runs = self.containers.runs();
        let known: BTreeSet<TaskId> = runs.iter().flat_map(|run| run.id().parse()).collect();
        let (store, volumes) = (self.store.clone(), self.volumes.clone());
        let (own, placeholders) = (self.files.clone(), self.placeholders.clone());
        off_runtime(move || {
            let failed = |error: &dyn std::error::Error| ExecError::from_chain(error);
            let mut tasks = volumes.users().map_err(|error| failed(&error))?;
            tasks.extend(store.rootfs_tasks().map_err(|error| failed(&error))?);
            tasks.retain(|task| !task.is_standalone());
            let discard = |task| {
                placeholders.remove(task);
                volumes.release(task).map_err(|error| failed(&error))?;
                store.discard(task).map_err(|error| failed(&error))?;
                files::remove(&own, task)
            };
            let mut found = Vec::new();
            for task in tasks.difference(&known).copied() {
                volumes.mark_stopped(task);
                placeholders.recover(task);
                if store.was_mounted(task) {
                    found.push(lost(task, "the record of its container is missing".into()));
                } else if let Err(error) = discard(task) {
                    found.push(lost(task, error.to_string()));
                }
            }
            volumes.release_idle_plugin_volumes();
            Ok(found)
        })
        .await
    }
}

/// For records without directories to check: whether the container's `/etc/hostname` is no longer the file that is now at
/// `current`. A copy leaves the original at its old path, and a move to another disk deletes it.
fn is_replaced(container: &Container, files: &Path, current: &Path) -> bool {
    let mut sources = container
        .mounts()
        .iter()
        .filter_map(|it| it.source.as_deref());
    let below = current.trim_prefix(files);
    let own = format!("/{}", below.display());
    let Some(original) = sources.find(|source| source.to_string_lossy().ends_with(&own)) else {
        return false;
    };
    let pid = container.pid().unwrap_or_default();
    let mounts = std::fs::read(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
    let deleted = String::from_utf8_lossy(&mounts).contains(&format!("{own}//deleted "));
    deleted || !Anchor::of(original).is_some_and(|it| it.is_at(current))
}

fn lost(task: TaskId, error: String) -> RecoveredContainer {
    let at = WallTime::now();
    RecoveredContainer {
        task,
        since: at,
        stage: RecoveredStage::Ended(Exit {
            code: None,
            at,
            error,
        }),
        grace: None,
        has_mounts: true,
        broken: None,
    }
}
