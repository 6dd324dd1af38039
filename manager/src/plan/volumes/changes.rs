//! Checks a new spec of a service against the nodes that have its data. Pure.

use std::collections::BTreeSet;

use skep_proto::node::Node;
use skep_proto::option::ON_VOLUME_LOSS;
use skep_proto::service::Service;
use skep_proto::spec::{Mode, TaskSpec, UpdateOrder};
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::WallTime;

use super::home::Home;
use super::placement::{is_live, split};
use super::{Policy, Subject};
use crate::plan::bind_mounts;
use crate::plan::filter::{self, Unfit};
use crate::state::slot_volumes;
use crate::state::volumes::{Presence, is_pinned};
use crate::state::{Change, Entry, State, VolumeUser};

/// Warnings of one kind for one service.
const MAX_WARNINGS: usize = 3;
/// Slots that are examined for warnings, which replicas mostly share.
const MAX_SLOTS: u32 = 100;

/// Returns the slots that have or will have a task. A service that is scaled to 0 keeps the data of its first.
fn slots(service: &Service, limit: u32) -> impl Iterator<Item = Slot> {
    let count = match service.spec.mode {
        _ if slot_volumes::written_names(&service.spec.task)
            .next()
            .is_none() =>
        {
            0
        }
        Mode::Replicated { replicas } => replicas.max(1),
        Mode::ReplicatedJob { .. } => 1,
        Mode::Global | Mode::GlobalJob => 0,
    };
    (1..=count.min(limit)).map(Slot::Replica)
}

/// Checks that the tasks of `new`, a revision of `old`, can run on the nodes that have their data.
///
/// # Errors
/// Fails with the reason and the remedy.
pub fn check_update(state: &State, old: &Service, new: &Service) -> Result<(), String> {
    super::writers::check_update(state, old, new)?;
    if old.spec.same_tasks(&new.spec) {
        return Ok(());
    }
    super::plugins::check_update(state, old, new)?;
    let found = slots(new, u32::MAX).find_map(|slot| obstacle(state, new, slot, &old.spec.task));
    found.map_or(Ok(()), Err)
}

/// Returns why a task with the spec of `service` could not follow one with the spec `old` on the node with its data.
pub(crate) fn obstacle(
    state: &State,
    service: &Service,
    slot: Slot,
    old: &TaskSpec,
) -> Option<String> {
    if let Some(reason) = super::plugins::obstacle(state, service, slot, old) {
        return Some(reason);
    }
    let subject = Subject::of_slot(state, service, slot)
        .filter(|subject| subject.policy() != Policy::Empty)?;
    let at = match subject.home() {
        Home::Own(at) => at,
        Home::Split(one, other) => {
            return Some(format!("{}: {}", subject.user, split(&one, &other).text()));
        }
        _ => return None,
    };
    let node = at.node;
    // The policy has decided already what becomes of the data on such a node.
    if state.is_down(node.id)
        || node.spec.availability.drains()
        || filter::unsuitable(old, node).is_some()
    {
        return None;
    }
    let mut tasks = state.tasks_in(service.id, slot);
    let runs_there = tasks.any(|task| task.node == Some(node.id) && is_live(task));
    let unfit = if runs_there {
        subject.lasting_unfit(node)?
    } else {
        filter::unsuitable(subject.spec, node)?
    };
    let (volume, host) = (&at.volume, &node.description.hostname);
    let copy = state
        .volume(volume)
        .and_then(|record| record.copies.get(&node.id));
    if copy.is_some_and(|copy| copy.is_external()) {
        return Some(format!(
            "{} cannot run on {host}, which has its volume {volume}: {}; skep cannot move that volume, so copy the data \
             yourself and repeat this with --{} empty",
            subject.user,
            unfit.text(),
            ON_VOLUME_LOSS.flag
        ));
    }
    Some(format!(
        "{} cannot run on {host}, which has its volume {volume}: {}; move the volume first: skep volume move {volume} \
         --from {host} --to NODE (if the constraints exclude that node, scale the service to 0 for the move)",
        subject.user,
        unfit.text()
    ))
}

