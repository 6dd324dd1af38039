//! Records the volumes of a task when it is placed, when it starts and when it ends. Pure.

use std::collections::BTreeSet;

use skep_proto::backup::is_bind;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::service::Service;
use skep_proto::shares;
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::volume_plugin::{Scope, scope_on};

use super::{Binding, Mount, Presence, VolumeEdit, is_pinned};
use crate::state::State;
use crate::state::legacy::Release;
use crate::state::slot_volumes::{self, SlotVolume, VolumeUser};

/// The number of users of a volume that are remembered although their service is gone.
const REMOVED_USERS_KEPT: usize = 64;

/// Whether a task may have written to its volumes.
pub(super) fn has_started(task: &Task) -> bool {
    let status = &task.status;
    let ran = matches!(status.state, TaskState::Complete | TaskState::Failed);
    ran || status.exit_code.is_some()
        || matches!(status.state, TaskState::Starting | TaskState::Running)
}

impl State {
    /// Updates the records after a task was written.
    pub(in crate::state) fn track_volumes(&mut self, old: Option<&Task>, task: &Task) {
        let Some(node) = task.node.filter(|_| self.records_volumes()) else {
            return;
        };
        if old.is_none_or(|old| old.node.is_none()) {
            self.mount_volumes(task, node);
        }
        let names = self.volumes.by_task.get(&task.id).cloned();
        let Some((names, service)) = names.zip(self.service(task.service)) else {
            return;
        };
        let before = VolumeUser::new(&service.spec.name, old.unwrap_or(task).slot);
        let user = VolumeUser {
            slot: task.slot,
            ..before.clone()
        };
        let ended = task.status.state.ended();
        if before == user && !ended && (!has_started(task) || old.is_some_and(has_started)) {
            return;
        }
        for name in names.iter() {
            self.edit_volume(name, |edit| {
                if before != user {
                    edit.renumber(&before, &user, task.id);
                }
                edit.observe(&user, task);
            });
        }
        if ended {
            self.volumes.by_task.remove(&task.id);
        }
    }

    fn mount_volumes(&mut self, task: &Task, node: NodeId) {
        let volumes = slot_volumes::owned_by_task(self, task);
        let Some(service) = self
            .service(task.service)
            .filter(|_| !volumes.is_empty())
            .cloned()
        else {
            return;
        };
        let user = VolumeUser::new(&service.spec.name, task.slot);
        let pinned = service
            .templates
            .get(&task.template)
            .is_some_and(|it| is_pinned(it));
        for volume in &volumes {
            let mut mount = mount(&service, task, volume, (node, self.applied()));
            let plugin = self.node(node).zip(volume.plugin.as_ref());
            let scope = plugin.and_then(|(node, it)| scope_on(&node.description.labels, it));
            let is_global = scope == Some(Scope::Global);
            mount.binds &= !is_global;
            self.edit_volume(&volume.name, |edit| {
                if scope.is_some() {
                    let copy = edit.volume.copies.entry(node).or_default();
                    (copy.plugin, copy.shared) = (volume.plugin.clone(), is_global);
                }
                edit.note_directory(volume, node);
                if matches!(task.slot, Slot::Replica(_)) {
                    edit.protect_other_data(&user, mount.binding, pinned);
                }
                edit.volume.copies.entry(node).or_default();
                edit.volume.mounts.insert((user.clone(), task.id), mount);
            });
        }
        self.index_volumes_of(task.id, volumes);
    }

    pub(super) fn index_volumes_of(&mut self, task: TaskId, volumes: Vec<SlotVolume>) {
        let mut names = BTreeSet::from_iter(volumes.into_iter().map(|volume| volume.name));
        names.extend(self.volumes_of(task).iter().cloned());
        self.volumes
            .by_task
            .insert(task, names.into_iter().collect());
    }

