//! What managers need to know about a named volume as one copy among several, and what they may do with it.
//!
//! `uses.json` notes when each slot last started on the volume. Managers that were restored from an older backup learn
//! from it which copy is current.

use std::fs;
use std::sync::Arc;

use skep_proto::assignment::Assignment;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::task::Slot;
use skep_proto::validate;
use tokio::sync::watch;

use super::driver::BackingMount;
use super::error::IoContext;
use super::moving::Stage;
use super::record::{self, VolumeDir};
use super::uses::{LastUse, Uses};
use super::{VolumeError, Volumes, fill};
use skep_fs::cleanup;

const FILE: &str = "uses.json";

/// This node's membership in a cluster.
#[derive(Clone, Debug)]
pub(super) struct Membership {
    node: NodeId,
    assignment: watch::Receiver<Option<Arc<Assignment>>>,
}

/// The state of a named volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CopyDetails {
    /// Its data is on a share or a disk, or with a plugin whose scope is global.
    pub(crate) shared: bool,
    pub(crate) plugin: Option<String>,
    /// It binds a directory on one of this node's own file systems.
    pub(crate) local_directory: bool,
    pub(crate) empty: bool,
    /// It is the source of a move.
    pub(crate) closed: bool,
    pub(crate) moved_in: bool,
    /// The last move that has verified it.
    pub(crate) last_move: Option<u64>,
    /// Each with its task, if that has not stopped.
    pub(crate) uses: Vec<(LastUse, Option<TaskId>)>,
    /// The log index at which it was outdated, unless a slot has started on it since.
    pub(crate) outdated_at: Option<u64>,
    /// The node that noted the uses, if this machine is another one now.
    pub(crate) former_node: Option<NodeId>,
}

impl VolumeDir {
    /// A damaged file only means that this node cannot correct restored managers.
    pub(super) fn stored_uses(&self) -> Uses {
        let stored = fs::read(self.root.join(FILE)).ok();
        stored
            .and_then(|bytes| serde_json::from_slice::<Uses>(&bytes).ok())
            .filter(|uses| uses.volume.as_ref().is_none_or(|name| *name == self.name))
            .unwrap_or_default()
    }

    fn store_uses(&self, mut uses: Uses) -> Result<(), VolumeError> {
        uses.volume = Some(self.name.clone());
        self.write_json(FILE, &uses)
    }

    /// Whether managers have said that its users went on with another copy.
    pub(super) fn is_outdated(&self) -> bool {
        self.stored_uses().outdated_at().is_some()
    }

    /// Whether it is the source of a move that has closed it to tasks.
    pub(super) fn is_closed(&self) -> bool {
        let stage = self.marker().ok().flatten().map(|marker| marker.stage);
        matches!(stage, Some(Stage::Sealed | Stage::Retired))
    }

    /// Whether a move has brought it here. A later move away that was aborted replaces that marker, so it counts too.
    pub(super) fn was_moved_in(&self) -> bool {
        let stage = self.marker().ok().flatten().map(|marker| marker.stage);
        matches!(stage, Some(Stage::Installed | Stage::Reopened))
    }

    /// The content of a share is not looked at: its server may hang.
    fn is_shared_or_empty(&self) -> (bool, bool) {
        let shared = self.read().is_ok_and(|it| !it.is_plain());
        (
            shared,
            !shared
                && self.read().is_ok()
                && fill::is_empty(&self.content()).unwrap_or(false)
                && !self.has_lost_content(),
        )
    }
}

impl Volumes {
    /// Starts to note which slots use the volumes.
    pub(crate) fn join(&self, node: NodeId, assignment: watch::Receiver<Option<Arc<Assignment>>>) {
        *self.0.membership.lock() = Some(Membership { node, assignment });
    }

    /// Returns this node's ID, which is known before its first assignment.
    pub(crate) fn node(&self) -> Option<NodeId> {
        let membership = self.0.membership.lock();
        membership.as_ref().map(|it| it.node)
    }

    pub(super) fn membership(&self) -> Option<(NodeId, Arc<Assignment>)> {
        let membership = self.0.membership.lock().clone()?;
        let assignment = membership.assignment.borrow().clone()?;
        Some((membership.node, assignment))
    }

    /// Notes that a task is about to start on a volume, whose lock is held. A full disk does not keep it from starting.
    pub(super) fn note_use(&self, dir: &VolumeDir, task: TaskId) {
        let Some((node, assignment)) = self.membership() else {
            return;
        };
        let Some((service, Slot::Replica(slot))) = assignment
            .tasks
            .get(&task)
            .map(|it| (&it.service_name, it.slot))
        else {
            return;
        };
        let mut stored = dir.stored_uses();
        stored.note_start(node, service, slot, task, assignment.generation.index);
        if let Err(error) = dir.store_uses(stored) {
            tracing::warn!(volume = dir.name, %error, "cannot note the use of a volume");
        }
    }

    /// Notes that a copy is outdated at a log index, for managers that are restored from an earlier backup. A failure
    /// only loses that protection. Blocks.
    pub(crate) fn note_outdated(&self, name: &str, index: u64) {
        let Some(node) = self.node() else {
            return;
        };
        let noted = self.locked(name, |dir| {
            let mut uses = dir.stored_uses();
            uses.note_outdated(node, index);
            dir.store_uses(uses)
        });
        if let Err(error) = noted {
            tracing::warn!(volume = name, %error, "cannot note that a copy is outdated");
        }
    }

