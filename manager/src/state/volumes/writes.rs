//! Records what nodes say about the writes of their tasks. Pure.

use skep_proto::assignment::{MountData, TaskData};
use skep_proto::backup::is_bind;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::level::Feature;
use skep_proto::option::VolumeLoss;
use skep_proto::service::Service;
use skep_proto::task::{Task, TaskState};

use super::tasks::{has_started, mount};
use super::{Anonymous, Volume, VolumeEdit};
use crate::state::State;
use crate::state::slot_volumes::{self, SlotVolume, VolumeUser};

impl State {
    /// Starts the records of bind mounts. Nobody knows what their tasks have written, so all count as data.
    pub(super) fn adopt_directories(&mut self) {
        self.adopt_tasks(is_bind);
        // Other settings have implied this one, and nothing tells those cases from a user's choice.
        self.edit_volume_settings(|settings| {
            settings
                .on_loss
                .take_if(|on_loss| *on_loss == VolumeLoss::Empty);
        });
    }

    /// Whether a node's report about a task would change the records.
    pub fn is_news(&self, task: &Task, data: &TaskData) -> bool {
        let Some(service) = self.service(task.service) else {
            return false;
        };
        let key = (VolumeUser::new(&service.spec.name, task.slot), task.id);
        let differs = |reported: &MountData| {
            let known = self
                .volume(&reported.source)
                .and_then(|volume| volume.mounts.get(&key));
            match known {
                None => reported.target.is_some(),
                Some(known) if reported.is_unwritten => {
                    !(known.started
                        || known.is_unwritten
                        || always_binds(
                            &reported.source,
                            self.volume(&reported.source),
                            known.binding.exclusive,
                        ))
                }
                Some(known) => known.is_unwritten,
            }
        };
        let is_new_lease = |nodes| self.is_new_lease(task.id, nodes);
        self.has(Feature::SlotData)
            && !task.status.state.ended()
            && (data.lease.as_deref().is_some_and(is_new_lease) || data.mounts.iter().any(differs))
    }

    pub(super) fn track_writes(&mut self, id: TaskId, data: &TaskData) {
        let task = self
            .task(id)
            .filter(|task| self.is_news(task, data))
            .cloned();
        let Some((task, node)) = task.and_then(|task| task.node.map(|node| (task, node))) else {
            return;
        };
        let Some(service) = self.service(task.service).cloned() else {
            return;
        };
        if let Some(nodes) = &data.lease {
            self.confirm_lease(id, nodes);
        }

        let had_data = self.has_own_data(&service, task.slot);
        let user = VolumeUser::new(&service.spec.name, task.slot);
        for reported in &data.mounts {
            if !self.volumes_of(id).contains(&reported.source) {
                let Some(target) = &reported.target else {
                    continue;
                };
                self.mount_anonymous(&service, &task, node, (&reported.source, target));
            }
            self.edit_volume(&reported.source, |edit| {
                edit.note_write(&user, id, reported)
            });
        }

        let is_disposable = service.spec.options().on_volume_loss == Some(VolumeLoss::Empty);
        if !had_data && !is_disposable && self.has_own_data(&service, task.slot) {
            self.recall_successors(&user, &task);
        }
    }

    /// Stops the tasks that were placed elsewhere before a slot's first write, and that wait for `task` to end.
    fn recall_successors(&mut self, user: &VolumeUser, task: &Task) {
        let slot = self.tasks_in(task.service, task.slot);
        let waiting = slot.filter(|other| {
            other.desired < TaskState::Running && other.node.is_some() && other.node != task.node
        });
        for other in Vec::from_iter(waiting.map(|other| other.id)) {
            // It never starts, so its node is not where the data is about to be.
            for name in self.volumes_of(other).to_vec() {
                self.edit_volume(&name, |edit| {
                    if let Some(mount) = edit.volume.mounts.get_mut(&(user.clone(), other)) {
                        mount.is_unwritten = true;
                    }
                });
            }
            self.shut_down(other);
        }
    }

    /// Adds an anonymous volume that a node has created for a task.
    fn mount_anonymous(
        &mut self,
        service: &Service,
        task: &Task,
        node: NodeId,
        (name, target): (&String, &String),
    ) {
        // A node must not make another volume its task's own.
        if self
            .volume(name)
            .is_some_and(|known| known.copies.keys().any(|other| *other != node))
            || !slot_volumes::keeps_anonymous(service)
        {
            return;
        }
        let user = VolumeUser::new(&service.spec.name, task.slot);
        let volume = SlotVolume {
            name: name.clone(),
            plugin: None,
            directory: false,
            anonymous: Some(target.clone()),
            writable: true,
            portable: true,
            exclusive: service.spec.mode.replicas() == Some(1),
        };

        // The slot goes on with the volume of the task that should run.
        let others = self.anonymous_volumes_of(&user);
        let others = others.filter(|(other, known)| {
            *other != name && known.target == *target && known.written > 0
        });
        let others = Vec::from_iter(others.map(|(other, _)| other.clone()));
        if task.desired > TaskState::Running && !others.is_empty() {
            return;
        }
        for other in others {
            self.edit_volume(&other, |edit| edit.give_up(&user, volume.exclusive));
        }

        let mut new = mount(service, task, &volume, (node, self.applied()));
        (new.started, new.is_unwritten) = (has_started(task), true);
        self.edit_volume(name, |edit| {
            let target = target.clone();
            edit.volume
                .anonymous
                .get_or_insert(Anonymous { target, written: 0 });
            edit.volume.copies.entry(node).or_default();
            edit.volume.mounts.insert((user, task.id), new);
        });
        self.index_volumes_of(task.id, vec![volume]);
    }
}

/// The only writer of a named volume is bound from its start. Its first write may come just before its node fails, and a user
/// who names a volume means it to hold data.
fn always_binds(name: &str, volume: Option<&Volume>, is_exclusive: bool) -> bool {
    is_exclusive && !is_bind(name) && volume.is_none_or(|volume| volume.anonymous.is_none())
}

impl VolumeEdit<'_> {
    fn note_write(&mut self, user: &VolumeUser, task: TaskId, reported: &MountData) {
        let key = (user.clone(), task);
        let Some(mut mount) = self.volume.mounts.get(&key).copied() else {
            return;
        };
        if reported.is_unwritten {
            // Once a task has started, a daemon that has restarted since may not know all that it has written.
            mount.is_unwritten |= !mount.started
                && !always_binds(self.name, Some(self.volume), mount.binding.exclusive);
        } else if std::mem::take(&mut mount.is_unwritten) {
            if let Some(anonymous) = self
                .volume
                .anonymous
                .as_mut()
                .filter(|known| known.written == 0)
            {
                anonymous.written = self.state.applied();
            }
            if mount.started {
                self.start(user, mount);
            }
        }
        self.volume.mounts.insert(key, mount);
    }

    /// Ends a user's claim to an anonymous volume. That of a single replica stays as an outdated copy, which no prune removes.
    fn give_up(&mut self, user: &VolumeUser, is_exclusive: bool) {
        let Some(binding) = self.volume.users.remove(user) else {
            return;
        };
        if is_exclusive {
            self.outdate(binding.node);
        }
        self.drop_if_unneeded(binding.node);
    }
}
