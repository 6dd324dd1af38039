//! Containers whose record, files or volume is damaged.
//!
//! A container without a readable record may still run and write, so it is listed with a stand-in record that is never saved. It keeps its name,
//! files and volumes. It can be stopped, and removed with `--force`, which a prune does not use.

use std::sync::Arc;

use skep_proto::ids::TaskId;
use skep_proto::spec::{ContainerSpec, TaskSpec};
use skep_runtime::runtime::State;

use super::create::volume_names;
use super::run::LOST;
use super::{Error, Phase, Shared, StandaloneRunner, off_runtime};
use crate::containers::ExecError;
use crate::containers::record::{History, Record};
use crate::containers::request::NAME;
use crate::volumes::VolumeError;

/// What lists show in place of the image.
const IMAGE: &str = "<damaged record>";

impl Shared {
    /// Fails if the writable layer of a container is gone or its image is damaged. Using it would create an empty layer.
    pub(super) async fn check_root(&self, id: TaskId, record: &Record) -> Result<(), Error> {
        let (store, name) = (self.config.store.clone(), record.name.clone());
        let image = record.spec.task.container.image.digest;
        off_runtime(move || {
            if let Some(held) = image.and_then(|it| store.image(&it)) {
                store.check_parts(&held).map_err(Error::failed)?;
            }
            let layer = store.writable_layer(id);
            let damage = if layer.is_dir() {
                image.and_then(|it| store.damage_of(&it))
            } else {
                Some(format!(
                    "the files of container {name} are missing; restore {0}, or start over from its image with: mkdir -p {0}",
                    layer.display()
                ))
            };
            damage.map_or(Ok(()), |it| Err(ExecError::new(it).into()))
        })
        .await
    }
}

impl StandaloneRunner {
    /// Like [`Shared::check_root`], and fails if a volume is gone. Mounting it would create an empty one in its place.
    pub(super) async fn check_storage(&self, id: TaskId, record: &Record) -> Result<(), Error> {
        self.shared.check_root(id, record).await?;
        let names = Vec::from_iter(volume_names(&record.mounts).cloned());
        if names.is_empty() {
            return Ok(());
        }
        let volumes = self.shared.config.volumes.clone();
        let is_missing =
            move |name: &String| matches!(volumes.inspect(name), Err(VolumeError::Unknown(_)));
        match off_runtime(move || Ok(names.into_iter().find(is_missing))).await? {
            None => Ok(()),
            Some(name) => Err(ExecError::new(format!(
                "volume {name} of container {} is missing; restore it, or create an empty one with: skep volume create {name}",
                record.name
            ))
            .into()),
        }
    }

    /// Lists a container whose record cannot be read for `reason`, and follows its run if it has one.
    pub(super) async fn recover_damaged(
        self: &Arc<Self>,
        id: TaskId,
        reason: &str,
        name: Option<String>,
    ) {
        let damage = format!(
            "the record of container {id} is damaged ({reason}); restore {} and restart the daemon, or remove the \
             container with: skep rm --force {id}",
            self.records.path(id).display()
        );
        tracing::error!(container.id = %id, "{damage}");
        let mut run = self.exec.container(id).ok();
        let name = name.or_else(|| run.as_ref()?.labels().get(NAME).cloned());
        let name = name.unwrap_or_else(|| id.to_string());
        if let Some(found) = &run
            && !matches!(found.state().await, Ok(State::Running) | Err(_))
        {
            run = None;
        }
        let task = TaskSpec::new(ContainerSpec::new(IMAGE));
        let record = Record {
            history: History {
                created_ms: run.as_ref().map_or(0, |it| it.created_ms()),
                started_ms: run.as_ref().map_or(0, |it| it.created_ms()),
                running: run.is_some(),
                exit_code: LOST,
                error: damage.clone(),
                ..History::default()
            },
            ..Record::new(name, task, Default::default())
        };
        let entry = self.shared.table.add_record(id, record, Some(damage));
        entry.change(|it| it.has_network = self.netd.has_netns(id));
        match run {
            Some(run) => {
                entry.change(|it| it.phase = Phase::Running(run.clone()));
                self.supervise(&entry, run);
            }
            None => self.shared.config.volumes.mark_stopped(id),
        }
    }
}