impl Subject<'_> {
    /// Returns why a node refuses this slot's next task even after its predecessor and all stopping tasks have ended.
    fn lasting_unfit(&self, node: &Node) -> Option<Unfit> {
        let lasting = |state: &State| {
            let mut all = filter::all_unfit(state, self.service, self.spec, node).into_iter();
            all.find(|unfit| {
                use Unfit::{DiskFault, NetworkFault, NotActive, NotUp, VolumeMoving};
                !matches!(
                    unfit,
                    NotUp | NotActive | NetworkFault | DiskFault | VolumeMoving(_)
                )
            })
        };
        lasting(self.state)?;
        let ends = |task: &Task| {
            let is_own = (task.service, task.slot) == (self.service.id, self.user.slot);
            !task.status.state.ended() && (is_own || task.desired > TaskState::Running)
        };
        let ending = self.state.tasks_on(node.id).filter(|task| ends(task));
        let changes = ending.map(|task| Change::Observed {
            task: task.id,
            status: TaskStatus::of(TaskState::Shutdown, WallTime::default()),
        });
        let entry = Entry {
            changes: changes.collect(),
            ..Entry::default()
        };
        let mut later = self.state.draft();
        later.apply(self.state.applied().saturating_add(1), &entry);
        lasting(&later)
    }

    /// Warns that a new volume may exist on a node that the restored managers have not heard from.
    fn unreported(&self) -> Option<String> {
        let pending = &self.state.volume_restore()?.pending;
        let node = pending.iter().find(|node| self.state.is_down(**node))?;
        let volume = self.volumes.iter().find(|volume| volume.exclusive)?;
        matches!(self.home(), Home::None).then(|| {
            format!(
                "{} gets a new volume {}, although {} may have one: that node has not reported since the restore",
                self.user, volume.name, self.state.host(*node)
            )
        })
    }

    /// Warns of a copy with data that this slot's next task does not get, or of an outdated one that it gets.
    fn surprise(&self) -> Option<String> {
        let node = match self.home() {
            Home::Own(at) | Home::Existing(at) => Some(at.node.id),
            Home::Ambiguous(volume, nodes) if self.policy() != Policy::Empty => {
                return Some(self.ambiguous(volume, &nodes).text());
            }
            Home::None => None,
            _ => return None,
        };
        let user = &self.user;
        self.volumes.iter().find_map(|volume| {
            let (name, record) = (&volume.name, self.state.volume(&volume.name)?);
            let own = record.users.get(user);
            if own.is_some_and(|binding| Some(binding.node) == node || binding.service == self.service.id) {
                return None;
            }
            let copies = record.copies.iter().filter(|(_, copy)| copy.presence > Presence::Expected && !copy.shared);
            let copies: Vec<_> = copies.filter_map(|(id, copy)| Some((self.state.node(*id)?, copy))).collect();
            let is_pinned_to = |at: &Node| is_pinned(self.spec) && self.suits(at);
            if let Some((at, _)) = copies.iter().find(|(at, copy)| copy.outdated && !copy.closed && is_pinned_to(at)) {
                let host = &at.description.hostname;
                return Some(format!("{user} is pinned to {host}, so it gets the outdated copy of volume {name} there"));
            }
            let is_used = |at: &Node| record.users_on(at.id).next().is_some();
            let matters = |at: &Node| own.map_or(self.follows(volume), |binding| binding.node == at.id);
            let has_one = node.is_some_and(|id| record.users_on(id).next().is_some());
            let (at, _) = copies.iter().find(|(at, copy)| {
                Some(at.id) != node && !copy.outdated && (is_used(at) || !copy.empty) && matters(at) && !has_one
            })?;
            let host = &at.description.hostname;
            Some(format!(
                "{user} does not get the data of volume {name} on {host}, because it runs on another node; see: skep \
                 volume ls --cluster"
            ))
        })
    }
}

/// Returns what the user should know about the volumes of a service that is created or whose tasks are replaced.
pub(crate) fn warnings(state: &State, service: &Service) -> Vec<String> {
    let subjects =
        slots(service, MAX_SLOTS).filter_map(|slot| Subject::of_slot(state, service, slot));
    let subjects: Vec<Subject<'_>> = subjects.collect();
    let implied = subjects
        .iter()
        .filter(|subject| subject.policy() == Policy::ImpliedEmpty && !is_pinned(subject.spec));
    let implied = implied.flat_map(|subject| &subject.volumes).find(|volume| volume.writable && volume.plugin.is_none()).map(|volume| {
        if volume.directory {
            return format!(
                "volume {} binds a directory; if its node is lost or drained, {} starts on another node with the directory \
                 that it finds there. Unless all nodes share it, use --{} wait (x-skep.{} in a stack)",
                volume.name, service.spec.name, ON_VOLUME_LOSS.flag, ON_VOLUME_LOSS.key
            );
        }
        format!(
            "{} keeps data in the local volume {}; if its node is lost or drained, it starts on another node with an \
             empty volume. To prevent that, use --{} wait (x-skep.{} in a stack)",
            service.spec.name, volume.name, ON_VOLUME_LOSS.flag, ON_VOLUME_LOSS.key
        )
    });
    let surprises = subjects
        .iter()
        .filter_map(Subject::surprise)
        .take(MAX_WARNINGS);
    let unreported = subjects.iter().find_map(Subject::unreported);
    let other_stack = subjects.iter().find_map(Subject::other_stack_warning);
    let general = [
        implied,
        unreported,
        other_stack,
        super::writers::order_warning(state, service),
        bind_mount_left_behind(state, service),
        empty_namesake(state, service),
    ];
    general.into_iter().flatten().chain(surprises).collect()
}

