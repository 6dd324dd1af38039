//! The records of volumes and bind mounts: which nodes have a copy, and which copy is current for each user. Pure.
//!
//! The record of a bind mount has its path for a name. No node lists it, so its copies are known from the tasks alone.
//!
//! `apply` derives them from the placement and status of tasks, the volume lists of nodes and the phases of moves, so
//! a record is never behind the task that uses it. They exist once [`VolumeOperation::Enable`] is committed.

pub(crate) mod declared;
mod edit;
mod nodes;
mod operations;
mod restore;
mod sources;
mod standby;
mod strays;
mod tasks;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use skep_proto::constraint::{Constraint, Key, Operator};
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::option::VolumeLoss;
use skep_proto::service::Service;
use skep_proto::spec::{TaskSpec, UpdateOrder};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::{ClusterTime, WallTime};

use super::State;
use super::slot_volumes::VolumeUser;
use crate::state::legacy::Release;
use edit::VolumeEdit;
pub use operations::{CopyReport, VolumeOperation};
pub use standby::{Standby, StandbyCapture, StandbyChange, StandbyFailure, StandbyPhase};

/// Bytes of a volume's name that start the name of a copy that is set aside. The rest of the 255 is for the suffix.
const MAX_STEM: usize = 220;

/// All that is known of one volume name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Volume {
    pub(crate) copies: BTreeMap<NodeId, VolumeCopy>,
    /// The current copy of each user. It is lost if that node has no usable copy.
    pub(crate) users: BTreeMap<VolumeUser, Binding>,
    /// The placed tasks that have not ended.
    pub(crate) mounts: BTreeMap<(VolumeUser, TaskId), Mount>,
    pub(crate) anonymous: Option<Anonymous>,
    /// By service: the stack that had declared it, when that service was removed or got other mounts.
    pub(crate) left_by: BTreeMap<String, String>,
}

/// What is known of an anonymous volume. No spec names it, so only its record ties it to its slot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Anonymous {
    pub(crate) target: String,
    /// The log index at which the first write was reported, or 0.
    pub(crate) written: u64,
}

/// The evidence that a copy exists.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Presence {
    /// None: a task is about to create it.
    #[default]
    Expected,
    /// A task has started on it.
    Created,
    /// Its node lists it.
    Listed,
}

/// A volume on one node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct VolumeCopy {
    pub(crate) presence: Presence,
    /// Its last writer has gone to another copy.
    pub(crate) outdated: bool,
    /// It is the source of a move, and its node admits no task to it.
    pub(crate) closed: bool,
    /// A move has brought it here.
    pub(crate) moved_in: bool,
    /// Its data is on a share or a disk, so it binds no user.
    pub(crate) shared: bool,
    /// The plugin that holds its data.
    pub(crate) plugin: Option<String>,
    /// A service's mount has bound a directory for it. One that users have bound themselves counts as a share.
    pub(crate) directory: bool,
    /// It had no content at the time `checked`.
    pub(crate) empty: bool,
    /// When its node was last asked about it.
    pub(crate) checked: Option<ClusterTime>,
    /// It is to be renamed, with this number in the new name. No task starts on it until then.
    pub(crate) set_aside: Option<u64>,
    pub(crate) last_use: Option<WallTime>,
}

impl VolumeCopy {
    /// Whether its data is outside of skep's directories, so that it cannot be renamed or moved.
    pub(crate) fn is_external(&self) -> bool {
        self.plugin.is_some() || self.directory
    }
}

/// Where a user's data is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Binding {
    pub(crate) node: NodeId,
    /// The service that had the user's name at that time.
    pub(crate) service: ServiceId,
    /// The log index of the placement, move or choice that it follows from. An older one never replaces it.
    pub(crate) generation: u64,
    pub(crate) writable: bool,
    /// At some time no other slot of the service used the name.
    pub(crate) exclusive: bool,
    /// The node on which it left its earlier data.
    pub(crate) previous: Option<NodeId>,
    /// It went on without its earlier data, and nobody has chosen a copy since.
    pub(crate) lacks_data: bool,
}

/// A task's use of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Mount {
    /// What its user's binding becomes when it starts.
    pub(crate) binding: Binding,
    /// False for a global task, which never changes node, and for one of the many tasks of a job.
    pub(crate) binds: bool,
    pub(crate) started: bool,
    /// Its node says that the task has not written to it. It binds no user until then.
    pub(crate) is_unwritten: bool,
}

