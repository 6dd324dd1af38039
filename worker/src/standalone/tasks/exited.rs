//! The container of a task that has exited: access to its files, and another start.
//!
//! A task runs once. To run again, its container becomes a standalone one, which the service does not count.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use skep_proto::endpoint::EndpointConfig;
use skep_proto::ids::TaskId;
use skep_proto::network::Predefined;
use skep_proto::spec::{Mount, MountSource, Propagation, PullPolicy, TaskSpec, VolumeUse};
use skep_proto::standalone::{CGROUPNS_LABEL, NetworkMode, StandaloneOptions, StandaloneSpec};
use skep_runtime::runtime::Container;

use super::TaskContainer;
use super::overrides::copy_resources;
use crate::containers::labels::with_docker_labels;
use crate::standalone::connections::NO_NETWORK;
use crate::standalone::create::{TaskMounts, request, volume_names};
use crate::standalone::files::tmpfs_targets;
use crate::standalone::overlays::LEADER_TIMEOUT;
use crate::standalone::{Entry, Error, StandaloneRunner, off_runtime, warn};
use crate::volumes::Volume;

/// How long the agent may take to notice an exit and to free the task's networks and mounts.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
const RELEASE_POLL: Duration = Duration::from_millis(20);

fn by_name(volume: Volume) -> MountSource {
    MountSource::Volume(VolumeUse {
        name: Some(volume.name),
        ..VolumeUse::default()
    })
}

impl TaskContainer {
    /// Returns its mounts for `--volumes-from`. An anonymous volume is mounted by name, so that it is not removed with the
    /// task while the other container reads it.
    pub(in crate::standalone) async fn shared_mounts(&self) -> Result<Vec<Mount>, Error> {
        Ok(self.spec_of_copy(by_name).await?.container.mounts)
    }

    /// Returns the spec of another container on the same files. `source` gives it each anonymous volume.
    async fn spec_of_copy(&self, source: fn(Volume) -> MountSource) -> Result<TaskSpec, Error> {
        let own = self.spec()?;
        let mut task = TaskSpec::new(own.container.clone());
        copy_resources(&own, &mut task);
        (task.log, task.container.pull) = (own.log, PullPolicy::Never);
        task.container.labels.remove(CGROUPNS_LABEL);
        let (id, run, volumes) = (
            self.id,
            self.run.clone(),
            self.node.config().volumes.clone(),
        );
        let refusal = self.conflict("belongs to a task with a volume that its replacement may have mounted; use the service's running container");
        off_runtime(move || {
            let has_exited = run.ended().is_some();
            if has_exited && volumes.on_block_devices().contains(&id) {
                return Err(refusal);
            }
            let mounts = &mut task.container.mounts;
            let named = Vec::from_iter(volume_names(mounts).cloned());
            // Mounting a volume that is gone would create an empty one.
            for name in &named {
                volumes.inspect(name).map_err(Error::failed)?;
            }
            mounts.retain(
                |it| !matches!(&it.source, MountSource::Volume(used) if used.name.is_none()),
            );
            for mounted in run.mounts() {
                let name = mounted.source.as_deref().and_then(|it| volumes.name_at(it));
                let is_covered = mounts
                    .iter()
                    .any(|it| Path::new(&it.target) == mounted.target);
                let Some(name) = name.filter(|it| !named.contains(it) && !is_covered) else {
                    continue;
                };
                let volume = volumes.inspect(&name).map_err(Error::failed)?;
                if has_exited && !volume.options.is_empty() {
                    return Err(refusal);
                }
                mounts.push(Mount {
                    source: source(volume),
                    target: mounted.target.display().to_string(),
                    read_only: mounted.options.iter().any(|it| it == "ro"),
                });
            }
            Ok(task)
        })
        .await
    }

    /// Returns its spec as a standalone container, unless it needs what only a task gets.
    pub(super) async fn standalone_spec(&self) -> Result<StandaloneSpec, Error> {
        let assigned = self.assigned()?;
        let refuse = |why: &str| {
            self.conflict(&format!("cannot run outside its service: {why}; to start new tasks, use: docker service update --force"))
        };
        let own = &assigned.spec.container;
        if !own.secrets.is_empty() || !own.configs.is_empty() {
            return Err(refuse("it has secrets or configs"));
        }
        if assigned.spec.fenced || volume_names(&own.mounts).next().is_some() {
            return Err(refuse(
                "it is fenced or has a named volume, and would run beside its replacement",
            ));
        }
        let mut task = self.spec_of_copy(by_name).await?;
        let labels = with_docker_labels(self.run.labels()).into_iter();
        task.container
            .labels
            .extend(labels.filter(|(key, _)| key.starts_with("com.docker.")));
        let mut options = StandaloneOptions::default();
        // A task that has ended has no addresses any more.
        let networks = assigned.spec.networks.iter().map(|it| it.network);
        for network in networks.filter(|it| Predefined::of(*it).is_none()) {
            let network = network.to_string();
            let found = self
                .node
                .config()
                .overlay(&network, None, LEADER_TIMEOUT)
                .await;
            found.map_err(|error| refuse(&error.to_string()))?;
            options.network = NO_NETWORK;
            options.endpoints.push(EndpointConfig::on(network));
        }
        if let Some(predefined) = assigned.spec.predefined_network() {
            options.network = NetworkMode::Predefined(predefined);
        }
        Ok(StandaloneSpec { task, options })
    }
}