/// Warns that a task may create an empty volume under a name that has data on another node. A slot that follows the
/// data gets its warning from [`Subject::surprise`].
pub(crate) fn empty_namesake(state: &State, service: &Service) -> Option<String> {
    let spec = &service.spec.task;
    let newest = Slot::Replica(service.spec.mode.replicas().unwrap_or(1).max(1));
    let subject = Subject::of_slot(state, service, newest)?;
    let is_global = service.spec.mode.is_global();
    if subject.policy() == Policy::Empty || !is_global && subject.is_sticky() {
        return None;
    }

    let mut shared_names = subject
        .volumes
        .iter()
        .filter(|volume| is_global || !subject.follows(volume));
    shared_names.find_map(|volume| {
        let name = &volume.name;
        let record = state.volume(name)?;
        let mut suitable = state.nodes().filter(|node| filter::unsuitable(spec, node).is_none());
        let source = suitable.find_map(|node| {
            let sources = record.data_elsewhere(node.id, &service.spec.name, volume.writable);
            sources.into_iter().find(|source| record.usable(source.node).is_some())
        })?;
        let host = state.host(source.node);
        Some(format!(
            "volume {name} has its data on {host}, and a task of {} on another node gets an empty volume of that name. \
             To prevent that, add the constraint node.hostname=={host}",
            service.spec.name
        ))
    })
}

/// Warns of a task that an update takes away from the directory that it writes to.
fn bind_mount_left_behind(state: &State, service: &Service) -> Option<String> {
    let spec = &service.spec.task;
    service.spec.mode.replicas()?;
    spec.container.written_paths().next()?;

    let replaced = state
        .tasks_of(service.id)
        .filter(|task| is_live(task) && task.template != service.template);
    replaced.take(MAX_SLOTS as usize).find_map(|task| {
        let path = bind_mounts::kept_path(service.templates.get(&task.template)?, spec)?;
        let node = state.node(task.node?)?;
        let subject = Subject {
            state,
            service,
            spec,
            user: VolumeUser::new(&service.spec.name, task.slot),
            volumes: Vec::new(),
            since: task.created,
        };
        let starts_first = service.updating().is_some_and(|update| update.config.order == UpdateOrder::StartFirst);
        let unfit = if starts_first {
            filter::unfit(state, service, spec, node)
        } else {
            subject.lasting_unfit(node)
        };
        Some(format!(
            "{} cannot stay on {} ({}), so it leaves what it wrote to the bind mount {path} there, unless all nodes \
             share that directory",
            subject.user,
            node.description.hostname,
            unfit?.text()
        ))
    })
}

/// Warns that a scale to 0 removes the task that tells where a service has written to a bind mount.
pub(crate) fn bind_mount_forgotten(state: &State, old: &Service, new: &Service) -> Option<String> {
    let spec = &new.spec.task;
    let stops = (old.spec.mode.replicas(), new.spec.mode.replicas()) == (Some(1), Some(0));
    // The record of a local volume brings the next task back.
    if !stops || spec.container.local_volumes().next().is_some() {
        return None;
    }

    let path = bind_mounts::kept_path(&old.spec.task, spec)?;
    let last = slot_volumes::last_run(state, old.id, Slot::Replica(1));
    let home = last
        .or_else(|| state.tasks_of(old.id).find(|task| is_live(task)))?
        .node?;
    let mut others = state.nodes().filter(|node| node.id != home);
    let (name, host) = (&new.spec.name, state.host(home));
    others
        .any(|node| filter::unsuitable(spec, node).is_none())
        .then(|| {
            format!(
                "{name} has written to the bind mount {path} on {host}, and its next task may start on another node. \
                 Unless all nodes share that directory, run: skep service update --constraint-add \
                 node.hostname=={host} {name}"
            )
        })
}

/// Names the copies on which the slots of a service have left data behind.
pub(crate) fn left_behind(state: &State, service: &Service) -> Vec<String> {
    let mut found = BTreeSet::new();
    for slot in slots(service, MAX_SLOTS) {
        let user = VolumeUser::new(&service.spec.name, slot);
        found.extend(state.newer_volume_of(service, slot).map(|newer| {
            format!("{user} used {newer} after the backup that the managers were restored from; its newest data is there")
        }));
        for volume in slot_volumes::owned(service, (service.template, &service.spec.task), slot) {
            found.extend(state.data_left_by(&user, &volume.name).map(|host| {
                let name = &volume.name;
                format!(
                    "{user} has left its earlier data in volume {name} on {host}; go back to it with: skep volume use \
                     {name} --service {user} --node {host}, or remove it with: skep volume rm {name} --node {host}"
                )
            }));
        }
    }
    found.into_iter().take(MAX_WARNINGS).collect()
}