/// The cluster-wide part of the records.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumeSettings {
    /// For services that do not say.
    pub(crate) on_loss: Option<VolumeLoss>,
    pub(crate) restore: Option<Restore>,
    /// The services that had a start-first order when the cluster reached feature level 8. Only older logs need them.
    pub(crate) start_first_services: BTreeSet<ServiceId>,
    /// By ID.
    pub(crate) standbys: BTreeMap<u64, Standby>,
}

/// After a restore, the records may be older than what the nodes have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Restore {
    /// Its log index.
    pub(crate) index: u64,
    /// The nodes that have not reported their volumes since. No task with a volume starts on them.
    pub(crate) pending: BTreeSet<NodeId>,
    /// None starts on the other nodes either.
    pub(crate) holds_all: bool,
}

/// An event about a volume, before the change that causes it is complete.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct VolumeEvent {
    pub(super) name: String,
    pub(super) attributes: Vec<(&'static str, String)>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct VolumeTables {
    settings: Option<Arc<VolumeSettings>>,
    pub(super) records: OrdMap<String, Arc<Volume>>,
    by_node: OrdSet<(NodeId, String)>,
    by_task: OrdMap<TaskId, Arc<[String]>>,
    /// The volumes that have a user, by the name of its service.
    by_service: OrdSet<(Arc<str>, String)>,
    /// The anonymous volumes that a user is bound to, or that its tasks mount.
    anonymous: OrdSet<(VolumeUser, String)>,
    /// Listed copies that their node was never asked about.
    unchecked: OrdSet<(NodeId, String)>,
    /// Copies that are to be set aside.
    renaming: OrdSet<(NodeId, String)>,
    /// Volumes of which only lost users remain.
    without_copies: OrdSet<String>,
    /// Empty between changes.
    pub(super) events: Vec<VolumeEvent>,
}

impl Volume {
    /// Returns a node's copy, unless tasks cannot use it.
    pub(crate) fn usable(&self, node: NodeId) -> Option<&VolumeCopy> {
        let copy = self.copies.get(&node);
        copy.filter(|copy| !(copy.closed || self.is_superseded(node)))
    }

    /// Whether the users of a copy wrote to another one after the backup that the managers were restored from.
    pub(crate) fn is_superseded(&self, node: NodeId) -> bool {
        self.copies.get(&node).is_some_and(|copy| copy.outdated) && self.has_writer(node)
    }

    pub(crate) fn users_on(&self, node: NodeId) -> impl Iterator<Item = (&VolumeUser, &Binding)> {
        self.users
            .iter()
            .filter(move |(_, binding)| binding.node == node)
    }

    pub(crate) fn mounts_on(&self, node: NodeId) -> impl Iterator<Item = &(VolumeUser, TaskId)> {
        let here = self.mounts.iter();
        here.filter_map(move |(key, mount)| (mount.binding.node == node).then_some(key))
    }

    /// Whether a node's copy is current for a user, or mounted.
    pub(crate) fn is_used_on(&self, node: NodeId) -> bool {
        self.users_on(node).next().is_some() || self.mounts_on(node).next().is_some()
    }

    /// Returns the entries of the index of anonymous volumes.
    fn anonymous_keys(&self, name: &str) -> Vec<(VolumeUser, String)> {
        if self.anonymous.is_none() {
            return Vec::new();
        }
        let mounted = self.mounts.keys().map(|(user, _)| user);
        Vec::from_iter(
            mounted
                .chain(self.users.keys())
                .map(|user| (user.clone(), name.to_owned())),
        )
    }

    pub(crate) fn mounts_of(&self, user: &VolumeUser) -> impl Iterator<Item = (TaskId, &Mount)> {
        let key = |id| (user.clone(), TaskId::new(id));
        let own = self.mounts.range(key(0)..=key(u128::MAX));
        own.map(|((_, task), mount)| (*task, mount))
    }

    /// Returns where a user's data is, or is about to be.
    pub(crate) fn binding_of(&self, state: &State, user: &VolumeUser) -> Option<Binding> {
        let known = self.users.get(user).copied();
        // A task that is placed may start at any time. On a down node it counts only if there is no other data.
        let mounts = self.mounts_of(user).map(|(_, mount)| mount);
        let placed = mounts.filter(|mount| mount.binds && !mount.started && !mount.is_unwritten);
        let placed = placed.map(|mount| mount.binding);
        let placed = placed.filter(|binding| known.is_none() || !state.is_down(binding.node));
        placed.chain(known).max_by_key(|binding| binding.generation)
    }

