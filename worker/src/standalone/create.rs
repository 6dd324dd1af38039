//! Creates and removes standalone containers. The record's file is marked for removal before a creation and before a
//! removal, so the next daemon cleans up after either.

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::time::Duration;

use skep_image::{ImagePlatform, StoredImage, familiar};
use skep_proto::backoff::Backoff;
use skep_proto::container_id::with_long_id;
use skep_proto::ids::TaskId;
use skep_proto::image::BUILT_IN;
use skep_proto::spec::{Mount, MountSource, PortSpec, Protocol, PublishMode, PullPolicy};
use skep_proto::standalone::{StandaloneSpec, has_host_cgroupns};
use skep_proto::time::WallTime;
use skep_proto::validate::{self, Invalid};

use super::{Entry, Error, Phase, Standalone, StandaloneRunner, off_runtime, warn};
use crate::containers::container::{default_arguments, default_environment};
use crate::containers::record::{History, Record};
use crate::containers::{ContainerRequest, ExecError};

/// Between attempts at a removal that no user waits for.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(300));

/// Returns the request for a container that has no network yet.
pub(super) fn request(id: TaskId, name: &str, spec: &StandaloneSpec) -> ContainerRequest {
    let mut container = spec.task.container.clone();
    if spec.options.host_uts {
        container.hostname = Some(crate::node::resources::hostname());
    }
    ContainerRequest {
        id,
        name: name.to_owned(),
        spec: container,
        limits: spec.task.limits,
        reservations: spec.task.reservations,
        log: spec.task.log.clone(),
        owner_labels: BTreeMap::new(),
        auth: None,
        addresses: Vec::new(),
        host_network: false,
        kept_volumes: Default::default(),
        joins: Default::default(),
    }
}

/// Adds the exposed ports that are not published yet.
fn publish_exposed(ports: &mut Vec<PortSpec>, exposed: &[String]) {
    for port in exposed
        .iter()
        .flat_map(|text| skep_proto::port::ports(text).unwrap_or_default())
    {
        let protocol = match port.protocol.as_str() {
            "tcp" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            _ => continue,
        };
        if ports
            .iter()
            .all(|it| (it.protocol, it.target) != (protocol, port.target))
        {
            ports.push(PortSpec {
                protocol,
                target: port.target,
                published: None,
                mode: PublishMode::Host,
                address: None,
            });
        }
    }
}

/// Adds another container's volumes and bind mounts, except at targets that are taken.
fn inherit_mounts(own: &mut Vec<Mount>, others: &[Mount], read_only: bool) {
    for mount in others {
        let is_tmpfs = matches!(mount.source, MountSource::Tmpfs { .. });
        if !is_tmpfs && own.iter().all(|it| it.target != mount.target) {
            own.push(Mount {
                read_only: read_only || mount.read_only,
                ..mount.clone()
            });
        }
    }
}

pub(super) fn volume_names(mounts: &[Mount]) -> impl Iterator<Item = &String> {
    mounts.iter().filter_map(|mount| match &mount.source {
        MountSource::Volume(volume) => volume.name.as_ref(),
        _ => None,
    })
}

/// Returns the volumes that a container has without having named them.
fn anonymous_volumes(record: &Record) -> impl Iterator<Item = String> {
    let is_anonymous = |name: &&String| {
        record.history.inherited_volumes.contains(name)
            || volume_names(&record.spec.task.container.mounts).all(|it| it != *name)
    };
    volume_names(&record.mounts).filter(is_anonymous).cloned()
}

/// The mounts of the tasks that `--volumes-from` names, by the reference to each.
pub(crate) type TaskMounts = BTreeMap<String, Vec<Mount>>;

/// Splits a value of `--volumes-from` into the container and the mode.
fn source_and_mode(text: &str) -> (&str, &str) {
    text.split_once(':').unwrap_or((text, "rw"))
}

