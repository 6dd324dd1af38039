//! The changes to the records of volumes that follow from no other object. Pure.

use skep_proto::assignment::TaskData;
use skep_proto::backup::is_bind;
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::level::Feature;
use skep_proto::option::VolumeLoss;
use skep_proto::time::ClusterTime;

use super::{Binding, Presence, StandbyChange, VolumeCopy, VolumeEdit, VolumeSettings, aside_name};
use crate::state::slot_volumes::VolumeUser;
use crate::state::{ApplyError, State};

/// A change to the records of volumes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeOperation {
    /// Starts the records from the nodes' volume lists and the tasks, with this cluster setting. Only the first counts.
    Enable(Option<VolumeLoss>),
    /// Sets what happens when a node is lost, for services that do not say.
    SetOnLoss(Option<VolumeLoss>),
    /// What a node says about some of its copies.
    Report {
        /// The node.
        node: NodeId,
        /// When it was asked.
        asked: ClusterTime,
        /// The copies.
        copies: Vec<CopyReport>,
    },
    /// A node has reported all its copies since the restore.
    Reported(NodeId),
    /// A daemon has started without these volumes, although nobody has removed them. Their users keep waiting for them.
    Vanished {
        /// The node.
        node: NodeId,
        /// The volumes.
        names: Vec<String>,
    },
    /// What a node says about the mounts of a task.
    TaskData(TaskId, TaskData),
    /// Stops waiting for all nodes after a restore.
    Resume,
    /// A node has set a copy aside.
    SetAside {
        /// The volume.
        name: String,
        /// The node.
        node: NodeId,
        /// The number in the new name.
        number: u64,
        /// False if the copy was empty, and so kept its name.
        renamed: bool,
    },
    /// A user's choice of a copy. Tasks that run on another one are stopped.
    Use {
        /// The volume.
        name: String,
        /// The node.
        node: NodeId,
        /// Those for which it becomes current.
        users: Vec<VolumeUser>,
        /// They get a new volume there.
        empty: bool,
    },
    /// A backup is about to replace a copy. That copy becomes current, its tasks stop, and none starts until [`Self::Restored`].
    Restore {
        /// The volume.
        name: String,
        /// The node.
        node: NodeId,
        /// Those for which it becomes current.
        users: Vec<VolumeUser>,
        /// The number of the restore.
        number: u64,
    },
    /// A node has put a restored copy in place.
    Restored {
        /// The volume.
        name: String,
        /// The node.
        node: NodeId,
        /// The number of the restore.
        number: u64,
    },
    /// Adds a standby copy, which has no data yet.
    CreateStandby {
        /// Its volumes, ascending.
        volumes: Vec<String>,
        /// The node that has them.
        source: NodeId,
        /// The node that is to keep the copy.
        node: NodeId,
    },
    /// Changes the standby copy with this ID.
    Standby(u64, StandbyChange),
}

/// What a node says about one copy.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CopyReport {
    /// The volume.
    pub name: String,
    /// The node does not have it.
    pub missing: bool,
    /// It stands for a share or a disk.
    pub shared: bool,
    /// The plugin that holds its data.
    pub plugin: Option<String>,
    /// It binds a directory on one of the node's own file systems.
    pub local_directory: bool,
    /// It has no content.
    pub empty: bool,
    /// It is the source of a move.
    pub closed: bool,
    /// A move has brought it there.
    pub moved_in: bool,
    /// After a restore: the log index at which each user last started on it.
    pub uses: Vec<(VolumeUser, u64)>,
    /// The log index at which it was outdated, unless a user has started on it since.
    pub outdated_at: Option<u64>,
    /// The node that the machine was when it noted `uses` and `outdated_at`, if that is another one.
    pub former_node: Option<NodeId>,
}