    /// Creates the records of the tasks that exist already, for the names that `is_new` selects. The task that last ran tells
    /// where a slot's data is.
    pub(super) fn adopt_tasks(&mut self, is_new: fn(&str) -> bool) {
        let has_volumes = |task: &Task| {
            let spec = self.template(task.service, task.template);
            spec.is_some_and(|spec| !spec.container.mounts.is_empty())
        };
        let tasks: Vec<_> = self.tasks_where(has_volumes).cloned().collect();
        for task in tasks {
            let Some((service, node)) = self.service(task.service).cloned().zip(task.node) else {
                continue;
            };
            let user = VolumeUser::new(&service.spec.name, task.slot);
            let last = slot_volumes::last_run(self, task.service, task.slot);
            let is_last = last.is_some_and(|it| it.id == task.id);
            let started = has_started(&task);
            let is_live =
                !task.status.state.ended() && (started || task.desired <= TaskState::Running);
            let mut volumes = slot_volumes::owned_by_task(self, &task);
            volumes.retain(|volume| is_new(&volume.name));
            for volume in &volumes {
                let mut mount = mount(&service, &task, volume, (node, task.version));
                mount.started = started && (is_last || task.desired > TaskState::Running);
                let home = slot_volumes::moved_to(self, &task, std::slice::from_ref(volume));
                self.edit_volume(&volume.name, |edit| {
                    edit.is_adoption = true;
                    let was_used = is_last && is_bind(&volume.name);
                    if (is_live || was_used) && edit.state.node(node).is_some() {
                        let copy = edit.volume.copies.entry(node).or_default();
                        if was_used {
                            copy.presence = Presence::Created;
                        }
                    }
                    if edit.volume.copies.contains_key(&node) {
                        edit.note_directory(volume, node);
                    }
                    if is_live {
                        edit.volume.mounts.insert((user.clone(), task.id), mount);
                    }
                    let home = home.filter(|it| edit.volume.usable(*it).is_some());
                    if let Some(node) = home.filter(|_| is_last && mount.binds) {
                        edit.bind(
                            &user,
                            Binding {
                                node,
                                ..mount.binding
                            },
                        );
                    }
                });
            }
            if is_live && !volumes.is_empty() {
                self.index_volumes_of(task.id, volumes);
            }
        }
    }

    /// Whether a node has the current copy of one of a task's volumes.
    pub(in crate::state) fn has_data_for(&self, task: &Task, node: NodeId) -> bool {
        slot_volumes::owned_by_task(self, task).iter().any(|it| {
            let volume = self.volume(&it.name);
            volume.is_some_and(|volume| volume.is_used_on(node))
        })
    }

    /// Ends the records that only waited for a service which has been deleted.
    pub(in crate::state) fn forget_lost_users(&mut self) {
        for name in self.volumes.without_copies.clone() {
            self.edit_volume(&name, |edit| edit.forget_removed_users(0));
        }
    }
}

pub(super) fn mount(
    service: &Service,
    task: &Task,
    volume: &SlotVolume,
    (node, generation): (NodeId, u64),
) -> Mount {
    let in_batch = service.spec.mode.is_job() && !volume.exclusive;
    Mount {
        binding: Binding {
            node,
            service: service.id,
            generation,
            writable: volume.writable,
            exclusive: volume.exclusive,
            previous: None,
            lacks_data: false,
        },
        // Only its binding gives the next global task an anonymous volume.
        binds: matches!(task.slot, Slot::Replica(_)) && !in_batch || volume.anonymous.is_some(),
        started: false,
        is_unwritten: false,
    }
}

