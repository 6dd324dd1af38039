//! The stored form of the records of volumes, and of the operations on them.

pub(super) mod standby;

use std::sync::Arc;

use skep_proto::ids::NodeId;
use skep_proto::option::VolumeLoss;
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::wire::{self, WireError, WireId, id, message};

use super::stored;
use super::stored::volume_operation::Kind;
use crate::state::volumes::{
    Anonymous, Binding, Mount, Presence, Restore, Volume, VolumeCopy, VolumeSettings,
};
use crate::state::{CopyReport, VolumeOperation, VolumeUser};

fn write_loss(on_loss: Option<VolumeLoss>) -> i32 {
    wire::VolumeLoss::from(on_loss).into()
}

fn read_loss(number: i32) -> Result<Option<VolumeLoss>, WireError> {
    let known = wire::VolumeLoss::try_from(number).map_err(|_| super::unknown_kind("on_loss"))?;
    Ok(known.into())
}

fn write_user(user: &VolumeUser) -> stored::VolumeUser {
    stored::VolumeUser {
        service: user.service.to_string(),
        slot: Some(user.slot.into()),
    }
}

fn read_user(user: Option<stored::VolumeUser>) -> Result<VolumeUser, WireError> {
    let user = user.ok_or_else(|| WireError::missing("user"))?;
    Ok(VolumeUser::new(
        &user.service,
        message(user.slot, "user.slot")?,
    ))
}

pub(super) fn write_operation(operation: &VolumeOperation) -> stored::VolumeOperation {
    let kind = match operation {
        VolumeOperation::Enable(on_loss) => Kind::Enable(write_loss(*on_loss)),
        VolumeOperation::SetOnLoss(on_loss) => Kind::SetOnLoss(write_loss(*on_loss)),
        VolumeOperation::Report {
            node,
            asked,
            copies,
        } => Kind::Report(stored::VolumeReport {
            node: node.to_bytes(),
            asked_ms: asked.millis(),
            copies: copies.iter().map(write_report).collect(),
        }),
        VolumeOperation::Reported(node) => Kind::Reported(node.to_bytes()),
        VolumeOperation::Vanished { node, names } => Kind::Vanished(stored::VanishedVolumes {
            node: node.to_bytes(),
            names: names.clone(),
        }),
        VolumeOperation::TaskData(task, data) => Kind::TaskData(wire::TaskData::new(*task, data)),
        VolumeOperation::Resume => Kind::Resume(stored::Empty {}),
        VolumeOperation::SetAside {
            name,
            node,
            number,
            renamed,
        } => Kind::SetAside(stored::SetAside {
            name: name.clone(),
            node: node.to_bytes(),
            number: *number,
            renamed: *renamed,
        }),
        VolumeOperation::Use {
            name,
            node,
            users,
            empty,
        } => Kind::Use(stored::VolumeChoice {
            name: name.clone(),
            node: node.to_bytes(),
            users: users.iter().map(write_user).collect(),
            empty: *empty,
        }),
        VolumeOperation::Restore {
            name,
            node,
            users,
            number,
        } => Kind::Restore(stored::RestoredCopy {
            name: name.clone(),
            node: node.to_bytes(),
            users: users.iter().map(write_user).collect(),
            number: *number,
        }),
        VolumeOperation::Restored { name, node, number } => Kind::Restored(stored::RestoredCopy {
            name: name.clone(),
            node: node.to_bytes(),
            users: Vec::new(),
            number: *number,
        }),
        VolumeOperation::CreateStandby {
            volumes,
            source,
            node,
        } => Kind::Standby(standby::write_creation(volumes, *source, *node)),
        VolumeOperation::Standby(id, change) => Kind::Standby(standby::write_change(*id, change)),
    };
    stored::VolumeOperation { kind: Some(kind) }
}