impl Standalone {
    /// Looks up the tasks whose volumes a new container gets.
    pub(crate) async fn task_mounts(&self, spec: &StandaloneSpec) -> Result<TaskMounts, Error> {
        let mut found = TaskMounts::new();
        for text in &spec.options.volumes_from {
            let (reference, _) = source_and_mode(text);
            if let Some(task) = self.task(reference) {
                found.insert(reference.to_owned(), task.shared_mounts().await?);
            }
        }
        Ok(found)
    }
}

impl StandaloneRunner {
    /// Creates a container; an empty `name` is generated.
    pub(crate) async fn create(
        &self,
        name: String,
        spec: StandaloneSpec,
        of_tasks: &TaskMounts,
        platform: Option<ImagePlatform>,
    ) -> Result<TaskId, Error> {
        validate::standalone(&spec)?;
        let image = self
            .find_image(&spec.task.container.image.name, platform)
            .await?;
        let id = with_long_id(TaskId::new(rand::random())).to_standalone();
        self.create_as(id, name, spec, of_tasks, &image).await
    }

    pub(super) async fn create_as(
        &self,
        id: TaskId,
        name: String,
        mut spec: StandaloneSpec,
        of_tasks: &TaskMounts,
        image: &StoredImage,
    ) -> Result<TaskId, Error> {
        let inherited = self.complete(&mut spec, of_tasks, image)?;
        self.pin_owners(&mut spec);
        self.resolve_networks(&mut spec.options).await?;
        self.check_resources(id, &spec).await?;
        let name = match name.is_empty() {
            true => format!("container-{:08x}", rand::random::<u32>()),
            false => name,
        };
        self.shared.table.reserve_name(&name, id)?;
        match self.store(id, name.clone(), spec, image, inherited).await {
            Ok(record) => {
                let entry = self.shared.table.add_record(id, record, None);
                self.shared.publish(&entry, "create");
                Ok(id)
            }
            Err(error) => {
                self.shared.table.release_name(&name, id);
                let settled = self.settle_volumes(id, Vec::new(), true).await;
                let cleaned = settled.and(self.discard(id).await);
                warn(id, "cannot clean up after a failed creation", cleaned);
                Err(error)
            }
        }
    }

    async fn find_image(
        &self,
        reference: &str,
        platform: Option<ImagePlatform>,
    ) -> Result<Arc<StoredImage>, Error> {
        let (config, reference) = (self.shared.config.clone(), reference.to_owned());
        off_runtime(move || {
            let digest = match (config.find_image)(&config.store, &reference) {
                None if familiar(&reference) == BUILT_IN => {
                    Some(config.store.built_in().map_err(Error::failed)?.digest)
                }
                found => found,
            };
            let image = digest.and_then(|digest| config.store.image(&digest));
            let image = match platform {
                None => image,
                Some(platform) => (image.filter(|it| it.platform == platform))
                    .or_else(|| config.store.named_for(&familiar(&reference), &platform)),
            };
            let name = familiar(&reference);
            image.ok_or_else(|| {
                config
                    .store
                    .damage_of_local(&name)
                    .map_or(Error::NoImage(name), Error::Conflict)
            })
        })
        .await
    }

