//! The stored form of the records of volumes, and of the operations on them.

use std::sync::Arc;

use prost::{Message, Oneof};
use skep_proto::ids::NodeId;
use skep_proto::option::VolumeLoss;
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::wire::{WireError, WireId, id, message, v1, v2};

use crate::state::volumes::{
    Binding, Mount, Presence, Restore, Volume, VolumeCopy, VolumeSettings,
};
use crate::state::{CopyReport, VolumeOperation, VolumeUser};

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredOperation {
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4, 5, 6, 7")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Kind {
    #[prost(int32, tag = "1")]
    Enable(i32),
    #[prost(int32, tag = "2")]
    SetOnLoss(i32),
    #[prost(message, tag = "3")]
    Report(StoredReport),
    #[prost(bytes, tag = "4")]
    Reported(Vec<u8>),
    #[prost(message, tag = "5")]
    Resume(()),
    #[prost(message, tag = "6")]
    SetAside(StoredSetAside),
    #[prost(message, tag = "7")]
    Use(StoredChoice),
}

#[derive(Clone, PartialEq, Message)]
struct StoredReport {
    #[prost(bytes, tag = "1")]
    node: Vec<u8>,
    #[prost(uint64, tag = "2")]
    asked_ms: u64,
    #[prost(message, repeated, tag = "3")]
    copies: Vec<StoredCopyReport>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredCopyReport {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bool, tag = "2")]
    missing: bool,
    #[prost(bool, tag = "3")]
    shared: bool,
    #[prost(bool, tag = "4")]
    empty: bool,
    #[prost(bool, tag = "5")]
    closed: bool,
    #[prost(bool, tag = "6")]
    moved_in: bool,
    #[prost(message, repeated, tag = "7")]
    uses: Vec<StoredUse>,
    #[prost(string, optional, tag = "18")]
    plugin: Option<String>,
    #[prost(bool, tag = "19")]
    local_directory: bool,
    #[prost(uint64, optional, tag = "16")]
    outdated_at: Option<u64>,
    #[prost(bytes, optional, tag = "17")]
    former_node: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredUse {
    #[prost(message, optional, tag = "1")]
    user: Option<StoredUser>,
    #[prost(uint64, tag = "2")]
    index: u64,
}

#[derive(Clone, PartialEq, Message)]
struct StoredSetAside {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes, tag = "2")]
    node: Vec<u8>,
    #[prost(uint64, tag = "3")]
    number: u64,
    #[prost(bool, tag = "4")]
    renamed: bool,
}

#[derive(Clone, PartialEq, Message)]
struct StoredChoice {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes, tag = "2")]
    node: Vec<u8>,
    #[prost(message, repeated, tag = "3")]
    users: Vec<StoredUser>,
    #[prost(bool, tag = "4")]
    empty: bool,
}

