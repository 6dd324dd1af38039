//! The costs to the cluster as a whole: its quorum, its leases, its images and its transfers of data. Pure.

use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::task::LEASE;
use skep_proto::unit::duration_text;

use super::{Effect, Kind, Review, listed};
use crate::plan::{Unresponsive, Voters, fence, moved_data, own_images, volume_home};
use crate::state::backups::Phase;
use crate::state::{State, Stop};

fn majority(count: usize) -> usize {
    (count / 2).saturating_add(1)
}

/// Says so if no majority of the voters is reachable without `node`.
pub(crate) fn lost_quorum(state: &State, voters: &Voters, node: NodeId) -> Option<String> {
    state.node(node)?.manager.as_ref()?;
    let left = voters
        .reachable
        .iter()
        .filter(|voter| **voter != node)
        .count();
    let needed = majority(voters.count);
    (left < needed).then(|| {
        format!(
            "{} is a manager: without it {left} of {} would be left, and the cluster needs {needed} for a quorum",
            state.host(node),
            voters.count
        )
    })
}

impl Review<'_> {
    pub(super) fn other_turns(&mut self) {
        if let Some(turn) = self
            .state
            .active_turn()
            .filter(|turn| turn.node != self.node.id)
        {
            let text = format!("{} has its maintenance turn", self.state.host(turn.node));
            self.add(Kind::Turn, Effect::Wait, text);
        }
        if let Some(drill) = self.state.drill_before(self.facts.conditions.now) {
            self.add(
                Kind::Turn,
                Effect::Wait,
                format!("a drill of {} is running", drill.target),
            );
        }
    }

    /// The withdrawal starts with the turn, so only that waits for it.
    pub(super) fn visitors(&mut self) {
        let own = self
            .state
            .departure()
            .filter(|turn| turn.node == self.node.id);
        let Some(turn) = own.filter(|_| self.state.route_settings().dns.directs_visitors()) else {
            return;
        };
        let withdrawal = self.state.published().withdrawal;
        let text = match withdrawal.filter(|withdrawal| withdrawal.is_for(turn)) {
            None => "its visitors are being directed to other nodes".to_owned(),
            Some(known) if known.ends > self.facts.conditions.now => {
                let wait = Duration::from_secs(known.ends.since(turn.requested).as_secs());
                format!(
                    "resolvers may still send visitors to it, until the TTL of its records ends {} after this request",
                    duration_text(wait)
                )
            }
            Some(_) => return,
        };
        self.add(Kind::Visitors, Effect::Wait, text);
    }

    /// A drain needs no turn, but hands no task over to a node that is about to stop.
    pub(super) fn rebooting_target(&mut self) {
        if let Some(other) = self
            .state
            .rebooting_node()
            .filter(|other| *other != self.node.id)
        {
            let text = format!(
                "{} has its maintenance turn, and tasks may stay here until that ends",
                self.state.host(other)
            );
            self.add(Kind::Turn, Effect::Warn, text);
        }
    }

    pub(super) fn quorum(&mut self) {
        let mut voters = self.facts.voters.clone();
        let votes = voters.reachable.contains(&self.node.id) || self.node.manages();
        // A daemon that has announced its stop still counts as reachable for a moment.
        let unresponsive = self.facts.conditions.unresponsive;
        voters.reachable.retain(|voter| {
            self.stays(*voter) && unresponsive.get(voter) != Some(&Unresponsive::Stopped)
        });

        if self.stop == Stop::Removal {
            if votes {
                self.quorum_after_removal(&voters);
            }
        } else if let Some(text) = lost_quorum(self.state, &voters, self.node.id) {
            // One or two managers can never spare one.
            let is_avoidable = voters.count > majority(voters.count);
            self.add(
                Kind::Quorum,
                if is_avoidable {
                    Effect::Wait
                } else {
                    Effect::Warn
                },
                text,
            );
            self.leases(None);
            self.witnesses();
        } else if self.stop == Stop::DaemonRestart {
            self.leases(Some(self.node.id));
        }
    }

    fn quorum_after_removal(&mut self, voters: &Voters) {
        let others = voters.count.saturating_sub(1);
        let left = voters.reachable.len();
        if others == 0 {
            let text = format!(
                "{} is the only manager; promote or add another first",
                self.host
            );
            self.add(Kind::Quorum, Effect::Forbid, text);
        } else if left < majority(others) {
            let is_transient = self
                .state
                .active_turn()
                .is_some_and(|turn| turn.node != self.node.id);
            let text = format!(
                "only {left} of the {others} other managers can be reached, which is no quorum; repair or demote the rest first"
            );
            self.add(
                Kind::Quorum,
                if is_transient {
                    Effect::Wait
                } else {
                    Effect::Forbid
                },
                text,
            );
        }
    }

    /// Names the fenced tasks that cannot renew their leases: those of one node, or all.
    fn leases(&mut self, only: Option<NodeId>) {
        let state = self.state;
        let fenced = state.tasks().filter(|task| {
            task.node
                .is_some_and(|node| only.is_none_or(|only| only == node))
                && volume_home::is_live(task)
                && fence::is_fenced(state, task)
        });
        let names = Vec::from_iter(fenced.map(|task| self.task_name(task)));
        if !names.is_empty() {
            let text = format!(
                "fenced tasks stop if {} is away for {LEASE:?}: {}",
                self.host,
                listed(&names)
            );
            self.add(Kind::Fencing, Effect::Warn, text);
        }
    }

    /// Names the tasks of other nodes whose leases too few nodes would be left to prolong without a leader.
    fn witnesses(&mut self) {
        let state = self.state;
        let all = state.witnesses().count();
        let left = state
            .witnesses()
            .filter(|node| node.id != self.node.id && !state.is_down(node.id))
            .count();
        let leased = state.tasks().filter(|task| {
            task.node
                .is_some_and(|node| node != self.node.id && !state.is_down(node))
                && volume_home::is_live(task)
                && fence::is_leased(state, task)
        });
        let names = Vec::from_iter(leased.map(|task| self.task_name(task)));
        if left.saturating_mul(2) < all && !names.is_empty() {
            let text = format!(
                "without {}, only {left} of {all} nodes would be up, so these tasks would lose their leases: {}",
                self.host,
                listed(&names)
            );
            self.add(Kind::Fencing, Effect::Wait, text);
        }
    }

    pub(super) fn images(&mut self) {
        let state = self.state;
        if state.nodes().all(|other| other.id == self.node.id) {
            return;
        }

        for (digest, users) in own_images::cluster_only(state) {
            let nodes = self.facts.liveness.nodes.iter();
            let holders = nodes
                .filter(|(node, live)| live.images.contains(&digest) && !state.is_down(**node));
            if !holders.map(|(node, _)| *node).eq([self.node.id]) {
                continue;
            }
            let users = users.iter().filter_map(|id| state.service(*id));
            let names = Vec::from_iter(users.map(|service| service.spec.name.clone()));
            // The leader is copying it to another node.
            let effect = if self.stop == Stop::Removal {
                Effect::Wait
            } else {
                Effect::Warn
            };
            self.add(
                Kind::Image,
                effect,
                format!(
                    "{} has the only copy of the image of {}",
                    self.host,
                    listed(&names)
                ),
            );
        }
    }

    pub(super) fn transfers(&mut self) {
        let state = self.state;
        let node = self.node.id;
        let mut running = Vec::new();
        for (service, record) in state.backup_records() {
            let mut parts = record.active.iter().flat_map(|run| &run.parts);
            if parts.any(|part| part.node == Some(node) && part.result.is_none()) {
                running.push(format!("a backup of {service}"));
            }
        }
        for restore in state.restores().values() {
            if restore.node == node && restore.phase != Phase::Ended {
                running.push(format!("a restore of {}", restore.service));
            }
        }
        for record in moved_data::all(state) {
            if record.phase.is_active() && [record.from, record.to].contains(&node) {
                running.push(format!("a move of volume {}", listed(&record.volumes)));
            }
        }

        // They need only the daemon, which a drain leaves running.
        let effect = if self.stop == Stop::Drain {
            Effect::Warn
        } else {
            Effect::Wait
        };
        for transfer in running {
            self.add(
                Kind::Transfer,
                effect,
                format!("{transfer} is in progress on {}", self.host),
            );
        }
    }
}