    /// Whether no start of a task is going to note a user's binding beside the data: its slot has no task, or one that
    /// started before the copy was chosen.
    pub(crate) fn lacks_note(&self, state: &State, user: &VolumeUser, binding: &Binding) -> bool {
        let is_earlier = |mount: &Mount| {
            mount.binding.node == binding.node && mount.binding.generation < binding.generation
        };
        !user.runs(state)
            || state.rules().notes_late_choices()
                && self.mounts_of(user).any(|(_, mount)| is_earlier(mount))
    }

    /// Whether a node's copy is current for no user, and no task that should run mounts it.
    pub(crate) fn is_idle(&self, state: &State, node: NodeId) -> bool {
        self.users_on(node).next().is_none()
            && !self
                .mounts_on(node)
                .any(|(_, task)| is_wanted(state, *task))
    }

    /// Returns the names of its users' services. It skips their slots, of which there may be thousands.
    fn services(&self) -> BTreeSet<Arc<str>> {
        let all = std::iter::successors(self.users.keys().next(), |user| {
            let last_slot = VolumeUser {
                service: user.service.clone(),
                slot: Slot::Node(NodeId::new(u128::MAX)),
            };
            let mut later = self
                .users
                .range((Bound::Excluded(last_slot), Bound::Unbounded));
            later.next().map(|(user, _)| user)
        });
        all.map(|user| user.service.clone()).collect()
    }

    fn has_writer(&self, node: NodeId) -> bool {
        self.users_on(node).any(|(_, binding)| binding.writable)
    }
}

pub(crate) fn is_wanted(state: &State, task: TaskId) -> bool {
    let task = state.task(task);
    task.is_some_and(|task| task.desired <= TaskState::Running)
}

/// Whether a spec names its node. For a new service, that is a choice of the copy there.
pub(crate) fn is_pinned(spec: &TaskSpec) -> bool {
    spec.constraints.iter().any(|constraint: &Constraint| {
        matches!(constraint.key, Key::Id | Key::Hostname)
            && constraint.operator == Operator::Equal
            && constraint.or.is_empty()
    })
}

/// Returns the name that a copy gets when it is set aside.
pub(crate) fn aside_name(name: &str, number: u64) -> String {
    let stem = name.get(..MAX_STEM).unwrap_or(name);
    format!("{stem}.outdated-{number}")
}

fn set_member<T: Ord + Clone>(set: &mut OrdSet<T>, item: T, is_member: bool) {
    if is_member {
        set.insert(item);
    } else {
        set.remove(&item);
    }
}

/// The indexes that a copy is in: `by_node`, `unchecked` and `renaming`.
fn memberships(copy: &VolumeCopy) -> [bool; 3] {
    let unchecked = copy.presence == Presence::Listed && copy.checked.is_none();
    [true, unchecked, copy.set_aside.is_some()]
}

/// Returns the nodes whose tasks may get other anonymous volumes, need a lease, or become an only writer, after the change of a
/// record.
fn reassigned(change: imbl::ordmap::DiffItem<'_, '_, String, Arc<Volume>>) -> Vec<NodeId> {
    use imbl::ordmap::DiffItem::{Add, Remove, Update};
    let (old, new) = match change {
        Add(_, volume) | Remove(_, volume) => (None, volume),
        Update { old, new } => (Some(old.1), new.1),
    };
    let is_shared =
        |volume: &Volume, node: &NodeId| volume.copies.get(node).is_some_and(|copy| copy.shared);
    let nodes = old
        .into_iter()
        .chain([new])
        .flat_map(|volume| volume.copies.keys());
    let differs = |node: &&NodeId| {
        new.anonymous.is_some()
            || old.is_some_and(|old| is_shared(old, node)) != is_shared(new, node)
    };
    let mut found = Vec::from_iter(nodes.filter(differs).copied());

    let writers = |volume: &Volume| {
        let bindings = volume.users.iter().filter(|(_, binding)| binding.writable);
        BTreeSet::from_iter(bindings.map(|(user, binding)| (user.clone(), binding.node)))
    };
    let before = old.map(|old| writers(old)).unwrap_or_default();
    found.extend(
        before
            .symmetric_difference(&writers(new))
            .map(|(_, node)| *node),
    );
    found
}