    /// Fills in what depends on the image and on other containers. Returns the anonymous volumes that it has from those.
    fn complete(
        &self,
        spec: &mut StandaloneSpec,
        of_tasks: &TaskMounts,
        image: &StoredImage,
    ) -> Result<Vec<String>, Error> {
        let (container, options) = (&mut spec.task.container, &mut spec.options);
        container.image.digest = Some(image.digest);
        container.pull = PullPolicy::Never;
        let shared = options.host_uts.then_some("--uts");
        if let Some(field) = shared.or(has_host_cgroupns(container).then_some("--cgroupns"))
            && self.shared.config.remap.applies(container.namespaces.user)
        {
            let reason =
                "it does not work with remapped users; omit it, or use --userns host".to_owned();
            return Err(Invalid { field, reason }.into());
        }
        let exposed = options
            .exposed
            .iter()
            .chain(image.config.exposed_ports.keys());
        let exposed =
            exposed.flat_map(|it| skep_proto::endpoint::exposed_ports(it).unwrap_or_default());
        options.exposed = Vec::from_iter(std::collections::BTreeSet::from_iter(exposed));
        if options.publish_all {
            publish_exposed(&mut options.ports, &options.exposed);
        }
        for port in &mut options.ports {
            port.mode = PublishMode::Host;
        }
        let named = Vec::from_iter(volume_names(&container.mounts).cloned());
        let mut inherited = Vec::new();
        for text in &options.volumes_from {
            let invalid = |reason| Invalid {
                field: "--volumes-from",
                reason,
            };
            let (reference, mode) = source_and_mode(text);
            if !matches!(mode, "ro" | "rw") {
                return Err(invalid(format!("\"{text}\" is not CONTAINER[:ro|:rw]")).into());
            }
            if let Some(mounts) = of_tasks.get(reference) {
                inherit_mounts(&mut container.mounts, mounts, mode == "ro");
                continue;
            }
            // Not "not found", which makes a client pull the image.
            let other = self
                .shared
                .table
                .find_of_user(reference)
                .map_err(|error| match error {
                    Error::NotFound(error) => {
                        Error::Failed(ExecError::invalid(error.in_option("--volumes-from")))
                    }
                    other => invalid(other.to_string()).into(),
                })?;
            other.check_intact()?;
            let other = other.record();
            inherit_mounts(&mut container.mounts, &other.mounts, mode == "ro");
            inherited.extend(anonymous_volumes(&other).filter(|it| !named.contains(it)));
        }
        validate::standalone(spec)?;
        Ok(inherited)
    }

    async fn store(
        &self,
        id: TaskId,
        name: String,
        spec: StandaloneSpec,
        image: &StoredImage,
        inherited_volumes: Vec<String>,
    ) -> Result<Record, Error> {
        let request = request(id, &name, &spec);
        let command = default_arguments(&image.config, &request.spec).map_err(|error| Invalid {
            field: "COMMAND",
            reason: error.to_string(),
        })?;
        let (records, auto_remove) = (self.records.clone(), spec.options.auto_remove);
        off_runtime(move || {
            records.mark_creating(id, auto_remove).map_err(|error| {
                let directory = records.0.display();
                ExecError::new(format!("cannot create a record in {directory}: {error}")).into()
            })
        })
        .await?;
        let record = Record {
            mounts: self.exec.prepare_storage(&request, image.digest).await?,
            ports: Vec::new(),
            history: History {
                created_ms: WallTime::now().unix_millis(),
                command,
                inherited_volumes,
                env: default_environment(&image.config, &request),
                ..History::default()
            },
            name,
            spec,
        };
        self.create_log(id).await?;
        self.shared.save(id, record.clone()).await?;
        Ok(record)
    }

    /// Creates the log unless it exists, so that it can be read before the first run.
    pub(super) async fn create_log(&self, id: TaskId) -> Result<(), Error> {
        let config = &self.shared.config;
        let (directory, path) = (config.log_directory(id), config.log_path(id));
        off_runtime(move || {
            let mut builder = std::fs::DirBuilder::new();
            let created = builder.recursive(true).mode(0o700).create(directory);
            let open = |()| {
                std::fs::File::options()
                    .create(true)
                    .append(true)
                    .open(&path)
            };
            created.and_then(open).map(drop).map_err(|error| {
                ExecError::new(format!("cannot create {}: {error}", path.display())).into()
            })
        })
        .await
    }

