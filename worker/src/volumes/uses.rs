//! What a node notes about the uses of a copy, and what that means for a prune.

use serde::{Deserialize, Serialize};
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::wire::{self, CopyStatus, VolumeLoss};

/// Slots that are noted; those that used it longest ago go first.
const MAX_USES: usize = 1024;

/// The content of `uses.json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Uses {
    /// Log indexes mean nothing in another cluster, in which this machine is another node.
    node: String,
    /// The volume's name at that time. The uses of a copy end when it is renamed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) volume: Option<String>,
    pub(super) uses: Vec<LastUse>,
    /// The log index at which managers said that the copy is outdated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) outdated_at: Option<u64>,
}

/// The last task of a slot that started on a volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct LastUse {
    pub(crate) service: String,
    pub(crate) slot: u32,
    /// The log index of the node's assignment at that time.
    pub(crate) index: u64,
    /// Empty if the copy became current while the slot had no task.
    pub(super) task: String,
}

/// Returns the name that a volume had before it was set aside. Only a user removes such a copy, and no prune.
pub(super) fn original_name(name: &str) -> Option<&str> {
    let (original, number) = name.rsplit_once(".outdated-")?;
    number.parse::<u64>().is_ok().then_some(original)
}

impl Uses {
    /// Returns the log index at which the copy was outdated, unless a slot has started on it since.
    pub fn outdated_at(&self) -> Option<u64> {
        self.outdated_at
            .filter(|at| self.uses.iter().all(|last| last.index < *at))
    }

    /// Returns the node that noted the uses, if the machine is not that node any more.
    pub fn former_node(&self, node: Option<NodeId>) -> Option<NodeId> {
        self.node.parse().ok().filter(|noted| Some(*noted) != node)
    }

    /// Returns the service, the slot and the log index of each last start.
    pub fn starts(&self) -> impl Iterator<Item = (&str, u32, u64)> {
        self.uses
            .iter()
            .map(|last| (&*last.service, last.slot, last.index))
    }

    /// Drops what was noted as another node.
    fn continue_as(&mut self, node: NodeId) {
        let node = node.to_string();
        if self.node != node {
            *self = Self {
                node,
                ..Self::default()
            };
        }
    }

    /// Notes that a task starts under the assignment with the log index `index`.
    pub fn note_start(&mut self, node: NodeId, service: &str, slot: u32, task: TaskId, index: u64) {
        self.continue_as(node);
        self.push(service, slot, task.to_string(), index);
    }

    /// Notes that a move or a user made the copy current for a slot at the log index `index`, unless the slot has started since.
    pub fn note_current(&mut self, node: NodeId, service: &str, slot: u32, index: u64) {
        self.continue_as(node);
        if !self
            .starts()
            .any(|last| (last.0, last.1) == (service, slot) && last.2 >= index)
        {
            self.push(service, slot, String::new(), index);
        }
    }

    fn push(&mut self, service: &str, slot: u32, task: String, index: u64) {
        let uses = &mut self.uses;
        uses.retain(|last| (&*last.service, last.slot) != (service, slot));
        uses.drain(..uses.len().saturating_sub(MAX_USES - 1));
        uses.push(LastUse {
            service: service.to_owned(),
            slot,
            index,
            task,
        });
    }

    /// Notes that the copy is outdated at a log index.
    pub fn note_outdated(&mut self, node: NodeId, index: u64) {
        self.continue_as(node);
        self.outdated_at = Some(index);
    }

    /// Returns what keeps a prune from removing the copy `name`, which no container uses.
    ///
    /// `copy` is the leader's record, if it has one and has responded. `was_moved` says that a move has verified that its
    /// target has all that this copy has.
    pub fn prune_obstacles(
        &self,
        name: &str,
        node: Option<NodeId>,
        copy: Option<&wire::VolumeCopy>,
        was_moved: bool,
    ) -> Vec<String> {
        if let Some(original) = original_name(name) {
            return vec![format!("earlier data of {original}")];
        }
        let earlier_data = || vec![format!("earlier data of {name}")];

        let Some(copy) = copy else {
            if was_moved {
                return Vec::new();
            }
            if self.uses.is_empty() && self.outdated_at().is_some() {
                return earlier_data();
            }
            let slots = self
                .starts()
                .map(|(service, slot, _)| format!("{service}.{slot}"));
            return slots.collect();
        };

        let users = copy
            .users
            .iter()
            .filter(|user| user.on_loss() != VolumeLoss::Unspecified);
        let users: Vec<String> = users.map(|user| user.name.clone()).collect();
        match copy.status() {
            CopyStatus::Shared => Vec::new(),
            CopyStatus::Current if !users.is_empty() => users,
            _ if copy.fallback => earlier_data(),
            CopyStatus::Outdated if !was_moved => earlier_data(),
            // The managers may not have asked about it yet, or be those of another cluster.
            CopyStatus::Unused if self.former_node(node).is_some() => earlier_data(),
            _ => Vec::new(),
        }
    }
}