impl VolumeTables {
    /// Stores a record whose copies were `before` and whose users belonged to `services_before`, or removes an empty one.
    fn store(
        &mut self,
        name: &str,
        before: &BTreeMap<NodeId, VolumeCopy>,
        services_before: &BTreeSet<Arc<str>>,
        volume: Arc<Volume>,
    ) {
        let services = volume.services();
        for service in services.symmetric_difference(services_before) {
            let key = (service.clone(), name.to_owned());
            set_member(&mut self.by_service, key, services.contains(service));
        }

        let added = volume
            .copies
            .keys()
            .filter(|node| !before.contains_key(node));
        for node in before.keys().chain(added) {
            let [was, is] =
                [before, &volume.copies].map(|copies| copies.get(node).map(memberships));
            if was != is {
                let sets = [&mut self.by_node, &mut self.unchecked, &mut self.renaming];
                for (set, is) in sets.into_iter().zip(is.unwrap_or_default()) {
                    set_member(set, (*node, name.to_owned()), is);
                }
            }
        }
        self.anonymous.extend(volume.anonymous_keys(name));
        let exists =
            !(volume.copies.is_empty() && volume.users.is_empty() && volume.mounts.is_empty());
        let lost = exists && volume.copies.is_empty();
        set_member(&mut self.without_copies, name.to_owned(), lost);
        if exists {
            self.records.insert(name.to_owned(), volume);
        }
    }

    /// Adds the nodes on which other tasks may start than in `before`. Returns `false` if that may be any node.
    pub(super) fn concern_few(&self, before: &Self, nodes: &mut BTreeSet<NodeId>) -> bool {
        use imbl::ordset::DiffItem::{Add, Remove};
        let changed = before.renaming.diff(&self.renaming);
        nodes.extend(changed.map(|(Add(entry) | Remove(entry))| entry.0));
        if !self.records.ptr_eq(&before.records) {
            nodes.extend(
                self.unchecked
                    .iter()
                    .chain(&before.unchecked)
                    .map(|(node, _)| *node),
            );
            for change in before.records.diff(&self.records) {
                nodes.extend(reassigned(change));
            }
        }
        // The writers of a volume with a standby copy get a lease.
        let sources = |volumes: &Self| {
            let standbys = volumes.settings.iter().flat_map(|it| it.standbys.values());
            BTreeSet::from_iter(standbys.map(|standby| {
                (
                    standby.source,
                    standby.id,
                    standby.phase == StandbyPhase::Active,
                )
            }))
        };
        if self.settings.as_ref().map(Arc::as_ptr) != before.settings.as_ref().map(Arc::as_ptr) {
            let changed = &sources(self) ^ &sources(before);
            nodes.extend(changed.into_iter().map(|(source, ..)| source));
        }
        self.restore() == before.restore()
    }

    fn restore(&self) -> Option<&Restore> {
        self.settings.as_ref()?.restore.as_ref()
    }
}

impl State {
    /// Whether the cluster records where volumes are. The state of an old release lacks that until a leader upgrades it.
    pub fn records_volumes(&self) -> bool {
        self.volumes.settings.is_some()
    }

    /// Runs once the cluster has both feature level 8 and its records of volumes, whichever comes last.
    fn note_start_first_services(&mut self) {
        let starts_first = self.services().filter(|service| {
            [service.spec.update.order, service.spec.rollback.order]
                .contains(&UpdateOrder::StartFirst)
        });
        let services = starts_first.map(|service| service.id).collect();
        self.edit_volume_settings(|settings| settings.start_first_services = services);
    }

    pub(crate) fn volume_settings(&self) -> Option<&VolumeSettings> {
        self.volumes.settings.as_deref()
    }

    pub(crate) fn volume_restore(&self) -> Option<&Restore> {
        self.volumes.restore()
    }

    pub(crate) fn volume(&self, name: &str) -> Option<&Volume> {
        self.volumes.records.get(name).map(|volume| &**volume)
    }

    pub(crate) fn all_volumes(&self) -> impl Iterator<Item = (&String, &Arc<Volume>)> {
        self.volumes.records.iter()
    }

    /// Returns the names of the copies on a node.
    pub(crate) fn volumes_on(&self, node: NodeId) -> impl Iterator<Item = &String> {
        let from = self.volumes.by_node.range((node, String::new())..);
        from.map_while(move |(at, name)| (*at == node).then_some(name))
    }