    /// Notes that a copy is current for a slot, for the managers that this machine joins later. Blocks.
    pub(crate) fn note_current(&self, current: &skep_proto::wire::CurrentCopy) {
        let Some(node) = self.node() else {
            return;
        };
        let noted = self.locked(&current.name, |dir| {
            let mut uses = dir.stored_uses();
            uses.note_current(node, &current.service, current.slot, current.index);
            dir.store_uses(uses)
        });
        if let Err(error) = noted {
            tracing::warn!(volume = current.name, %error, "cannot note that a copy is current");
        }
    }

    /// Returns the state of a named volume, or `None` if there is none. Blocks, but takes no lock.
    pub(crate) fn copy_details(&self, name: &str) -> Option<CopyDetails> {
        let dir = self.place(name);
        validate::volume_name("VOLUME", name).ok()?;
        let record = match self.describe(&dir) {
            Err(VolumeError::Unknown(_)) => return None,
            record => record.ok(),
        };
        let plugin = record.as_ref().and_then(|it| it.plugin.as_ref());
        let backing = record.as_ref().filter(|_| plugin.is_none());
        let backing = backing.and_then(|it| BackingMount::of(&it.options));
        let stage = dir.marker().ok().flatten().map(|it| it.stage);
        let node = self.node();
        let stored = node.map(|_| dir.stored_uses()).unwrap_or_default();
        let former_node = stored.former_node(node);
        let outdated_at = stored.outdated_at();
        let uses = stored.uses.into_iter().map(|it| {
            let runs = dir.is_used_by(&it.task) && !self.stopped().contains(&it.task);
            let task = it.task.parse().ok().filter(|_| runs);
            (it, task)
        });
        let (shared, empty) = match plugin {
            Some(plugin) => (plugin.global, plugin.fresh && !plugin.global),
            None => dir.is_shared_or_empty(),
        };
        Some(CopyDetails {
            shared,
            plugin: plugin.and(record.as_ref()).map(|it| it.driver().to_owned()),
            local_directory: backing.is_some_and(|it| it.is_local_directory()),
            empty,
            closed: matches!(stage, Some(Stage::Sealed | Stage::Retired)),
            moved_in: stage == Some(Stage::Installed),
            last_move: dir.last_move(),
            uses: uses.collect(),
            outdated_at,
            former_node,
        })
    }

    /// Fails if a container uses a volume, other than that of a task which has stopped.
    pub(super) fn check_unused(&self, dir: &VolumeDir) -> Result<(), VolumeError> {
        let assignment = self.membership().map(|it| it.1).unwrap_or_default();
        let is_task = |id: &String| {
            id.parse()
                .is_ok_and(|id: TaskId| assignment.tasks.contains_key(&id))
        };
        let mut users = dir.used_by()?;
        users.retain(|id, _| !(is_task(id) && self.stopped().contains(id)));
        if users.is_empty() || dir.is_retired() {
            return Ok(());
        }
        Err(VolumeError::InUse {
            name: dir.name.clone(),
            users: users.into_values().collect::<Vec<_>>().join(", "),
        })
    }

    /// Renames a volume that has local content, and returns whether it now has the new name. Idempotent: what a task
    /// has created under the old name since then stays. Blocks.
    pub(crate) fn rename_copy(&self, name: &str, new_name: &str) -> Result<bool, VolumeError> {
        validate::volume_name("VOLUME", new_name)?;
        self.locked(name, |dir| {
            let target = self.place(new_name);
            if target.root.exists() || !dir.root.exists() {
                return Ok(true);
            }
            dir.check_not_moving()?;
            // Even an empty volume is not new while its last task may still write to it.
            self.check_unused(dir)?;
            if dir.is_shared_or_empty() != (false, false) {
                return Ok(false);
            }
            self.rename(dir, &target).map(|()| true)
        })
    }

    /// Renames a volume that no running container uses, and whose lock is held.
    pub(super) fn rename(&self, dir: &VolumeDir, target: &VolumeDir) -> Result<(), VolumeError> {
        fs::rename(&dir.root, &target.root).doing("rename the volume", &dir.root)?;
        self.0.candidates.add_users_of(target);
        record::sync_directory(&self.0.root)?;
        // The uses count under no other name, but would again if the copy got its former name back.
        if let Err(error) = fs::remove_file(target.root.join(FILE))
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(volume = %target.name, %error, "cannot remove the uses of a renamed copy");
        }
        // Stopped tasks mount the old name, so they do not keep this one from being removed.
        let mut users = target.used_by()?.into_keys();
        users.try_for_each(|task| target.forget_user(&task))
    }

    /// Admits tasks to a volume that a move has closed, and forgets that it was outdated. Blocks.
    pub(crate) fn reopen_copy(&self, name: &str) -> Result<(), VolumeError> {
        self.locked(name, |dir| {
            dir.read()?;
            match dir.marker()?.map(|it| it.stage) {
                Some(Stage::Sealed | Stage::Retired) => dir.unmark()?,
                _ => dir.check_not_moving()?,
            }

            let mut stored = dir.stored_uses();
            if stored.outdated_at.take().is_some()
                && let Err(error) = dir.store_uses(stored)
            {
                tracing::warn!(volume = name, %error, "cannot note that a copy is current");
            }
            Ok(())
        })
    }

    /// Like [`Self::remove`], but a stopped task in the history does not keep the volume. Blocks.
    pub(crate) fn remove_copy(&self, name: &str) -> Result<(), VolumeError> {
        self.locked(name, |dir| {
            self.look_up(dir)?;
            if !dir.is_retired() {
                dir.check_not_moving()?;
            }
            self.check_unused(dir)?;
            cleanup::start(vec![self.set_aside(dir)?], record::clear);
            Ok(())
        })
    }
}
