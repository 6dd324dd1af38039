//! Finds the node with the data of a slot, by the records in the state. Pure.
//!
//! The scheduler's filters and the guard of stops read this. `volumes` decides what a pending task does about it.

mod filter;
pub(super) mod followers;
mod locate;
mod writers;

use skep_proto::backup::is_bind;
use skep_proto::option::VolumeLoss;
use skep_proto::service::Service;
use skep_proto::spec::{Mode, MountSource, TaskSpec};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use crate::state::slot_volumes::{self, SlotVolume};
use crate::state::{State, VolumeUser};
pub(crate) use filter::uses_plugin;
pub(super) use filter::{lacks_driver, unfit, volumes};
pub(crate) use locate::{Home, Located};
pub(super) use locate::{has_record, node_of};
pub(crate) use writers::is_sole;

/// A slot with a task spec, and the volumes that it mounts.
pub(crate) struct Subject<'a> {
    pub(crate) state: &'a State,
    pub(crate) service: &'a Service,
    pub(crate) spec: &'a TaskSpec,
    pub(crate) user: VolumeUser,
    pub(crate) volumes: Vec<SlotVolume>,
    /// What nodes said about the content of a copy before this time is out of date.
    pub(crate) since: ClusterTime,
}

/// What happens to a task whose node is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Policy {
    Wait,
    /// A user has declared its data disposable, or it has none that is awaited.
    Empty,
}

impl<'a> Subject<'a> {
    /// Returns `None` if no record applies to the slot.
    pub(super) fn new(
        state: &'a State,
        service: &'a Service,
        template: u64,
        slot: Slot,
    ) -> Option<Self> {
        match slot {
            Slot::Replica(_) => Self::of_any_slot(state, service, template, slot),
            Slot::Node(_) => None,
        }
    }

    /// Also for a global task, which never follows its data.
    pub(super) fn of_any_slot(
        state: &'a State,
        service: &'a Service,
        template: u64,
        slot: Slot,
    ) -> Option<Self> {
        let spec = service.templates.get(&template)?;
        let volumes = slot_volumes::owned(state, service, (template, spec), slot);
        (!volumes.is_empty()).then(|| Self {
            state,
            service,
            spec,
            user: VolumeUser::new(&service.spec.name, slot),
            volumes,
            since: ClusterTime::ZERO,
        })
    }

    /// For the next task of a slot.
    pub(crate) fn of_slot(state: &'a State, service: &'a Service, slot: Slot) -> Option<Self> {
        Self::new(state, service, service.template, slot)
    }

    pub(crate) fn of_task(state: &'a State, task: &Task) -> Option<Self> {
        let subject = Self::new(
            state,
            state.service(task.service)?,
            task.template,
            task.slot,
        )?;
        Some(Self {
            since: task.created,
            ..subject
        })
    }

    /// Returns the service whose update waits for this job, or that this job is a run of.
    pub(super) fn parent(&self) -> Option<&'a Service> {
        let parent = self.state.owner(self.service)?.service()?;
        self.state.service(parent).map(AsRef::as_ref)
    }

    pub(super) fn is_sticky(&self) -> bool {
        let mut mounts = self.spec.container.mounts.iter();
        mounts.any(|it| matches!(&it.source, MountSource::Volume(volume) if volume.sticky))
    }

    pub(crate) fn policy(&self) -> Policy {
        let of_cluster = self
            .state
            .volume_settings()
            .and_then(|settings| settings.on_loss);
        match self.service.spec.options().on_volume_loss {
            // A migration on an empty volume would let the update go on.
            _ if self.parent().is_some() => Policy::Wait,
            Some(VolumeLoss::Empty) => Policy::Empty,
            Some(VolumeLoss::Wait) => Policy::Wait,
            None if self.is_sticky() => Policy::Wait,
            None if of_cluster == Some(VolumeLoss::Empty) => Policy::Empty,
            None if self.own_bindings().next().is_some() && !self.has_awaited_data() => {
                Policy::Empty
            }
            None => Policy::Wait,
        }
    }

    pub(super) fn is_awaited(&self, name: &str) -> bool {
        let mut volumes = self.volumes.iter();
        volumes.any(|volume| volume.name == name && volume.is_awaited())
    }

    pub(super) fn has_awaited_data(&self) -> bool {
        self.own_bindings().any(|(name, ..)| self.is_awaited(name))
    }

    /// Returns the start of the `volume use` command for this slot's copy of a volume.
    pub(super) fn use_command(&self, name: &str) -> String {
        let users = self
            .state
            .volume(name)
            .into_iter()
            .flat_map(|it| it.users.values());
        let mut nodes = users.map(|it| it.node);
        let first = nodes.next();
        if nodes.all(|it| Some(it) == first) {
            format!("skep volume use {name}")
        } else {
            format!("skep volume use {name} --service {}", self.user)
        }
    }
}

/// Returns what messages call a volume or a bind mount.
pub(crate) fn described(name: &str) -> String {
    let kind = if is_bind(name) {
        "the bind mount"
    } else {
        "volume"
    };
    format!("{kind} {name}")
}

/// Whether a service has been scaled down to fewer slots than this one. At 0 it is only stopped, and keeps them all.
pub(super) fn is_surplus(service: &Service, slot: Slot) -> bool {
    matches!((service.spec.mode, slot), (Mode::Replicated { replicas }, Slot::Replica(number)) if (1..number).contains(&replicas))
}

/// Returns what happens to a user when the node of this volume is lost, or `None` if it does not mount it any more.
pub(crate) fn on_loss(state: &State, user: &VolumeUser, name: &str) -> Option<VolumeLoss> {
    // Of a global service, only the anonymous volumes have users.
    let service = state.service_named(&user.service)?;
    let subject = Subject::of_any_slot(state, service, service.template, user.slot)?;
    let is_anonymous = state
        .volume(name)
        .is_some_and(|volume| volume.anonymous.is_some());
    if matches!(user.slot, Slot::Node(_)) && !is_anonymous || is_surplus(subject.service, user.slot)
    {
        return None;
    }
    subject.volumes.iter().find(|it| it.name == name)?;
    Some(match subject.policy() {
        Policy::Wait => VolumeLoss::Wait,
        Policy::Empty => VolumeLoss::Empty,
    })
}

/// Whether a task should run and has not ended.
pub(crate) fn is_live(task: &Task) -> bool {
    task.desired <= TaskState::Running && !task.status.state.ended()
}

/// Whether the next task of this one's slot would wait for its node, however long that is away.
pub(crate) fn waits_for(state: &State, task: &Task) -> bool {
    Subject::of_task(state, task)
        .is_some_and(|it| it.policy() == Policy::Wait && matches!(it.home(), Home::Own(_)))
}