    /// Returns the names of the volumes that have a slot of the named service as a user.
    pub(crate) fn volumes_used_by<'a>(
        &'a self,
        service: &'a str,
    ) -> impl Iterator<Item = &'a String> {
        let first: (Arc<str>, String) = (service.into(), String::new());
        let from = self.volumes.by_service.range(first..);
        from.map_while(move |(user, name)| (**user == *service).then_some(name))
    }

    /// Returns the names of the volumes that a placed task mounts, until it has ended.
    pub(crate) fn volumes_of(&self, task: TaskId) -> &[String] {
        self.volumes.by_task.get(&task).map_or(&[], |names| names)
    }

    pub(crate) fn has_anonymous_volumes(&self) -> bool {
        !self.volumes.anonymous.is_empty()
    }

    /// Whether a slot of a service has an anonymous volume.
    pub(crate) fn uses_anonymous_volumes(&self, service: &Service) -> bool {
        self.has_anonymous_volumes() && self.first_anonymous_writes(service).next().is_some()
    }

    /// Returns [`Anonymous::written`] for each anonymous volume of a service.
    pub(crate) fn first_anonymous_writes(&self, service: &Service) -> impl Iterator<Item = u64> {
        let first = (
            VolumeUser::new(&service.spec.name, Slot::Replica(0)),
            String::new(),
        );
        let from = self.volumes.anonymous.range(first..);
        let own = from.take_while(|(user, _)| *user.service == service.spec.name);
        own.filter_map(|(_, name)| Some(self.volume(name)?.anonymous.as_ref()?.written))
    }

    pub(crate) fn anonymous_volumes_of(
        &self,
        user: &VolumeUser,
    ) -> impl Iterator<Item = (&String, &Anonymous)> {
        let from = self
            .volumes
            .anonymous
            .range((user.clone(), String::new())..);
        let names = from.map_while(move |(other, name)| (other == user).then_some(name));
        names.filter_map(|name| Some((name, self.volume(name)?.anonymous.as_ref()?)))
    }

    pub(crate) fn unchecked_copies(&self) -> impl Iterator<Item = &(NodeId, String)> {
        self.volumes.unchecked.iter()
    }

    pub(crate) fn copies_to_set_aside(&self) -> impl Iterator<Item = &(NodeId, String)> {
        self.volumes.renaming.iter()
    }

    /// Returns why the node of a task must not start it yet, if so.
    pub(crate) fn volume_delay(&self, task: &Task) -> Option<&'static str> {
        let (names, node) = (self.volumes.by_task.get(&task.id)?, task.node?);
        let can_report = || {
            self.node(node)
                .is_some_and(|known| Release::of(known).reports_volumes())
        };
        let holds = |restore: &Restore| {
            restore.holds_all || restore.pending.contains(&node) && can_report()
        };
        if matches!(task.slot, Slot::Replica(_)) && self.volume_restore().is_some_and(holds) {
            return Some("waiting for the nodes to report their volumes after a restore");
        }
        if matches!(task.slot, Slot::Replica(_))
            && can_report()
            && names.iter().any(|name| self.may_have_returned(name, node))
        {
            return Some("waiting for its node to report its copy of the volume");
        }
        if names
            .iter()
            .any(|name| self.promotion_into(node, name).is_some())
        {
            return Some(
                "waiting for the old task to stop, and for its node to install the standby copy of its volume",
            );
        }
        self.awaits_set_aside(task)
            .then_some("waiting for its node to set an outdated copy of its volume aside")
    }

    /// Whether a copy that a placed task mounts is to be renamed.
    pub(crate) fn awaits_set_aside(&self, task: &Task) -> bool {
        let names = self.volumes_of(task.id).iter();
        let mut copies = names.filter_map(|name| self.volume(name)?.copies.get(&task.node?));
        copies.any(|copy| copy.set_aside.is_some())
    }

    /// Whether the copies that a placed task mounts are still those of its slot, and no move or restore is about to change
    /// that.
    pub(super) fn has_current_volumes(&self, task: &Task) -> bool {
        let Some((node, service)) = task.node.zip(self.service(task.service)) else {
            return false;
        };
        let user = VolumeUser::new(&service.spec.name, task.slot);
        self.volumes_of(task.id).iter().all(|name| {
            let mut moves = self
                .cluster()
                .into_iter()
                .flat_map(|cluster| &cluster.volume_moves);
            let is_moving = moves.any(|record| record.phase.is_active() && record.has(name));
            let is_current = self.volume(name).is_some_and(|volume| {
                let is_kept = |copy: &VolumeCopy| !copy.outdated && copy.set_aside.is_none();
                volume.usable(node).is_some_and(is_kept)
                    && volume
                        .users
                        .get(&user)
                        .is_none_or(|binding| binding.node == node)
            });
            is_current && !is_moving && self.volume_restore().is_none()
        })
    }

    /// Whether a copy that its node has not reported yet may be one that was lost with a removed node. A replica that
    /// starts on it replaces the machine's notes from that time, which are the only evidence.
    fn may_have_returned(&self, name: &str, node: NodeId) -> bool {
        let Some(volume) = self.volume(name) else {
            return false;
        };
        let is_unchecked =
            |copy: &VolumeCopy| copy.presence == Presence::Listed && copy.checked.is_none();
        volume.copies.get(&node).is_some_and(is_unchecked)
            && self.rules().has_rejoined_copies()
            && volume
                .users
                .values()
                .any(|binding| self.was_removed(binding.node))
    }

    /// Returns the node on which a user has left an outdated copy behind, other than by a move.
    pub(crate) fn data_left_by(&self, user: &VolumeUser, name: &str) -> Option<String> {
        let volume = self.volume(name)?;
        let node = volume.users.get(user)?.previous?;
        volume
            .usable(node)
            .filter(|copy| copy.outdated)
            .map(|_| self.host(node))
    }

    /// Returns a volume that a slot wrote to after the last change of its service, which does not mount it. So the
    /// managers were restored from a backup that lacks a later change.
    pub(crate) fn newer_volume_of(&self, service: &Service, slot: Slot) -> Option<String> {
        // A restore writes the cluster's object.
        self.cluster()
            .filter(|cluster| cluster.incarnation > 1 && cluster.version > service.version)?;
        let user = VolumeUser::new(&service.spec.name, slot);
        let is_mounted = |name: &str| {
            let mut templates = service.templates.iter();
            templates.any(|(number, spec)| {
                let volumes = super::slot_volumes::owned(self, service, (*number, spec), slot);
                volumes.iter().any(|volume| volume.name == name)
            })
        };

        let mut names = self.volumes_used_by(&service.spec.name);
        names.find_map(|name| {
            let volume = self.volume(name)?;
            let binding = volume.users.get(&user)?;
            let is_newer = binding.service == service.id && binding.generation > service.version;
            (is_newer && volume.usable(binding.node).is_some() && !is_mounted(name))
                .then(|| format!("volume {name} on {}", self.host(binding.node)))
        })
    }

    /// Returns the host name of a node, or its id once it has been removed.
    pub(crate) fn host(&self, node: NodeId) -> String {
        let known = self.node(node);
        known.map_or_else(
            || node.to_string(),
            |known| known.description.hostname.clone(),
        )
    }

    /// Returns what a command accepts for a node: its host name, or its ID if another node has that name too.
    pub(crate) fn node_reference(&self, node: NodeId) -> String {
        let host = self.host(node);
        if self
            .nodes()
            .any(|other| other.id != node && other.description.hostname == host)
        {
            return node.to_string();
        }
        host
    }

    pub(crate) fn load_volume_settings(&mut self, settings: VolumeSettings) {
        self.volumes.settings = Some(Arc::new(settings));
    }

    pub(crate) fn load_volume(&mut self, name: &str, volume: Arc<Volume>) {
        for (_, task) in volume.mounts.keys() {
            let mut names = self.volumes_of(*task).to_vec();
            names.push(name.to_owned());
            names.sort();
            self.volumes.by_task.insert(*task, names.into());
        }
        self.volumes
            .store(name, &BTreeMap::new(), &BTreeSet::new(), volume);
    }

    fn edit_volume_settings(&mut self, edit: impl FnOnce(&mut VolumeSettings)) {
        if let Some(settings) = &mut self.volumes.settings {
            edit(Arc::make_mut(settings));
        }
    }

    /// Changes the record of a volume, which is created if necessary.
    fn edit_volume(&mut self, name: &str, edit: impl FnOnce(&mut VolumeEdit<'_>)) {
        let mut record = self.volumes.records.remove(name).unwrap_or_default();
        let (before, services) = (record.copies.clone(), record.services());
        for key in record.anonymous_keys(name) {
            self.volumes.anonymous.remove(&key);
        }
        let mut change = VolumeEdit {
            state: self,
            name,
            volume: Arc::make_mut(&mut record),
            events: Vec::new(),
            stop: Vec::new(),
            strays: Vec::new(),
            is_adoption: false,
        };
        edit(&mut change);
        let VolumeEdit {
            events,
            stop,
            strays,
            ..
        } = change;
        self.volumes.store(name, &before, &services, record);
        self.volumes.events.extend(events);
        for task in stop {
            self.shut_down(task);
        }
        for task in strays {
            self.note_stray(task);
        }
    }
}