pub(super) fn read_operation(from: stored::VolumeOperation) -> Result<VolumeOperation, WireError> {
    Ok(
        match from.kind.ok_or_else(|| super::unknown_kind("operation"))? {
            Kind::Enable(number) => VolumeOperation::Enable(read_loss(number)?),
            Kind::SetOnLoss(number) => VolumeOperation::SetOnLoss(read_loss(number)?),
            Kind::Report(it) => VolumeOperation::Report {
                node: id(&it.node, "report.node")?,
                asked: ClusterTime::from_millis(it.asked_ms),
                copies: it
                    .copies
                    .into_iter()
                    .map(read_report)
                    .collect::<Result<_, _>>()?,
            },
            Kind::Reported(node) => VolumeOperation::Reported(id(&node, "reported")?),
            Kind::Vanished(record) => VolumeOperation::Vanished {
                node: id(&record.node, "vanished.node")?,
                names: record.names,
            },
            Kind::TaskData(record) => {
                let (task, data) = record.try_into()?;
                VolumeOperation::TaskData(task, data)
            }
            Kind::Resume(_) => VolumeOperation::Resume,
            Kind::SetAside(it) => VolumeOperation::SetAside {
                node: id(&it.node, "set_aside.node")?,
                name: it.name,
                number: it.number,
                renamed: it.renamed,
            },
            Kind::Use(it) => VolumeOperation::Use {
                node: id(&it.node, "use.node")?,
                name: it.name,
                users: it
                    .users
                    .into_iter()
                    .map(Some)
                    .map(read_user)
                    .collect::<Result<_, _>>()?,
                empty: it.empty,
            },
            Kind::Restore(copy) => VolumeOperation::Restore {
                node: id(&copy.node, "restore.node")?,
                name: copy.name,
                users: (copy.users.into_iter().map(Some).map(read_user))
                    .collect::<Result<_, _>>()?,
                number: copy.number,
            },
            Kind::Restored(copy) => VolumeOperation::Restored {
                node: id(&copy.node, "restored.node")?,
                name: copy.name,
                number: copy.number,
            },
            Kind::Standby(operation) => standby::read_operation(operation)?,
        },
    )
}

fn write_report(report: &CopyReport) -> stored::CopyReport {
    let uses = report.uses.iter().map(|(user, index)| stored::VolumeUse {
        user: Some(write_user(user)),
        index: *index,
    });
    stored::CopyReport {
        name: report.name.clone(),
        missing: report.missing,
        shared: report.shared,
        plugin: report.plugin.clone(),
        local_directory: report.local_directory,
        empty: report.empty,
        closed: report.closed,
        moved_in: report.moved_in,
        outdated_at: report.outdated_at,
        former_node: report.former_node.map(WireId::to_bytes),
        uses: uses.collect(),
    }
}

fn read_report(from: stored::CopyReport) -> Result<CopyReport, WireError> {
    let uses = from
        .uses
        .into_iter()
        .map(|it| Ok((read_user(it.user)?, it.index)));
    Ok(CopyReport {
        uses: uses.collect::<Result<_, WireError>>()?,
        name: from.name,
        missing: from.missing,
        shared: from.shared,
        plugin: from.plugin,
        local_directory: from.local_directory,
        empty: from.empty,
        closed: from.closed,
        moved_in: from.moved_in,
        outdated_at: from.outdated_at,
        former_node: from
            .former_node
            .map(|it| id(&it, "former_node"))
            .transpose()?,
    })
}

pub(super) fn write_settings(settings: &VolumeSettings) -> stored::VolumeSettings {
    let restore = settings.restore.as_ref();
    let pending = restore.into_iter().flat_map(|it| &it.pending);
    stored::VolumeSettings {
        on_loss: write_loss(settings.on_loss),
        restore_index: restore.map(|it| it.index),
        pending: pending.map(|it| it.to_bytes()).collect(),
        holds_all: restore.is_some_and(|it| it.holds_all),
        start_first_services: settings
            .start_first_services
            .iter()
            .map(|service| service.to_bytes())
            .collect(),
        standbys: settings.standbys.values().map(standby::write).collect(),
    }
}

pub(super) fn read_settings(from: &stored::VolumeSettings) -> Result<VolumeSettings, WireError> {
    let pending = from.pending.iter().map(|it| id::<NodeId>(it, "pending"));
    let pending = pending.collect::<Result<_, _>>()?;
    let services = from
        .start_first_services
        .iter()
        .map(|service| id(service, "start_first_services"));
    let standbys = from
        .standbys
        .iter()
        .map(|record| Ok((record.id, standby::read(record.clone())?)));
    Ok(VolumeSettings {
        standbys: standbys.collect::<Result<_, WireError>>()?,
        start_first_services: services.collect::<Result<_, _>>()?,
        on_loss: read_loss(from.on_loss)?,
        restore: from.restore_index.map(|index| Restore {
            index,
            pending,
            holds_all: from.holds_all,
        }),
    })
}

