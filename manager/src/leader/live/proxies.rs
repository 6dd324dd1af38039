//! The reports of the proxies for routes.

use std::sync::Arc;

use skep_proto::ids::NodeId;

use super::LiveState;
use crate::routes::{ProxyReport, ProxyReports};

impl LiveState {
    pub(crate) fn proxies(&self) -> ProxyReports {
        self.inner().proxies.clone()
    }

    /// Changes the report of a node. If it `is_awaited`, a change wakes the planner.
    pub(crate) fn note_proxy(
        &self,
        node: NodeId,
        is_awaited: bool,
        change: impl FnOnce(&mut ProxyReport),
    ) {
        let mut inner = self.inner();
        let report = inner.proxies.nodes.entry(node).or_default();
        let old = report.clone();
        change(Arc::make_mut(report));
        let is_changed = old != *report;
        drop(inner);
        if is_changed && is_awaited {
            self.wake();
        }
    }

    pub(crate) fn keep_proxies(&self, is_kept: impl Fn(NodeId) -> bool) {
        self.inner().proxies.nodes.retain(|node, _| is_kept(*node));
    }
}
