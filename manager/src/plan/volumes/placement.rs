//! Decides whether a pending task goes to its data, waits for it or gives it up. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use skep_proto::backup::is_bind;
use skep_proto::ids::NodeId;
use skep_proto::node::{Availability, Node, NodeState};
use skep_proto::task::Task;
use skep_proto::time::ClusterTime;

use crate::plan::suitability::{self, Unfit};
use crate::plan::volume_home::{Home, Located, Policy, Subject, described, is_live, waits_for};
use crate::plan::volume_obstacles::split;
use crate::plan::volume_wait::{MAX_NAMED, Placement, Wait};
use crate::plan::{Liveness, SessionState, filter, standby_copy, stateful};
use crate::state::State;
use crate::state::legacy::Release;
use crate::state::volumes::{Presence, Volume, VolumeCopy};

/// Places a pending task. Returns `None` if no record applies to it.
pub(in crate::plan) fn place(
    state: &State,
    task: &Task,
    seen: Option<&Liveness>,
    now: ClusterTime,
) -> Option<Placement> {
    match place_with_own_data(state, task, seen, now) {
        any @ (None | Some(Placement::Anywhere)) => super::readers::place(state, task).or(any),
        placed => placed,
    }
}

fn place_with_own_data(
    state: &State,
    task: &Task,
    seen: Option<&Liveness>,
    now: ClusterTime,
) -> Option<Placement> {
    let subject = Subject::of_task(state, task)?;
    if state.volume_restore().is_some_and(|it| it.holds_all) {
        return Some(Placement::Wait(Wait {
            reason: "waiting for the nodes to report their volumes after a restore".to_owned(),
            ..Wait::default()
        }));
    }
    let (policy, home) = (subject.policy(), subject.home());
    Some(match home {
        Home::None => Placement::Anywhere,
        Home::Own(at) => subject.go_to(task, &at, true, seen, now),
        Home::Existing(at) => subject.go_to(task, &at, false, seen, now),
        Home::Lost(volume, node)
            if let Some(wait) =
                unchecked_copy(state, &volume, node).filter(|_| policy != Policy::Wait) =>
        {
            Placement::Wait(wait)
        }
        Home::Lost(..) | Home::Split(..) if policy != Policy::Wait => subject.give_up(task),
        Home::Ambiguous(..) if policy == Policy::Empty => Placement::Anywhere,
        Home::Lost(volume, node) => Placement::Wait(subject.lost(volume, node)),
        Home::Ambiguous(volume, nodes) => Placement::Wait(subject.ambiguous(volume, &nodes)),
        Home::Split(one, other) => Placement::Wait(split(&one, &other)),
    })
}

/// A machine that was removed and has joined again may have the lost copy. The leader is about to ask it.
fn unchecked_copy(state: &State, volume: &str, lost: NodeId) -> Option<Wait> {
    if !state.was_removed(lost) {
        return None;
    }
    let (node, _) = state.volume(volume)?.copies.iter().find(|(node, copy)| {
        let responds =
            |node: &Node| node.status.state == NodeState::Up && Release::of(node).reports_volumes();
        let is_new = copy.presence == Presence::Listed && copy.checked.is_none() && !copy.outdated;
        is_new && state.node(**node).is_some_and(|node| responds(node))
    })?;
    Some(Wait {
        volume: volume.to_owned(),
        reason: format!(
            "waiting for {} to report its copy of volume {volume}",
            state.host(*node)
        ),
        ..Wait::default()
    })
}

/// Returns the pending tasks that wait for a volume, with its name and the reason.
pub(crate) fn waiting(state: &State) -> impl Iterator<Item = (&Task, String, String)> {
    state
        .pending()
        .filter_map(|task| match place(state, task, None, state.time())? {
            Placement::Wait(wait) => Some((&**task, wait.volume.clone(), wait.text())),
            Placement::Anywhere | Placement::Node(_) => None,
        })
}

/// Whether a task should run on a node that is down, and its slot would wait for that node.
pub(crate) fn is_with_silent_node(state: &State, task: &Task) -> bool {
    is_live(task) && task.node.is_some_and(|node| state.is_down(node)) && waits_for(state, task)
}

