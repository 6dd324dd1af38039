//! The temporary copies and services in the worlds of backups: those that load dumps or run a command, and those of scheduled drills.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_manager::state::State;
use skep_manager::testing::backups::{self, NodeRestore};
use skep_manager::testing::{BackupOutput, ErrorKind, Output};
use skep_proto::ids::{RequestId, TaskId};
use skep_proto::service::Service;
use skep_proto::spec::{MountSource, ServiceSpec};

use super::{BackupBug, Oracle};
use crate::builders;
use crate::check::Check;
use crate::world::World;
use crate::world::calls::{Response, failure};
use crate::world::rng::Rng;
use crate::world::volumes::{self, Disks};

/// The start of the name of each temporary volume.
const PREFIX: &str = "temporary-";

/// Gives a new service a volume, and perhaps dumps and drills.
pub(in crate::world) fn give(service: &Service, rng: &mut Rng) -> Arc<Service> {
    let mut spec = ServiceSpec::clone(&volumes::give(service, rng).spec);
    if rng.in_thousand(500) {
        spec.labels.insert("skep.backup-dump".into(), "dump".into());
        spec.labels.insert("skep.backup-load".into(), "load".into());
    }
    if rng.in_thousand(500) {
        // Only while the faults last, so that the world comes to rest.
        spec.labels
            .insert("skep.backup-drill".into(), "8,16,24 0 * * * *".into());
    }
    Arc::new(builders::service(service.id.bits(), spec))
}

fn services(state: &State) -> impl Iterator<Item = &Arc<Service>> {
    // No name of the simulated user has a dot.
    state
        .services()
        .filter(|service| service.spec.name.contains('.'))
}

pub(super) fn none_is_left(state: &State) -> Check {
    services(state).next().map_or(Ok(()), |service| {
        Err(format!("{} outlasts its restore", service.spec.name))
    })
}

fn spare_live_data(state: &State) -> Check {
    for service in services(state) {
        for mount in &service.spec.task.container.mounts {
            if let MountSource::Volume(volume) = &mount.source
                && let Some(name) = &volume.name
                && !(mount.read_only || name.starts_with(PREFIX))
            {
                return Err(format!("{} writes to {name}", service.spec.name));
            }
        }
    }
    Ok(())
}

fn stem(id: RequestId) -> String {
    format!("{PREFIX}{id}")
}

fn copies(id: RequestId, restore: &NodeRestore, purpose: &str) -> BTreeMap<String, String> {
    let names = restore.volumes.iter();
    names
        .map(|name| (name.clone(), format!("{}-{name}-{purpose}", stem(id))))
        .collect()
}

fn is_used(id: RequestId, disks: &Disks, tasks: &[TaskId]) -> bool {
    let mut started = tasks.iter().filter_map(|task| disks.started.get(task));
    started.any(|(name, _)| name.starts_with(&stem(id)))
}

impl Oracle {
    pub(super) fn fetch(
        &mut self,
        id: RequestId,
        restore: &NodeRestore,
        disks: &Disks,
        running: &[TaskId],
    ) -> Response {
        let copies = if restore.is_dump && !restore.is_loaded {
            copies(id, restore, "load")
        } else if is_used(id, disks, running) {
            return failure(ErrorKind::NotYet, "the volume is in use");
        } else {
            self.fetched.insert(id);
            copies(id, restore, "drill")
        };
        Some(Ok(Output::Backup(BackupOutput::Fetched(copies))))
    }

    pub(super) fn load(
        &mut self,
        id: RequestId,
        restore: &NodeRestore,
        task: TaskId,
        is_running: bool,
    ) -> Response {
        if !is_running && !self.loaded.contains(&id) && self.loaders.get(&id) != Some(&task) {
            return failure(ErrorKind::Other, "the task is not running");
        }
        let is_broken = restore.backup.ends_with(['1', '4', '7']);
        if !is_broken {
            // The data counts once a second task has found it.
            if *self.loaders.entry(id).or_insert(task) != task {
                self.loaded.insert(id);
            }
        } else if self.bug != Some(BackupBug::IgnoresFailedLoad) {
            return failure(ErrorKind::Refused, "the load command has failed");
        }
        Some(Ok(Output::Backup(BackupOutput::Done)))
    }

    /// A task has the command's changes only while it runs on the new copies.
    pub(super) fn save_script(
        &mut self,
        id: RequestId,
        disks: &Disks,
        task: TaskId,
        running: &[TaskId],
    ) -> Response {
        if self.bug == Some(BackupBug::LosesScript) {
            return Some(Ok(Output::Backup(BackupOutput::Done)));
        }
        let is_broken = id.bits().is_multiple_of(4);
        if !is_broken && running.contains(&task) && is_used(id, disks, &[task]) {
            self.scripted.insert(id);
        }
        if !self.scripted.contains(&id) {
            return failure(ErrorKind::Refused, "the task has not saved its data");
        }
        Some(Ok(Output::Backup(BackupOutput::Done)))
    }

    pub(super) fn inspect_drill(
        &mut self,
        id: RequestId,
        restore: &NodeRestore,
        disks: &Disks,
        task: TaskId,
    ) -> Response {
        if self.fetched.contains(&id) && is_used(id, disks, &[task]) {
            self.drilled.insert(restore.backup.clone());
        }
        Some(Ok(Output::Backup(BackupOutput::HasCheck(true))))
    }

    pub(super) fn discard(
        &mut self,
        id: RequestId,
        restore: &NodeRestore,
        disks: &mut Disks,
        running: &[TaskId],
    ) -> Response {
        if is_used(id, disks, running) {
            return failure(ErrorKind::NotYet, "the volume is in use");
        }
        self.fetched.remove(&id);
        disks.discard(restore.node, &stem(id));
        Some(Ok(Output::Backup(BackupOutput::Done)))
    }

    fn check_evidence(&mut self, state: &State) -> Check {
        for (id, restore) in backups::restores(state) {
            let needs_data = restore.is_loaded || restore.is_dump && restore.is_switching;
            if needs_data && !self.loaded.contains(&id) {
                return Err(format!("restore {id} goes on without its dump"));
            }
            if restore.has_script && restore.is_switching && !self.scripted.contains(&id) {
                return Err(format!("restore {id} goes on without its command"));
            }
            if restore.is_drill && restore.is_switching {
                return Err(format!("drill {id} replaces live data"));
            }
        }

        self.proven.extend(backups::proven(state).cloned());
        self.summary.proven = self.proven.len();
        match self.proven.difference(&self.drilled).next() {
            Some(backup) => Err(format!(
                "backup {backup} is proven, but no task has run on it"
            )),
            None => Ok(()),
        }
    }
}

impl World {
    /// 33: only a loaded dump is restored, only after its command, and a backup is proven only by a task on its copy.
    pub(in crate::world) fn check_proofs(&mut self, state: &State) {
        if let Some(oracle) = &mut self.backups {
            let check = oracle.check_evidence(state).and(spare_live_data(state));
            self.note(33, check);
        }
    }

    pub(super) fn plan_drill(&mut self, number: u64, service: &str) -> Response {
        let id = RequestId::new(self.rng.id());
        let (now, _) = self.time(number);
        let all = self.backups.as_ref()?.repository.iter().enumerate();
        let listed = Vec::from_iter(all.map(|(at, (capture, _))| (at.to_string(), capture)));
        match backups::plan_drill(&self.state(number), id, now, service, &listed) {
            Some(output) => Some(Ok(Output::Backup(output))),
            None => failure(ErrorKind::Other, "the drill is refused"),
        }
    }
}
