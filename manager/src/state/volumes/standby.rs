//! The records of standby copies. Pure.
//!
//! A standby copy is not among the copies of its volumes: its node does not list it, so no task, prune or choice finds it. Its
//! volumes and its two nodes never change. Another record takes its place instead.

use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::time::{ClusterTime, WallTime};

use super::{Presence, VolumeEdit};
use crate::state::{ApplyError, State};

/// The volumes that some tasks mount together, as a second node keeps them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Standby {
    /// The log index at which it was created.
    pub id: u64,
    /// Ascending.
    pub volumes: Vec<String>,
    /// The node with the current data.
    pub source: NodeId,
    /// The node with the copy.
    pub node: NodeId,
    /// What the leader does with it.
    pub phase: StandbyPhase,
    /// The last refresh that is known to be complete. The node may have a later one.
    pub capture: Option<StandbyCapture>,
    /// Why the refreshes since then, or its promotion, have failed.
    pub failure: Option<StandbyFailure>,
}

/// The phases of a standby copy. None is entered twice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StandbyPhase {
    /// It is refreshed, and can be promoted.
    Active,
    /// Its node is the current one of its users, whose tasks wait until it has become a volume.
    Promoting,
    /// Its nodes clean up.
    Ending,
}

/// What a standby copy has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StandbyCapture {
    /// When the leader asked for the capture, so the copy has all earlier writes.
    pub at: ClusterTime,
    /// The same by the leader's wall clock.
    pub wall: WallTime,
    /// Identifies the directories on the source. Other ones must not overwrite the copy.
    pub origin: u64,
    /// How long the refresh took. It is zero for the first, which sends everything.
    pub duration: Duration,
}

/// A failed call for a standby copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StandbyFailure {
    /// For users.
    pub message: String,
    /// The copy's node has lacked the space for it.
    pub is_full: bool,
}

/// A change to the record of a standby copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StandbyChange {
    /// A refresh is complete.
    Refreshed(StandbyCapture),
    /// A refresh or the installation has failed.
    Failed(StandbyFailure),
    /// Makes its node the current one. It is refused if the source has come or gone since the decision.
    Promote {
        /// Whether the source was down or removed.
        is_source_away: bool,
    },
    /// Ends a promotion.
    Installed {
        /// False if the node does not have the copy.
        was_found: bool,
    },
    /// It is no longer needed.
    End,
    /// Its nodes have cleaned up.
    Forget,
}

impl Standby {
    /// Whether it has this volume.
    pub fn has(&self, name: &str) -> bool {
        self.volumes.iter().any(|own| own == name)
    }

    pub(crate) fn is_of(&self, source: NodeId, volumes: &[String]) -> bool {
        self.source == source && self.volumes == volumes
    }
}

impl StandbyCapture {
    /// Returns the greater age of the two clocks: cluster time stands still without a leader, and a wall clock may be set back.
    pub(crate) fn age(self, now: ClusterTime, wall: WallTime) -> Duration {
        let by_wall = wall.unix_millis().saturating_sub(self.wall.unix_millis());
        now.since(self.at).max(Duration::from_millis(by_wall))
    }
}

impl State {
    /// Returns all standby copies, oldest first.
    pub fn standbys(&self) -> impl Iterator<Item = &Standby> {
        let settings = self.volume_settings().into_iter();
        settings.flat_map(|settings| settings.standbys.values())
    }

    pub(crate) fn standby(&self, id: u64) -> Option<&Standby> {
        self.volume_settings()?.standbys.get(&id)
    }

    /// Returns the standby copy that is about to become a node's copy of a volume.
    pub(crate) fn promotion_into(&self, node: NodeId, name: &str) -> Option<&Standby> {
        self.standbys().find(|standby| {
            standby.phase == StandbyPhase::Promoting && standby.node == node && standby.has(name)
        })
    }

    /// Whether a node is down, or has been removed.
    pub(crate) fn is_away(&self, node: NodeId) -> bool {
        self.node(node).is_none() || self.is_down(node)
    }

    /// Whether the source of a standby copy has, or had last, the current data of a writer.
    pub(crate) fn follows_current(&self, standby: &Standby) -> bool {
        let mut volumes = standby.volumes.iter().filter_map(|name| self.volume(name));
        volumes.any(|volume| volume.has_writer(standby.source))
    }