#[derive(Clone, PartialEq, Message)]
struct StoredUser {
    #[prost(string, tag = "1")]
    service: String,
    #[prost(message, optional, tag = "2")]
    slot: Option<v1::Slot>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredSettings {
    #[prost(int32, tag = "1")]
    on_loss: i32,
    /// The next two fields count only with this one.
    #[prost(uint64, optional, tag = "2")]
    restore_index: Option<u64>,
    #[prost(bytes, repeated, tag = "3")]
    pending: Vec<Vec<u8>>,
    #[prost(bool, tag = "4")]
    holds_all: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredVolume {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    copies: Vec<StoredCopy>,
    #[prost(message, repeated, tag = "3")]
    users: Vec<StoredBinding>,
    #[prost(message, repeated, tag = "4")]
    mounts: Vec<StoredMount>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredCopy {
    #[prost(bytes, tag = "1")]
    node: Vec<u8>,
    #[prost(uint32, tag = "2")]
    presence: u32,
    #[prost(bool, tag = "3")]
    outdated: bool,
    #[prost(bool, tag = "4")]
    closed: bool,
    #[prost(bool, tag = "5")]
    moved_in: bool,
    #[prost(bool, tag = "6")]
    shared: bool,
    #[prost(bool, tag = "7")]
    empty: bool,
    #[prost(uint64, optional, tag = "8")]
    checked_ms: Option<u64>,
    #[prost(uint64, optional, tag = "9")]
    set_aside: Option<u64>,
    #[prost(uint64, optional, tag = "10")]
    last_use_ms: Option<u64>,
    #[prost(string, optional, tag = "16")]
    plugin: Option<String>,
    #[prost(bool, tag = "17")]
    directory: bool,
}

#[derive(Clone, PartialEq, Message)]
struct StoredBinding {
    #[prost(message, optional, tag = "1")]
    user: Option<StoredUser>,
    #[prost(bytes, tag = "2")]
    node: Vec<u8>,
    #[prost(bytes, tag = "3")]
    service: Vec<u8>,
    #[prost(uint64, tag = "4")]
    generation: u64,
    #[prost(bool, tag = "5")]
    writable: bool,
    #[prost(bool, tag = "6")]
    exclusive: bool,
    #[prost(bytes, optional, tag = "7")]
    previous: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredMount {
    #[prost(bytes, tag = "1")]
    task: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    binding: Option<StoredBinding>,
    #[prost(bool, tag = "3")]
    binds: bool,
    #[prost(bool, tag = "4")]
    started: bool,
}

fn write_loss(on_loss: Option<VolumeLoss>) -> i32 {
    v2::VolumeLoss::from(on_loss).into()
}

fn read_loss(number: i32) -> Result<Option<VolumeLoss>, WireError> {
    let known = v2::VolumeLoss::try_from(number).map_err(|_| super::unknown_kind("on_loss"))?;
    Ok(known.into())
}

fn write_user(user: &VolumeUser) -> StoredUser {
    StoredUser {
        service: user.service.to_string(),
        slot: Some(user.slot.into()),
    }
}

fn read_user(user: Option<StoredUser>) -> Result<VolumeUser, WireError> {
    let user = user.ok_or_else(|| WireError::missing("user"))?;
    Ok(VolumeUser::new(
        &user.service,
        message(user.slot, "user.slot")?,
    ))
}

pub(super) fn write_operation(operation: &VolumeOperation) -> StoredOperation {
    let kind = match operation {
        VolumeOperation::Enable(on_loss) => Kind::Enable(write_loss(*on_loss)),
        VolumeOperation::SetOnLoss(on_loss) => Kind::SetOnLoss(write_loss(*on_loss)),
        VolumeOperation::Report {
            node,
            asked,
            copies,
        } => Kind::Report(StoredReport {
            node: node.to_bytes(),
            asked_ms: asked.millis(),
            copies: copies.iter().map(write_report).collect(),
        }),
        VolumeOperation::Reported(node) => Kind::Reported(node.to_bytes()),
        VolumeOperation::Resume => Kind::Resume(()),
        VolumeOperation::SetAside {
            name,
            node,
            number,
            renamed,
        } => Kind::SetAside(StoredSetAside {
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
        } => Kind::Use(StoredChoice {
            name: name.clone(),
            node: node.to_bytes(),
            users: users.iter().map(write_user).collect(),
            empty: *empty,
        }),
    };
    StoredOperation { kind: Some(kind) }
}

pub(super) fn read_operation(from: StoredOperation) -> Result<VolumeOperation, WireError> {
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
            Kind::Resume(()) => VolumeOperation::Resume,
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
        },
    )
}

fn write_report(report: &CopyReport) -> StoredCopyReport {
    let uses = report.uses.iter().map(|(user, index)| StoredUse {
        user: Some(write_user(user)),
        index: *index,
    });
    StoredCopyReport {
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

fn read_report(from: StoredCopyReport) -> Result<CopyReport, WireError> {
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

pub(super) fn write_settings(settings: &VolumeSettings) -> StoredSettings {
    let restore = settings.restore.as_ref();
    let pending = restore.into_iter().flat_map(|it| &it.pending);
    StoredSettings {
        on_loss: write_loss(settings.on_loss),
        restore_index: restore.map(|it| it.index),
        pending: pending.map(|it| it.to_bytes()).collect(),
        holds_all: restore.is_some_and(|it| it.holds_all),
    }
}

pub(super) fn read_settings(from: &StoredSettings) -> Result<VolumeSettings, WireError> {
    let pending = from.pending.iter().map(|it| id::<NodeId>(it, "pending"));
    let pending = pending.collect::<Result<_, _>>()?;
    Ok(VolumeSettings {
        on_loss: read_loss(from.on_loss)?,
        restore: from.restore_index.map(|index| Restore {
            index,
            pending,
            holds_all: from.holds_all,
        }),
    })
}

pub(super) fn write_volume(name: &str, volume: &Volume) -> StoredVolume {
    let copies = volume.copies.iter().map(|(node, copy)| StoredCopy {
        node: node.to_bytes(),
        presence: match copy.presence {
            Presence::Expected => 0,
            Presence::Created => 1,
            Presence::Listed => 2,
        },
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
        .map(|((user, task), mount)| StoredMount {
            task: task.to_bytes(),
            binding: Some(write_binding(user, &mount.binding)),
            binds: mount.binds,
            started: mount.started,
        });
    StoredVolume {
        name: name.to_owned(),
        copies: copies.collect(),
        users: volume
            .users
            .iter()
            .map(|(user, it)| write_binding(user, it))
            .collect(),
        mounts: mounts.collect(),
    }
}

pub(super) fn read_volume(from: StoredVolume) -> Result<(String, Arc<Volume>), WireError> {
    let mut volume = Volume::default();
    for it in from.copies {
        let copy = VolumeCopy {
            presence: match it.presence {
                0 => Presence::Expected,
                1 => Presence::Created,
                2 => Presence::Listed,
                _ => return Err(super::unknown_kind("copy.presence")),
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
        };
        volume
            .mounts
            .insert((user, id(&it.task, "mount.task")?), mount);
    }
    Ok((from.name, Arc::new(volume)))
}

fn write_binding(user: &VolumeUser, binding: &Binding) -> StoredBinding {
    StoredBinding {
        user: Some(write_user(user)),
        node: binding.node.to_bytes(),
        service: binding.service.to_bytes(),
        generation: binding.generation,
        writable: binding.writable,
        exclusive: binding.exclusive,
        previous: binding.previous.map(WireId::to_bytes),
    }
}

fn read_binding(from: StoredBinding) -> Result<(VolumeUser, Binding), WireError> {
    let binding = Binding {
        node: id(&from.node, "binding.node")?,
        service: id(&from.service, "binding.service")?,
        generation: from.generation,
        writable: from.writable,
        exclusive: from.exclusive,
        previous: from
            .previous
            .map(|it| id(&it, "binding.previous"))
            .transpose()?,
    };
    Ok((read_user(from.user)?, binding))
}