impl Subject<'_> {
    fn unfit_on(&self, task: &Task, node: &Node, is_own: bool) -> Option<Unfit> {
        let unfit = if is_own {
            filter::unfit_with_data(self.state, self.service, self.spec, node)
        } else {
            filter::unfit(self.state, self.service, self.spec, node)
        };
        unfit.or_else(|| filter::unfit_for_task(self.state, task, node))
    }

    fn go_to(
        &self,
        task: &Task,
        at: &Located<'_>,
        is_own: bool,
        seen: Option<&Liveness>,
        now: ClusterTime,
    ) -> Placement {
        let (state, node) = (self.state, at.node);
        let Some(unfit) = self.unfit_on(task, node, is_own) else {
            return Placement::Node(node.id);
        };
        let mut slot = state.tasks_in(task.service, task.slot);
        let has_predecessor = slot.any(|it| it.node == Some(node.id) && !it.status.state.ended());
        let is_busy = unfit == Unfit::Former
            || has_predecessor
                && Some(&unfit)
                    == suitability::occupied(state, self.service, self.spec, node).as_ref();
        // A rebooted node may report its failed task before it counts as up.
        let session = seen
            .and_then(|it| it.nodes.get(&node.id))
            .map(|it| it.session);
        let is_down = state.is_down(node.id) && session != Some(SessionState::Opening);
        let until = stateful::awaited_until(state, self.spec, task, node).filter(|it| *it > now);
        // Other constraints in a new deploy are a planned change, unlike other labels on the node.
        let is_redeployed = is_own
            && self
                .own_bindings()
                .all(|it| it.2.service != self.service.id);
        let is_lost = is_down && until.is_none()
            || node.spec.availability.drains()
            || !self.suits(node) && !is_redeployed
            || unfit == Unfit::NetworkFault;
        let is_transient = is_busy
            || matches!(
                unfit,
                Unfit::NotUp | Unfit::DiskFault | Unfit::VolumeMoving(_) | Unfit::Driver(_)
            );
        let policy = self.policy();
        let gives_up = match policy {
            Policy::Wait => false,
            Policy::Empty => is_lost || !(is_transient || unfit == Unfit::NotActive && is_own),
        };
        if gives_up {
            return self.give_up(task);
        }
        let mut wait = Wait {
            volume: at.volume.clone(),
            node: Some(node.id),
            until: until.filter(|_| policy != Policy::Wait),
            ..Wait::default()
        };
        if is_busy {
            wait.reason = suitability::explain(&BTreeMap::from([(Unfit::Former, 1)]));
        } else {
            (wait.reason, wait.advice) = self.explain(at, &unfit);
        }
        Placement::Wait(wait)
    }

    /// Leaves data behind, but stays with the rest of it and with those that shared it.
    fn give_up(&self, task: &Task) -> Placement {
        let mut nodes = Vec::new();
        for (_, record, own) in self.own_bindings() {
            nodes.extend(record.usable(own.node).map(|_| own.node));
            let moved = record
                .users
                .values()
                .filter(|it| it.previous == Some(own.node));
            let moving = record.mounts.iter().filter(|((user, _), _)| {
                record.users.get(user).is_some_and(|it| it.node == own.node)
            });
            let others = moved.chain(moving.map(|(_, it)| &it.binding));
            nodes.extend(
                others
                    .filter(|it| it.exclusive && own.exclusive)
                    .map(|it| it.node),
            );
        }
        let mut nodes = nodes.into_iter().filter_map(|id| self.state.node(id));
        let fit = nodes.find(|it| self.unfit_on(task, it, false).is_none());
        fit.map_or(Placement::Anywhere, |it| Placement::Node(it.id))
    }

    fn explain(&self, at: &Located<'_>, unfit: &Unfit) -> (String, Vec<String>) {
        let (volume, node, host) = (&at.volume, at.node, &at.node.description.hostname);
        let data = if self.is_sticky() && !is_bind(volume) {
            format!("sticky volume {volume}")
        } else {
            described(volume)
        };
        let copy = self
            .state
            .volume(volume)
            .and_then(|it| it.copies.get(&node.id));
        let is_movable = !copy.is_some_and(|it| it.is_external());
        let (cause, advice) = match unfit {
            Unfit::NotUp if node.status.state == NodeState::Down => {
                ("it is down".to_owned(), self.alternatives(volume, node.id))
            }
            Unfit::NotActive if node.spec.availability != Availability::Pause => (
                "it is drained".to_owned(),
                vec![if is_movable {
                    format!("to move the volume: skep node drain --move-volumes {host}")
                } else {
                    format!("to end the drain: skep node update --availability active {host}")
                }],
            ),
            Unfit::Driver(plugin) => (
                unfit.text(),
                vec![format!("start the plugin {plugin} there")],
            ),
            Unfit::OtherDriver(_) => (
                unfit.text(),
                vec!["use another name, or remove that volume".to_owned()],
            ),
            Unfit::NotUp | Unfit::VolumeMoving(_) => (unfit.text(), Vec::new()),
            Unfit::SecondWriter(volume, writer) => {
                (unfit.text(), vec![super::end_second_writer(volume, writer)])
            }
            _ if !is_movable => (unfit.text(), self.alternatives(volume, node.id)),
            Unfit::Constraint(_) | Unfit::Platform(_) | Unfit::MaxPerNode(_) => {
                let to_move = format!(
                    "to move the volume: skep volume move {volume} --from {host} --to NODE"
                );
                (
                    unfit.text(),
                    [vec![to_move], self.alternatives(volume, node.id)].concat(),
                )
            }
            _ => (
                unfit.text(),
                vec![format!(
                    "to move the volume: skep volume move {volume} --from {host} --to NODE"
                )],
            ),
        };
        (
            format!("waiting for {host}, which has {data}: {cause}"),
            advice,
        )
    }

    /// Returns the ways to go on without the copy on `node`.
    fn alternatives(&self, volume: &str, node: NodeId) -> Vec<String> {
        let command = self.use_command(volume);
        let record = self.state.volume(volume);
        let spares = record.map(|record| self.newest_spares(record, node));
        let spares = spares
            .into_iter()
            .flatten()
            .filter(|_| !is_bind(volume))
            .map(|(node, copy)| {
                let kind = if copy.outdated {
                    "outdated copy"
                } else {
                    "copy"
                };
                let (host, node) = (self.state.host(node), self.state.node_reference(node));
                format!("to use the {kind} on {host}: {command} --node {node}")
            });
        let empty = if is_bind(volume) {
            format!("to go on with the directory that another node has: {command} --node NODE")
        } else {
            format!("to start with an empty volume: {command} --empty")
        };
        let restore = self.state.backup_settings().map(|_| {
            let is_alone = self.service.spec.mode.replicas() == Some(1);
            let subject = if is_alone {
                self.user.service.to_string()
            } else {
                self.user.to_string()
            };
            format!("to restore a backup: skep backup restore {subject} --node NODE")
        });
        let standby = standby_copy::promotable(self.state, volume).ok();
        let promote = standby
            .filter(|standby| standby.source == node)
            .map(|standby| {
                let host = self.state.host(standby.node);
                let command = standby_copy::command(self.state, standby, volume);
                format!("to use the standby copy on {host}: {command}")
            });
        let others = spares.chain(restore).chain([empty]);
        promote.into_iter().chain(others).collect()
    }

    /// Returns the newest copy that no user has, other than the one on `except`. If the records do not tell which that is,
    /// returns each that may be.
    fn newest_spares<'v>(
        &self,
        record: &'v Volume,
        except: NodeId,
    ) -> Vec<(NodeId, &'v VolumeCopy)> {
        let copies = record.copies.iter().map(|(node, copy)| (*node, copy));
        let mut spares: Vec<_> = copies
            .filter(|(node, copy)| {
                *node != except
                    && copy.presence > Presence::Expected
                    && record.users_on(*node).next().is_none()
            })
            .collect();
        spares.sort_by_key(|(_, copy)| (copy.outdated, Reverse(copy.last_use)));
        let Some(&best) = spares.first() else {
            return spares;
        };

        // The time of a copy's last use is lost with its node, so one that has joined again has none.
        let undated = spares
            .iter()
            .skip(1)
            .filter(|(_, copy)| copy.last_use.is_none());
        if !best.1.outdated || undated.clone().next().is_none() {
            return vec![best];
        }

        // The copy that the slot left last is the newest, unless a move has left another one since.
        let previous = record.users.get(&self.user).and_then(|own| own.previous);
        let left_last = spares.iter().find(|(node, _)| Some(*node) == previous);
        match left_last {
            Some(spare) if spares.iter().all(|(_, copy)| !copy.closed) => vec![*spare],
            _ => [best]
                .into_iter()
                .chain(undated.copied())
                .take(MAX_NAMED)
                .collect(),
        }
    }

    fn lost(&self, volume: String, node: NodeId) -> Wait {
        let record = self.state.volume(&volume);
        let is_left = record.is_some_and(|it| it.copies.contains_key(&node));
        let left = is_left.then(|| {
            let (host, node) = (self.state.host(node), self.state.node_reference(node));
            format!(
                "to use the outdated copy on {host}: {} --node {node}",
                self.use_command(&volume)
            )
        });
        let place = match self.state.node(node) {
            Some(node) => format!("is no longer on {}", node.description.hostname),
            None => "was on a node that has been removed".to_owned(),
        };
        Wait {
            reason: format!("the current copy of {} {place}", described(&volume)),
            advice: left
                .into_iter()
                .chain(self.alternatives(&volume, node))
                .collect(),
            volume,
            ..Wait::default()
        }
    }
}