/// Copies a log with its rotated files. Blocks.
fn copy_log(log: &Path, to: &Path) -> io::Result<()> {
    for file in fs::read_dir(log.parent().unwrap_or(log))? {
        let file = file?;
        if file.path() == log || file.file_name().to_string_lossy().starts_with("log.") {
            fs::copy(file.path(), to.join(file.file_name()))?;
        }
    }
    Ok(())
}

impl StandaloneRunner {
    /// As [`Self::with_run`], for a task that has exited. A temporary container mounts its writable layer.
    pub(crate) async fn with_exited_task<T: Send + 'static>(
        self: &Arc<Self>,
        task: &TaskContainer,
        work: Box<dyn FnOnce(Container, Vec<PathBuf>) -> T + Send>,
    ) -> Result<T, Error> {
        let entry = task.recorded().await?;
        let _turn = entry.live_turn().await?;
        // Mounted by name, an anonymous volume would outlive its task.
        let by_path = |it: Volume| MountSource::Bind {
            path: it.path.display().to_string(),
            propagation: Propagation::Rprivate,
            recursive: true,
        };
        let spec = StandaloneSpec {
            task: task.spec_of_copy(by_path).await?,
            options: StandaloneOptions::default(),
        };
        let (id, records) = (TaskId::standalone(rand::random()), self.records.clone());
        let mut request = request(id, &entry.record().name, &spec);
        (request.log, request.spec.secrets, request.spec.configs) = Default::default();
        let tmpfs = tmpfs_targets(&request.spec.mounts);
        off_runtime(move || records.mark_leftover(id).map_err(Error::failed)).await?;
        let layer = self.shared.config.store.writable_layer(task.id);
        let done = async {
            let run = self.mount_files(request, Some(layer)).await?;
            skep_runtime::blocking::spawn(move || work(run, tmpfs))
                .await
                .map_err(Error::failed)
        };
        let done = done.await;
        if self.discard(id).await.is_err() {
            self.discard_later(id);
        }
        // The agent deletes the layer of a task that is no longer assigned, also during a copy.
        task.assigned().and(done)
    }

    /// Returns the standalone container that a task's has become.
    pub(super) fn taken_over(&self, task: TaskId) -> Option<Arc<Entry>> {
        self.shared.of_user(task.to_standalone())
    }

    async fn until_released(&self, task: &TaskContainer) -> Result<(), Error> {
        let is_active = || {
            task.sources
                .outbox
                .status_of(task.id)
                .is_some_and(|it| !it.state.ended())
        };
        let released = async {
            while is_active() || self.netd.interfaces(task.id).await.is_some() {
                tokio::time::sleep(RELEASE_POLL).await;
            }
        };
        let released = tokio::time::timeout(RELEASE_TIMEOUT, released).await;
        released
            .map_err(|_| task.conflict("belongs to a task that is still stopping; try again later"))
    }

    /// Turns the container of a task that has exited into a standalone one with the same name, files and log.
    pub(super) async fn take_over(
        self: &Arc<Self>,
        task: &TaskContainer,
    ) -> Result<Arc<Entry>, Error> {
        let old = task.recorded().await?;
        let turn = old.live_turn().await;
        if let Some(new) = self.taken_over(task.id) {
            return Ok(new);
        }
        let _turn = turn?;
        let (mut spec, image, changed) =
            (task.standalone_spec().await?, task.image()?, old.record());
        spec.options
            .endpoints
            .extend_from_slice(&changed.spec.options.endpoints);
        self.until_released(task).await?;
        self.update_member(task.id, None).await;
        // This record has the new container removed with the task.
        self.shared.save(task.id, task.plain_record()?).await?;
        let (id, name) = (task.id.to_standalone(), changed.name.clone());
        self.shared.table.release_name(&name, task.id);
        let moved = async {
            self.create_as(id, name.clone(), spec, &TaskMounts::new(), &image)
                .await?;
            let (config, log, from) = (self.shared.config.clone(), task.run.log_path(), task.id);
            off_runtime(move || {
                copy_log(&log, &config.log_directory(id)).map_err(Error::failed)?;
                fs::rename(
                    config.store.writable_layer(from),
                    config.store.writable_layer(id),
                )
                .map_err(Error::failed)
            })
            .await
        };
        if let Err(error) = moved.await {
            if let Some(new) = self.taken_over(task.id) {
                self.remove(&new, true, false).await?;
            }
            self.shared.table.restore_name(&old);
            return self
                .shared
                .save(task.id, Arc::unwrap_or_clone(changed))
                .await
                .and(Err(error));
        }
        warn(task.id, "cannot delete a run", task.run.delete().await);
        self.shared.table.mark_removed(&old);
        // From here on the new container holds the image, until it is removed.
        task.free_image().await;
        let new = self
            .taken_over(task.id)
            .ok_or_else(|| task.conflict("was removed"))?;
        new.clients.lock().append(&mut old.clients.lock());
        Ok(new)
    }
}