impl State {
    pub(in crate::state) fn apply_volume_operation(
        &mut self,
        operation: &VolumeOperation,
    ) -> Result<(), ApplyError> {
        match operation {
            VolumeOperation::Enable(_) if self.records_volumes() => {}
            VolumeOperation::Enable(on_loss) => self.start_volume_records(*on_loss),
            _ if !self.records_volumes() => {
                let object = "the record of volumes".to_owned();
                return Err(ApplyError::Missing { object });
            }
            VolumeOperation::SetOnLoss(on_loss) => {
                self.edit_volume_settings(|it| it.on_loss = *on_loss)
            }
            VolumeOperation::Report {
                node,
                asked,
                copies,
            } => self.report_copies(*node, *asked, copies),
            VolumeOperation::Vanished { node, names } => self.track_vanished(*node, names),
            VolumeOperation::TaskData(task, data) => self.track_writes(*task, data),
            VolumeOperation::Reported(node) => {
                for former in self.pending_ids_of(*node) {
                    self.take_over_directories(former, *node);
                    self.end_restore_of(former);
                }
                self.end_restore_of(*node);
            }
            VolumeOperation::Resume => self.edit_volume_settings(|settings| {
                settings
                    .restore
                    .iter_mut()
                    .for_each(|it| it.holds_all = false);
            }),
            VolumeOperation::SetAside {
                name,
                node,
                number,
                renamed,
            } => {
                self.edit_volume(name, |edit| edit.finish_set_aside(*node, *number, *renamed));
            }
            VolumeOperation::Use {
                name,
                node,
                users,
                empty,
            } => {
                self.check_choice(name, *node, users, *empty)?;
                self.edit_volume(name, |edit| edit.choose(*node, users, *empty));
            }
            VolumeOperation::Restore {
                name,
                node,
                users,
                number,
            } => {
                let object = format!("node {node}");
                self.node(*node).ok_or(ApplyError::Missing { object })?;
                self.edit_volume(name, |edit| edit.hold_for_install(*node, users, *number));
            }
            VolumeOperation::Restored { name, node, number } => {
                self.edit_volume(name, |edit| {
                    edit.release_installed(*node, *number, "restored")
                });
            }
            VolumeOperation::CreateStandby {
                volumes,
                source,
                node,
            } => self.create_standby(volumes, *source, *node)?,
            VolumeOperation::Standby(id, change) => self.change_standby(*id, change)?,
        }
        Ok(())
    }

    fn start_volume_records(&mut self, on_loss: Option<VolumeLoss>) {
        self.load_volume_settings(VolumeSettings {
            on_loss,
            ..VolumeSettings::default()
        });
        if self.rules().limits_volume_writers() {
            self.note_start_first_services();
        }
        self.adopt_copies();
        self.adopt_tasks(|_| true);
        // The cluster may just have been restored from a backup that has no records.
        if self
            .cluster()
            .is_some_and(|cluster| cluster.incarnation > 1)
        {
            self.begin_restore(true);
        }
    }

    fn report_copies(&mut self, node: NodeId, asked: ClusterTime, reports: &[CopyReport]) {
        if self.node(node).is_none() {
            return;
        }
        let restore = self
            .volume_restore()
            .filter(|it| it.pending.contains(&node))
            .cloned();
        for report in reports {
            let mut moves = self.cluster().into_iter().flat_map(|it| &it.volume_moves);
            let is_moving = moves.any(|it| it.phase.is_active() && it.has(&report.name));
            drop(moves);
            self.edit_volume(&report.name, |edit| {
                if restore.is_some() && !report.missing {
                    edit.volume.copies.entry(node).or_default().presence = Presence::Listed;
                }
                if let Some(copy) = edit
                    .volume
                    .copies
                    .get_mut(&node)
                    .filter(|_| !report.missing)
                {
                    // A user may have created the volume with these options.
                    copy.directory |= report.local_directory && edit.state.has(Feature::SlotData);
                    copy.shared = report.shared && !(copy.directory && report.local_directory);
                    (copy.empty, copy.checked) = (report.empty, Some(asked));
                    copy.plugin.clone_from(&report.plugin);
                    copy.moved_in |= report.moved_in;
                    if copy.shared {
                        (copy.set_aside, copy.outdated) = (None, false);
                    }
                    if report.closed && !is_moving {
                        edit.close(node);
                    }
                }
                if report.former_node.is_some() {
                    edit.take_over(node, report);
                } else if let Some(restore) = &restore {
                    edit.correct(node, report, restore);
                }
            });
        }
    }