impl VolumeEdit<'_> {
    /// Notes that a mount binds a directory. Its node is then asked whether that is local.
    fn note_directory(&mut self, volume: &SlotVolume, node: NodeId) {
        if is_bind(self.name) {
            self.add_path(node);
        } else if volume.directory {
            let copy = self.volume.copies.entry(node).or_default();
            if !std::mem::replace(&mut copy.directory, true) {
                copy.checked = None;
            }
        }
    }

    /// Adds the copy of a bind mount. The node's shares say whether it is local.
    pub(super) fn add_path(&mut self, node: NodeId) {
        let known = self.state.node(node);
        let copy = self.volume.copies.entry(node).or_default();
        copy.directory = true;
        copy.shared =
            known.is_some_and(|known| shares::contains(&known.description.labels, self.name));
    }

    /// Has a copy set aside if a task that is placed there would take it for its data. An older node cannot do that.
    fn protect_other_data(&mut self, user: &VolumeUser, new: Binding, pinned: bool) {
        let own = self.volume.users.get(user);
        let chosen = pinned && own.is_none_or(|it| it.service != new.service);
        // A machine that has joined again has a new ID, and still has the data.
        let is_elsewhere = |it: &Binding| self.state.host(it.node) != self.state.host(new.node);
        let fails_over = own.is_some_and(is_elsewhere) && new.exclusive && new.writable;
        let Some(copy) = self.volume.copies.get(&new.node) else {
            return;
        };
        if (copy.outdated || fails_over)
            && !(chosen || copy.shared || copy.directory)
            && self
                .state
                .node(new.node)
                .is_some_and(|it| Release::of(it).reports_volumes())
            && self.volume.is_idle(self.state, new.node)
        {
            self.set_aside(new.node);
        }
    }

    /// Asks for a copy to be renamed, if it exists.
    pub(super) fn set_aside(&mut self, node: NodeId) {
        let copy = self.volume.copies.entry(node).or_default();
        if copy.presence > Presence::Expected && !is_bind(self.name) {
            copy.set_aside.get_or_insert(self.state.applied());
        }
        copy.outdated = false;
    }

    /// Follows a running task that takes a lower slot in a scale-down.
    fn renumber(&mut self, old: &VolumeUser, new: &VolumeUser, task: TaskId) {
        if let Some(mount) = self.volume.mounts.remove(&(old.clone(), task)) {
            self.volume.mounts.insert((new.clone(), task), mount);
        }
        if let Some(binding) = self.volume.users.remove(old) {
            self.bind(new, binding);
        }
    }

    fn observe(&mut self, user: &VolumeUser, task: &Task) {
        let key = (user.clone(), task.id);
        let Some(mut mount) = self.volume.mounts.remove(&key) else {
            return;
        };
        if !mount.started && has_started(task) {
            mount.started = true;
            // A slot that has written before stays bound to wherever it runs.
            if !mount.is_unwritten || self.volume.users.contains_key(user) {
                self.start(user, mount);
            }
        } else if !mount.started && !mount.is_unwritten && task.status.state == TaskState::Orphaned
        {
            mount.started = self.orphan(user, mount);
        }
        if let Some(copy) = self
            .volume
            .copies
            .get_mut(&mount.binding.node)
            .filter(|_| mount.started)
        {
            copy.last_use = copy.last_use.max(Some(task.status.at));
        }
        if task.status.state.ended() {
            self.drop_if_unneeded(mount.binding.node);
        } else {
            self.volume.mounts.insert(key, mount);
        }
    }

    /// Records a task of which nobody knows whether it ran. Returns whether it counts as started, which it does if its
    /// user has no other data.
    fn orphan(&mut self, user: &VolumeUser, mut mount: Mount) -> bool {
        let node = mount.binding.node;
        let known = self.volume.users.get(user).map(|binding| binding.node);

        let is_lost = known.map_or(self.state.node(node).is_none(), |known| known != node);
        if is_lost && self.tells_of_writes(mount) {
            self.event(node, "lost", &[("user", user.to_string())]);
        }
        if known.is_some() {
            return false;
        }

        // Only the first task there may have run. If the machine joins again, its copy need not have seen the others.
        if self.state.rules().binds_to_first_orphan() {
            let own = self.volume.mounts_of(user).map(|(_, other)| other.binding);
            for other in own.filter(|other| other.node == node) {
                mount.binding.generation = mount.binding.generation.min(other.generation);
            }
        }
        self.start(user, mount);
        true
    }

    /// Whether there is to be an event if the user of a task has gone on without what that task may have written.
    fn tells_of_writes(&self, mount: Mount) -> bool {
        mount.binds
            && mount.binding.writable
            && !self.volume.copies.values().any(|copy| copy.shared)
            && self.state.rules().reports_lost_writes()
    }

    pub(super) fn start(&mut self, user: &VolumeUser, mount: Mount) {
        let new = mount.binding;
        if let Some(copy) = self.volume.copies.get_mut(&new.node) {
            copy.presence = copy.presence.max(Presence::Created);
        }
        if !mount.binds {
            return;
        }
        match self.volume.users.get(user).copied() {
            // The report is late: the task was replaced while its node was away.
            Some(known) if known.generation > new.generation => {
                if known.node == new.node || !new.writable {
                    return;
                }
                if known.previous != Some(new.node) && self.tells_of_writes(mount) {
                    self.note_departure(user, new.node, known.node);
                }
                self.outdate(new.node);
            }
            Some(known) => {
                let lacks_data = known.lacks_data || self.leaves_data(known, new);
                self.bind(user, Binding { lacks_data, ..new });
            }
            None => {
                self.bind(user, new);
                if new.exclusive {
                    self.forget_removed_users(REMOVED_USERS_KEPT);
                }
            }
        }
    }

    /// Whether a task that starts with the binding `new` lacks what its predecessor wrote.
    fn leaves_data(&self, known: Binding, new: Binding) -> bool {
        let is_shared = |node| {
            self.volume
                .copies
                .get(&node)
                .is_some_and(|copy| copy.shared)
        };
        // A new service goes to another node than one that is up only because a user has sent it there.
        let is_chosen = known.service != new.service && !self.state.is_down(known.node);
        self.state.rules().reports_lost_writes()
            && known.writable
            && self.state.host(known.node) != self.state.host(new.node)
            && !(is_chosen || is_shared(known.node) || is_shared(new.node))
    }

    /// Forgets the users of removed services, except the `kept` that were used last. Each replica that shared the name
    /// is kept as long as there is a copy.
    pub(super) fn forget_removed_users(&mut self, kept: usize) {
        let no_copies = self.volume.copies.is_empty();
        let removed = self.volume.users.iter().filter(|(user, binding)| {
            (binding.exclusive || no_copies) && self.state.service_named(&user.service).is_none()
        });
        let mut removed: Vec<_> = removed
            .map(|(user, it)| (it.generation, user.clone()))
            .collect();
        removed.sort();
        for (_, user) in removed.iter().rev().skip(kept) {
            if let Some(binding) = self.volume.users.remove(user) {
                self.drop_if_unneeded(binding.node);
            }
        }
    }
}
