//! Finds what would keep the next task of a slot from its data. Pure.

use skep_proto::backup::is_bind;
use skep_proto::node::Node;
use skep_proto::option::ON_VOLUME_LOSS;
use skep_proto::service::Service;
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::WallTime;

use super::filter;
use super::suitability::{self, Unfit};
use super::volume_home::{Home, Located, Policy, Subject, described, is_live};
use super::volume_wait::{MAX_NAMED, Wait};
use crate::state::volumes::{Presence, is_pinned};
use crate::state::{Change, Entry, State};

pub(super) fn split(one: &Located<'_>, other: &Located<'_>) -> Wait {
    let [here, there] = [one, other].map(|it| &it.node.description.hostname);
    Wait {
        volume: other.volume.clone(),
        reason: format!(
            "{} is on {here}, but {} is on {there}",
            described(&one.volume),
            described(&other.volume)
        ),
        advice: vec![if is_bind(&other.volume) {
            format!(
                "copy that directory; then: skep volume use {} --node {here}",
                other.volume
            )
        } else {
            format!(
                "to bring them together: skep volume move {} --from {there} --to {here}",
                other.volume
            )
        }],
        ..Wait::default()
    }
}

/// Returns why a task with the spec of `service` could not follow one with the spec `old` on the node with its data.
pub(crate) fn obstacle(
    state: &State,
    service: &Service,
    slot: Slot,
    old: &TaskSpec,
) -> Option<String> {
    if let Some(reason) = crate::plan::volume_plugins::obstacle(state, service, slot, old) {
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
        || suitability::unsuitable(old, node).is_some()
    {
        return None;
    }
    let mut tasks = state.tasks_in(service.id, slot);
    let runs_there = tasks.any(|task| task.node == Some(node.id) && is_live(task));
    let unfit = if runs_there {
        subject.lasting_unfit(node)?
    } else {
        suitability::unsuitable(subject.spec, node)?
    };
    let (volume, host) = (&at.volume, &node.description.hostname);
    let copy = state
        .volume(volume)
        .and_then(|record| record.copies.get(&node.id));
    if is_bind(volume) {
        return Some(format!(
            "{} cannot run on {host}, which has its data in {volume}: {}; scale the service to 0, copy that directory, and \
             run: skep volume use {volume} --node NODE",
            subject.user,
            unfit.text()
        ));
    }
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
    pub(super) fn ambiguous(&self, volume: String, nodes: &[&Node]) -> Wait {
        let hosts: Vec<&str> = nodes
            .iter()
            .take(MAX_NAMED)
            .map(|it| &*it.description.hostname)
            .collect();
        let more = if nodes.len() > MAX_NAMED {
            " and more"
        } else {
            ""
        };
        Wait {
            reason: format!(
                "volume {volume} exists on {}{more}, and nothing tells which copy is current",
                hosts.join(", ")
            ),
            advice: vec![format!(
                "to choose one: {} --node NODE",
                self.use_command(&volume)
            )],
            volume,
            ..Wait::default()
        }
    }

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
    pub(super) fn unreported(&self) -> Option<String> {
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
    pub(super) fn surprise(&self) -> Option<String> {
        let node = match self.home() {
            Home::Own(at) | Home::Existing(at) => Some(at.node.id),
            Home::Ambiguous(volume, nodes) if self.policy() != Policy::Empty => {
                return Some(self.ambiguous(volume, &nodes).text());
            }
            Home::None => None,
            _ => return None,
        };
        let user = &self.user;
        self.volumes.iter().filter(|volume| !is_bind(&volume.name)).find_map(|volume| {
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