    /// Checks that the copy exists or, for a new one, that no other user would lose the copy that the node has.
    pub(crate) fn check_choice(
        &self,
        name: &str,
        node: NodeId,
        users: &[VolumeUser],
        empty: bool,
    ) -> Result<(), ApplyError> {
        let object = format!("volume {name} on node {}", self.host(node));
        let volume = self.volume(name);
        let copy = volume.and_then(|it| it.copies.get(&node));
        let exists =
            copy.is_some_and(|it| it.presence > Presence::Expected && it.set_aside.is_none());
        if self.node(node).is_none() || !(empty || exists) {
            return Err(ApplyError::Missing { object });
        }
        let Some(volume) = volume.filter(|_| empty && copy.is_some()) else {
            return Ok(());
        };
        let bound = volume.users_on(node).map(|(user, _)| user);
        let mut others = bound.chain(volume.mounts_on(node).map(|(user, _)| user));
        match others.find(|it| !users.contains(it)) {
            Some(user) => Err(ApplyError::InUse {
                object,
                user: user.to_string(),
            }),
            None => Ok(()),
        }
    }
}

impl VolumeEdit<'_> {
    fn finish_set_aside(&mut self, node: NodeId, number: u64, renamed: bool) {
        let copy = self.volume.copies.get_mut(&node);
        let Some(copy) = copy.filter(|it| it.set_aside == Some(number)) else {
            return;
        };
        copy.set_aside = None;
        if renamed {
            *copy = VolumeCopy::default();
            self.drop_if_unneeded(node);
            self.event(
                node,
                "set aside",
                &[("name.new", aside_name(self.name, number))],
            );
        }
    }

    /// Makes a node current for `users`, and holds their tasks until it has put a backup or a standby copy in place.
    pub(super) fn hold_for_install(&mut self, node: NodeId, users: &[VolumeUser], number: u64) {
        if is_bind(self.name) {
            self.add_path(node);
        }
        // Each task of a global service has its own copy, so no other becomes outdated.
        if !users.is_empty() {
            self.choose(node, users, false);
        }
        let copy = self.volume.copies.entry(node).or_default();
        (copy.set_aside, copy.outdated, copy.closed) = (Some(number), false, false);
        self.stop
            .extend(self.volume.mounts_on(node).map(|(_, task)| *task));
    }

    pub(super) fn release_installed(&mut self, node: NodeId, number: u64, status: &str) {
        let copy = self.volume.copies.get_mut(&node);
        let Some(copy) = copy.filter(|copy| copy.set_aside == Some(number)) else {
            return;
        };
        // All that is known of it was about the former copy, and its node is asked again.
        *copy = VolumeCopy {
            presence: copy.presence,
            outdated: copy.outdated && !copy.closed,
            directory: copy.directory && self.state.has(Feature::SlotData),
            ..VolumeCopy::default()
        };
        self.event(node, status, &[]);
    }

    pub(super) fn choose(&mut self, node: NodeId, users: &[VolumeUser], empty: bool) {
        let was_unknown = self.volume.users.is_empty();
        if is_bind(self.name) {
            self.add_path(node);
        }
        if let Some(anonymous) = self
            .volume
            .anonymous
            .as_mut()
            .filter(|known| known.written == 0)
        {
            anonymous.written = self.state.applied();
        }
        if empty {
            self.set_aside(node);
        }
        let copy = self.volume.copies.entry(node).or_default();
        (copy.outdated, copy.closed) = (false, false);
        let names: Vec<String> = users.iter().map(ToString::to_string).collect();
        let status = if empty { "emptied" } else { "chosen" };
        self.event(node, status, &[("user", names.join(","))]);
        for user in users {
            let service = self.state.service_named(&user.service);
            let known = self.volume.users.get(user);
            let new = Binding {
                node,
                service: service.map_or(ServiceId::new(0), |it| it.id),
                generation: self.state.applied(),
                writable: known.is_none_or(|it| it.writable),
                exclusive: false,
                previous: None,
                lacks_data: false,
            };
            self.bind(user, new);
            self.stop_tasks_of(user, (!empty).then_some(node));
        }
        self.note_current(node);
        if was_unknown {
            let others = self.volume.copies.keys().copied().filter(|it| *it != node);
            let idle: Vec<NodeId> = others
                .filter(|it| self.volume.is_idle(self.state, *it))
                .collect();
            idle.into_iter().for_each(|it| self.outdate(it));
        }
    }
}