    /// Removes a container that does not run, in its turn. A failure leaves it to be removed again.
    pub(super) async fn remove_stopped(
        self: &Arc<Self>,
        entry: &Entry,
        with_volumes: bool,
    ) -> Result<(), Error> {
        let (id, record) = (entry.id, entry.record());
        let (records, is_durable) = (self.records.clone(), !record.spec.options.auto_remove);
        let mark = move || records.mark_removed(id, with_volumes, is_durable);
        off_runtime(move || mark().map_err(Error::failed)).await?;
        entry.change(|it| it.phase = Phase::Removing);
        let inherited = record.history.inherited_volumes.clone();
        self.settle_volumes(id, inherited, with_volumes).await?;
        if is_durable {
            let (detached, discarded) = tokio::join!(self.disconnect(entry), self.discard(id));
            detached.and(discarded)?;
        } else {
            // The client of `run --rm` waits for the exit code, and has no use for the files.
            self.disconnect(entry).await?;
            self.exec.release_claims(id).await?;
            self.discard_later(id);
        }
        self.shared.table.remove_record(id);
        entry.clients.lock().clear();
        self.shared.healths.forget(id);
        self.shared.publish(entry, "destroy");
        entry.change(|it| it.phase = Phase::Removed);
        Ok(())
    }

    /// Removes or keeps the anonymous volumes of a container that is being removed.
    pub(super) async fn settle_volumes(
        &self,
        id: TaskId,
        inherited: Vec<String>,
        remove: bool,
    ) -> Result<(), Error> {
        let volumes = self.shared.config.volumes.clone();
        let settle = move || volumes.settle_anonymous(id, &inherited, remove);
        off_runtime(move || settle().map_err(Error::failed)).await
    }

    /// Retries the removal of a container with `--rm`, until it is gone or a user has started it.
    pub(super) fn remove_later(self: &Arc<Self>, entry: &Arc<Entry>) {
        let (engine, entry) = (Arc::clone(self), Arc::clone(entry));
        self.spawn(Box::pin(async move {
            let mut backoff = BACKOFF;
            loop {
                tokio::time::sleep(backoff.next_delay()).await;
                let _turn = entry.turn().await;
                if !matches!(entry.status().phase, Phase::Stopped | Phase::Removing) {
                    return;
                }
                let removed = engine.remove_stopped(&entry, true).await;
                warn(entry.id, "cannot remove a container; retrying", removed);
            }
        }));
    }

    /// Deletes what is left of a container whose record is marked as removed, and retries until that succeeds.
    pub(super) fn discard_later(self: &Arc<Self>, id: TaskId) {
        let engine = Arc::clone(self);
        self.spawn(Box::pin(async move {
            warn(
                id,
                "cannot detach a removed container",
                engine.netd.detach(id).await,
            );
            let mut backoff = BACKOFF;
            while let failed @ Err(_) = engine.discard(id).await {
                warn(id, "cannot finish a removal; retrying", failed);
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }));
    }

    /// Deletes all files of a container, its record last.
    pub(super) async fn discard(&self, id: TaskId) -> Result<(), Error> {
        self.exec.remove(id).await?;
        let (records, log) = (self.records.clone(), self.shared.config.log_directory(id));
        off_runtime(move || {
            let removed = skep_fs::tree::remove(&log).and_then(|()| records.delete(id));
            removed.map_err(Error::failed)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::mount::{short, tmpfs};

    use super::*;

    #[test]
    fn inherited_mounts_yield_to_own_ones_and_stay_read_only() {
        let all = |texts: &[&str]| Vec::from_iter(texts.iter().map(|it| short(it).unwrap()));
        let mut others = all(&["a:/a", "b:/b", "/c:/c:ro"]);
        others.push(tmpfs("/run").unwrap());
        for (read_only, expected) in [(false, "b:/b"), (true, "b:/b:ro")] {
            let mut own = all(&["mine:/a"]);
            inherit_mounts(&mut own, &others, read_only);
            assert_eq!(own, all(&["mine:/a", expected, "/c:/c:ro"]));
        }
    }

    #[test]
    fn each_exposed_port_is_published_once() {
        let exposed = ["80", "80/tcp", "80/udp", "9/sctp", "http"].map(str::to_owned);
        let mut ports = Vec::new();
        publish_exposed(&mut ports, &exposed);
        let found: Vec<_> = ports.iter().map(|it| (it.target, it.protocol)).collect();
        assert_eq!(found, [(80, Protocol::Tcp), (80, Protocol::Udp)]);
    }
}
