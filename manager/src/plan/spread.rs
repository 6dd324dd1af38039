//! Candidate nodes for tasks with the same spec, in order of preference. Pure.
//!
//! Without spread preferences this is a single ranking. With them it is a tree: the first preference groups the nodes
//! by their value for its key, the next divides each group again, and a node is taken from the group with the fewest
//! tasks of the service. Nodes without a value form a group of their own.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use skep_proto::constraint::Key;
use skep_proto::ids::NodeId;
use skep_proto::node::Node;

/// Lower is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Rank {
    /// The service has failed often on this node recently.
    pub(super) fails: bool,
    /// Number of affinity preferences that the node does not meet.
    pub(super) unmet: usize,
    /// Number of tasks of the service on the node.
    pub(super) of_service: u32,
    /// The larger of the reserved CPU and memory fractions, in thousandths.
    pub(super) reserved: u64,
    /// Total number of tasks on the node.
    pub(super) tasks: u32,
    /// The node's id.
    pub(super) node: NodeId,
}

/// A node's position in the tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Leaf(usize);

/// Candidates, as a tree.
pub(super) struct Candidates {
    branches: Vec<Branch>,
}

#[derive(Default)]
struct Branch {
    parent: Option<usize>,
    /// Number of tasks of the service in this subtree.
    tasks: u32,
    by_value: BTreeMap<String, usize>,
    /// Children that may have a candidate, fewest tasks first.
    order: BTreeSet<(u32, usize)>,
    /// The candidates; only in a leaf.
    ranks: BinaryHeap<Reverse<Rank>>,
}

impl Candidates {
    pub(super) fn new() -> Self {
        Self {
            branches: vec![Branch::default()],
        }
    }

    /// Returns the leaf for `node` by its values for `keys`, and counts the `tasks` of the service that it already has.
    pub(super) fn hang(&mut self, keys: &[Key], node: &Node, tasks: u32) -> Leaf {
        let mut at = 0usize;
        for key in keys {
            let value = key.of(node).unwrap_or_default();
            let known = self
                .branches
                .get(at)
                .and_then(|it| it.by_value.get(value.as_ref()));
            at = match known.copied() {
                Some(child) => child,
                None => self.grow(at, value.into_owned()),
            };
        }
        if tasks > 0 {
            self.count(Leaf(at), tasks);
        }
        Leaf(at)
    }

    fn grow(&mut self, parent: usize, value: String) -> usize {
        let child = self.branches.len();
        self.branches.push(Branch {
            parent: Some(parent),
            ..Branch::default()
        });
        if let Some(branch) = self.branches.get_mut(parent) {
            branch.by_value.insert(value, child);
            branch.order.insert((0, child));
        }
        child
    }

    /// Adds `more` tasks of the service to a leaf and its ancestors.
    pub(super) fn count(&mut self, leaf: Leaf, more: u32) {
        let mut at = leaf.0;
        while let Some(branch) = self.branches.get_mut(at) {
            let before = branch.tasks;
            branch.tasks = before.saturating_add(more);
            let now = branch.tasks;
            let Some(parent) = branch.parent else { return };
            if let Some(above) = self.branches.get_mut(parent)
                && above.order.remove(&(before, at))
            {
                above.order.insert((now, at));
            }
            at = parent;
        }
    }

    /// Adds a node that can take a task.
    pub(super) fn offer(&mut self, leaf: Leaf, rank: Rank) {
        if let Some(branch) = self.branches.get_mut(leaf.0) {
            branch.ranks.push(Reverse(rank));
        }
    }

    /// Puts back a node that was taken but not used, restoring any branch that was dropped as empty.
    pub(super) fn put_back(&mut self, leaf: Leaf, rank: Rank) {
        self.offer(leaf, rank);
        let mut at = leaf.0;
        while let Some((parent, tasks)) = self
            .branches
            .get(at)
            .and_then(|branch| Some((branch.parent?, branch.tasks)))
        {
            if let Some(above) = self.branches.get_mut(parent) {
                above.order.insert((tasks, at));
            }
            at = parent;
        }
    }

    /// Removes and returns the best node.
    pub(super) fn take(&mut self) -> Option<(Leaf, Rank)> {
        self.take_below(0)
    }

    fn take_below(&mut self, at: usize) -> Option<(Leaf, Rank)> {
        let branch = self.branches.get_mut(at)?;
        if let Some(Reverse(rank)) = branch.ranks.pop() {
            return Some((Leaf(at), rank));
        }
        while let Some((tasks, child)) = self.branches.get(at)?.order.first().copied() {
            if let Some(found) = self.take_below(child) {
                return Some(found);
            }
            // An empty branch stays empty: a node that was taken is offered again immediately.
            self.branches.get_mut(at)?.order.remove(&(tasks, child));
        }
        None
    }
}
