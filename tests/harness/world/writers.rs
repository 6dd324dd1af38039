//! Invariant 28: a task never writes to a copy while its predecessor does, nor beside another writer where one is required.
//!
//! The check reads only the committed log and the containers that run.

use std::collections::{BTreeMap, BTreeSet};

use skep_manager::state::{State, VolumeUser};
use skep_proto::assignment::AssignedTask;
use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::option::VolumeWriters;
use skep_proto::task::TaskState;

use super::World;
use super::volumes::volume_of;
use crate::check::Check;

#[derive(Default)]
pub(super) struct Oracle {
    services: BTreeMap<ServiceId, ServiceHistory>,
    /// The log index at which each task got its node.
    placed: BTreeMap<TaskId, u64>,
    /// The log index at which each task was told to stop.
    stopped: BTreeMap<TaskId, u64>,
    /// The tasks that have written to a volume.
    writers: BTreeMap<TaskId, Writer>,
    /// The writers whose successor was on their machine before they had exited.
    pub(super) awaited: BTreeSet<TaskId>,
}

struct ServiceHistory {
    /// A log index.
    created: u64,
    /// No world changes it.
    writers: Option<VolumeWriters>,
    has_had_one_replica_only: bool,
}

struct Writer {
    id: TaskId,
    service: ServiceId,
    user: VolumeUser,
    volume: String,
}

impl Writer {
    fn of(task: &AssignedTask) -> Option<Self> {
        let (volume, writes) = volume_of(task)?;
        writes.then(|| Self {
            id: task.id,
            service: task.service,
            user: VolumeUser::new(&task.service_name, task.slot),
            volume,
        })
    }
}

impl Oracle {
    pub(super) fn observe(&mut self, before: &State, after: &State) {
        let index = after.applied();
        for service in after.services() {
            let history = self.services.entry(service.id).or_insert(ServiceHistory {
                created: index,
                writers: service.spec.options().volume_writers,
                has_had_one_replica_only: true,
            });
            history.has_had_one_replica_only &= matches!(service.spec.mode.replicas(), Some(0 | 1));
        }

        for task in after.tasks().filter(|task| task.node.is_some()) {
            self.placed.entry(task.id).or_insert(index);
        }
        for task in before.tasks() {
            let now = after.task(task.id);
            if now.is_none_or(|task| task.desired > TaskState::Running) {
                self.stopped.entry(task.id).or_insert(index);
            } else {
                // It may have returned with its node.
                self.stopped.remove(&task.id);
            }
        }
    }

    /// Whether `new` takes over from `old`: in its slot, or as a service that was created after `old` was told to stop.
    fn succeeds(&self, new: &Writer, old: &Writer) -> bool {
        let since = if new.user == old.user {
            self.placed.get(&new.id).copied()
        } else {
            self.services
                .get(&new.service)
                .map(|service| service.created)
        };
        let stopped = self.stopped.get(&old.id).zip(since);
        stopped.is_some_and(|(stopped, since)| *stopped <= since)
    }

    /// Checks two tasks that write to one copy at once.
    fn check(&self, one: &Writer, other: &Writer) -> Check {
        let Some(service) = self.services.get(&one.service) else {
            return Ok(());
        };
        let is_same_slot = (one.service, &one.user) == (other.service, &other.user);
        let reason = match service.writers {
            _ if self.succeeds(one, other) => "which is its predecessor",
            Some(VolumeWriters::One) => "although it allows one writer",
            None if is_same_slot && service.has_had_one_replica_only => {
                "although it has one replica"
            }
            _ => return Ok(()),
        };
        Err(format!(
            "{} ({}) writes to {} beside {} ({}), {reason}",
            one.user, one.id, one.volume, other.user, other.id
        ))
    }
}

impl World {
    pub(super) fn check_writers(&mut self) {
        if self.disks.is_none() {
            return;
        }
        let (oracle, mut result) = (&mut self.writers, Ok(()));
        for machine in self.machines.values() {
            let running = machine.running();
            for task in running.iter().filter_map(|id| machine.assigned(*id)) {
                if let Some(writer) = Writer::of(task) {
                    oracle.writers.entry(task.id).or_insert(writer);
                }
            }

            let waiting = self.newest.tasks_on(machine.node).filter(|task| {
                task.desired == TaskState::Running && task.status.state == TaskState::Ready
            });
            let waiting = waiting.filter_map(|task| Writer::of(machine.assigned(task.id)?));
            let waiting: Vec<Writer> = waiting.collect();

            let writing: Vec<&Writer> = running
                .iter()
                .filter_map(|id| oracle.writers.get(id))
                .collect();
            for old in &writing {
                let beside = |new: &&Writer| new.id != old.id && new.volume == old.volume;
                for new in writing.iter().copied().filter(beside) {
                    result = result.and(oracle.check(new, old));
                }
                if waiting
                    .iter()
                    .filter(beside)
                    .any(|new| oracle.succeeds(new, old))
                {
                    oracle.awaited.insert(old.id);
                }
            }
        }
        self.note(28, result);
    }
}