    pub(super) fn create_standby(
        &mut self,
        volumes: &[String],
        source: NodeId,
        node: NodeId,
    ) -> Result<(), ApplyError> {
        let id = self.applied();
        let is_same = |other: &Standby| {
            other.phase == StandbyPhase::Active
                && other.node == node
                && other.is_of(source, volumes)
        };
        if self
            .standbys()
            .any(|other| other.id == id || is_same(other))
        {
            let object = format!("the standby copy on node {}", self.host(node));
            return Err(ApplyError::Exists { object });
        }

        let standby = Standby {
            id,
            volumes: volumes.to_vec(),
            source,
            node,
            phase: StandbyPhase::Active,
            capture: None,
            failure: None,
        };
        self.edit_volume_settings(|settings| drop(settings.standbys.insert(id, standby)));
        Ok(())
    }

    pub(super) fn change_standby(
        &mut self,
        id: u64,
        change: &StandbyChange,
    ) -> Result<(), ApplyError> {
        use StandbyPhase::{Active, Ending, Promoting};

        let object = format!("standby copy {id}");
        let Some(mut standby) = self.standby(id).cloned() else {
            return Err(ApplyError::Missing { object });
        };
        match (change, standby.phase) {
            (StandbyChange::Refreshed(capture), Active) => {
                standby.capture = Some(*capture);
                standby.failure = None;
            }
            (StandbyChange::Failed(failure), Active | Promoting) => {
                standby.failure = Some(failure.clone());
            }
            (StandbyChange::Promote { is_source_away }, Active)
                if *is_source_away == self.is_away(standby.source)
                    && self.can_promote(&standby) =>
            {
                for name in &standby.volumes {
                    self.edit_volume(name, |edit| edit.promote(&standby));
                }
                standby.phase = Promoting;
                standby.failure = None;
            }
            (StandbyChange::Installed { was_found }, Promoting) => {
                for name in &standby.volumes {
                    self.edit_volume(name, |edit| edit.end_promotion(&standby, *was_found));
                }
                standby.phase = Ending;
            }
            (StandbyChange::End, Active) => standby.phase = Ending,
            (StandbyChange::End, Promoting) if self.node(standby.node).is_none() => {
                standby.phase = Ending;
            }
            (StandbyChange::Forget, Ending) => {
                self.edit_volume_settings(|settings| drop(settings.standbys.remove(&id)));
                return Ok(());
            }
            _ => {
                return Err(ApplyError::Stale {
                    object,
                    made_from: id,
                    current: self.applied(),
                });
            }
        }
        self.edit_volume_settings(|settings| drop(settings.standbys.insert(id, standby)));
        Ok(())
    }

    /// Repeats what another entry may have changed since the promotion was decided.
    fn can_promote(&self, standby: &Standby) -> bool {
        let moves = self
            .cluster()
            .map_or(&[][..], |cluster| &cluster.volume_moves);
        let is_free = |name: &String| {
            let volume = self.volume(name);
            volume.is_none_or(|volume| volume.is_idle(self, standby.node))
                && !moves
                    .iter()
                    .any(|record| record.phase.is_active() && record.has(name))
        };
        standby.capture.is_some()
            && self.node(standby.node).is_some()
            && self.follows_current(standby)
            && standby.volumes.iter().all(is_free)
    }
}

impl VolumeEdit<'_> {
    fn promote(&mut self, standby: &Standby) {
        let users = self.volume.users_on(standby.source);
        let users = Vec::from_iter(users.map(|(user, _)| user.clone()));
        self.hold_for_install(standby.node, &users, standby.id);
    }

    fn end_promotion(&mut self, standby: &Standby, was_found: bool) {
        let node = standby.node;
        if was_found {
            return self.release_installed(node, standby.id, "promoted");
        }

        // Its users must wait for a choice, and start neither on an empty volume nor on an older copy of that node.
        let copy = self.volume.copies.get_mut(&node);
        let Some(copy) = copy.filter(|copy| copy.set_aside == Some(standby.id)) else {
            return;
        };
        if copy.presence == Presence::Expected {
            return self.lose_copy(node, true);
        }
        copy.set_aside = None;
        copy.outdated = true;
        copy.checked = None;
        // A late report of a task that was placed for the promotion must not make that copy current.
        for binding in self
            .volume
            .users
            .values_mut()
            .filter(|binding| binding.node == node)
        {
            binding.generation = self.state.applied();
        }
        self.event(node, "lost", &[]);
        self.stop_tasks_on(node, true);
    }
}
