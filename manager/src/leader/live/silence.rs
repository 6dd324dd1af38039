//! Which nodes are silent, and which of those their peers still reach.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use skep_proto::ids::NodeId;
use skep_proto::time::ClusterTime;

use super::{LiveState, Reach, STALLED_AFTER};
use crate::plan::{self, Unresponsive, UnresponsiveNodes};

impl LiveState {
    /// Returns the nodes that would not start a new task at `now`.
    pub(crate) fn unresponsive(&self, now: Instant) -> UnresponsiveNodes {
        let inner = self.inner();
        let nodes = inner.nodes.iter();
        nodes
            .filter_map(|(node, entry)| Some((*node, entry.unresponsive(now)?)))
            .collect()
    }

    /// `instant` and `now` are the same moment.
    pub(crate) fn last_heard(&self, instant: Instant, now: ClusterTime) -> plan::LastHeard {
        let inner = self.inner();
        let times = inner.nodes.iter().map(|(node, entry)| {
            let silence = instant.saturating_duration_since(entry.heard_at);
            let uptime = now.since(ClusterTime::ZERO);
            (
                *node,
                ClusterTime::ZERO.after(uptime.saturating_sub(silence)),
            )
        });
        plan::LastHeard(times.collect())
    }

    /// Returns why one node would not start a new task at `now`, if so.
    pub(crate) fn why_unresponsive(&self, node: NodeId, now: Instant) -> Option<Unresponsive> {
        self.inner().nodes.get(&node)?.unresponsive(now)
    }

    /// Sets the nodes that each heartbeat's response asks about.
    pub(crate) fn ask_about(&self, silent: &[NodeId]) {
        let mut inner = self.inner();
        if *inner.silent != *silent {
            inner.silent = silent.into();
            inner.reached.retain(|node, _| silent.contains(node));
        }
    }

    pub(crate) fn silent_nodes(&self) -> Arc<[NodeId]> {
        Arc::clone(&self.inner().silent)
    }

    /// Records that a peer reaches the containers of `nodes`. That holds for half of the time `full`, which is several heartbeats.
    /// It also gets the beacons of those in `confirmed`.
    pub(crate) fn reached(
        &self,
        nodes: &[NodeId],
        confirmed: &[NodeId],
        now: Instant,
        full: Duration,
    ) {
        let mut inner = self.inner();
        let mut is_news = false;
        for node in nodes {
            if !inner.silent.contains(node) {
                continue;
            }
            let before = inner.reached.remove(node).filter(|reach| reach.until > now);
            let confirmed = match &before {
                Some(before) if !confirmed.contains(node) => before.confirmed,
                _ => now,
            };
            let reach = Reach {
                until: now + full / 2,
                confirmed,
                is_stalled: now.saturating_duration_since(confirmed) >= STALLED_AFTER,
            };
            is_news |= before.is_none_or(|before| before.is_stalled != reach.is_stalled);
            inner.reached.insert(*node, reach);
        }
        drop(inner);
        if is_news {
            self.wake();
        }
    }

    /// Returns the silent nodes whose containers a peer reaches at `now`.
    pub(crate) fn reached_nodes(&self, now: Instant) -> BTreeSet<NodeId> {
        let inner = self.inner();
        let current = inner.reached.iter().filter(|(_, reach)| reach.until > now);
        current.map(|(node, _)| *node).collect()
    }

    /// Returns the silent nodes whose kernel answers, but where a task has exited or all processes hang.
    pub(crate) fn stalled_nodes(&self) -> BTreeSet<NodeId> {
        let inner = self.inner();
        let stalled = inner.reached.iter().filter(|(_, reach)| reach.is_stalled);
        stalled.map(|(node, _)| *node).collect()
    }
}