pub(super) fn write_volume(name: &str, volume: &Volume) -> stored::Volume {
    let copies = volume.copies.iter().map(|(node, copy)| stored::VolumeCopy {
        node: node.to_bytes(),
        presence: i32::from(match copy.presence {
            Presence::Expected => stored::Presence::Expected,
            Presence::Created => stored::Presence::Created,
            Presence::Listed => stored::Presence::Listed,
        }),
        outdated: copy.outdated,
        closed: copy.closed,
        moved_in: copy.moved_in,
        shared: copy.shared,
        plugin: copy.plugin.clone(),
        directory: copy.directory,
        empty: copy.empty,
        checked_ms: copy.checked.map(ClusterTime::millis),
        set_aside: copy.set_aside,
        last_use_ms: copy.last_use.map(WallTime::unix_millis),
    });
    let mounts = volume
        .mounts
        .iter()
        .map(|((user, task), mount)| stored::VolumeMount {
            task: task.to_bytes(),
            binding: Some(write_binding(user, &mount.binding)),
            binds: mount.binds,
            started: mount.started,
            unwritten: mount.is_unwritten,
        });
    stored::Volume {
        name: name.to_owned(),
        copies: copies.collect(),
        users: volume
            .users
            .iter()
            .map(|(user, it)| write_binding(user, it))
            .collect(),
        mounts: mounts.collect(),
        left_by: volume.left_by.clone(),
        anonymous: volume
            .anonymous
            .as_ref()
            .map(|anonymous| stored::AnonymousVolume {
                target: anonymous.target.clone(),
                written: anonymous.written,
            }),
    }
}

pub(super) fn read_volume(from: stored::Volume) -> Result<(String, Arc<Volume>), WireError> {
    let anonymous = from.anonymous.map(|record| Anonymous {
        target: record.target,
        written: record.written,
    });
    let mut volume = Volume {
        anonymous,
        left_by: from.left_by,
        ..Volume::default()
    };
    for it in from.copies {
        let copy = VolumeCopy {
            presence: match stored::Presence::try_from(it.presence) {
                Ok(stored::Presence::Expected) => Presence::Expected,
                Ok(stored::Presence::Created) => Presence::Created,
                Ok(stored::Presence::Listed) => Presence::Listed,
                Err(_) => return Err(super::unknown_kind("copy.presence")),
            },
            outdated: it.outdated,
            closed: it.closed,
            moved_in: it.moved_in,
            shared: it.shared,
            plugin: it.plugin,
            directory: it.directory,
            empty: it.empty,
            checked: it.checked_ms.map(ClusterTime::from_millis),
            set_aside: it.set_aside,
            last_use: it.last_use_ms.map(WallTime::from_unix_millis),
        };
        volume.copies.insert(id(&it.node, "copy.node")?, copy);
    }
    volume.users = from
        .users
        .into_iter()
        .map(read_binding)
        .collect::<Result<_, _>>()?;
    for it in from.mounts {
        let (user, binding) = read_binding(
            it.binding
                .ok_or_else(|| WireError::missing("mount.binding"))?,
        )?;
        let mount = Mount {
            binding,
            binds: it.binds,
            started: it.started,
            is_unwritten: it.unwritten,
        };
        volume
            .mounts
            .insert((user, id(&it.task, "mount.task")?), mount);
    }
    Ok((from.name, Arc::new(volume)))
}

fn write_binding(user: &VolumeUser, binding: &Binding) -> stored::VolumeBinding {
    stored::VolumeBinding {
        user: Some(write_user(user)),
        node: binding.node.to_bytes(),
        service: binding.service.to_bytes(),
        generation: binding.generation,
        writable: binding.writable,
        exclusive: binding.exclusive,
        lacks_data: binding.lacks_data,
        previous: binding.previous.map(WireId::to_bytes),
    }
}

fn read_binding(from: stored::VolumeBinding) -> Result<(VolumeUser, Binding), WireError> {
    let binding = Binding {
        node: id(&from.node, "binding.node")?,
        service: id(&from.service, "binding.service")?,
        generation: from.generation,
        writable: from.writable,
        exclusive: from.exclusive,
        lacks_data: from.lacks_data,
        previous: from
            .previous
            .map(|it| id(&it, "binding.previous"))
            .transpose()?,
    };
    Ok((read_user(from.user)?, binding))
}
