//! The DNS provider and the floating address of the worlds with routes. Both are slow, and often fail.
//!
//! 45. The records never lose their last address. Once the faults have ended, they and the floating address lead only to
//!     nodes that are up, and the TTL of each address is stored.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use skep_manager::state::{RecordOwner, State};
use skep_manager::testing::{ErrorKind, Output, RecordReport, RecordTarget};
use skep_proto::ids::NodeId;
use skep_proto::node::NodeState;

use super::World;
use super::calls::{Response, failure};
use crate::check::Check;

/// The provider ignores `--dns-ttl`.
const TTL: Duration = Duration::from_secs(300);

/// What visitors find.
#[derive(Default)]
pub(super) struct Outside {
    records: BTreeSet<IpAddr>,
    holder: Option<NodeId>,
    /// How often either has changed.
    pub changes: usize,
    pub ignores_changes: bool,
}

/// The settings of a world. Those with an odd seed are at the previous feature level.
pub(super) fn settings(seed: u64) -> &'static [(&'static str, &'static str)] {
    match seed % 4 {
        0 => &[
            ("floating-address", "203.0.113.99"),
            ("floating-hook", "/hook"),
        ],
        2 => &[
            ("dns-provider", "exec"),
            ("dns-domain", "test"),
            ("dns-records", "on"),
        ],
        _ => &[],
    }
}

impl World {
    /// A call writes only after its leader has confirmed the quorum.
    fn may_write(&self, number: u64) -> bool {
        self.state(number).published() == self.newest.published()
    }

    pub(super) fn sync_records(&mut self, number: u64, target: &RecordTarget) -> Response {
        if self.rng.in_thousand(500) {
            return None;
        }
        if self.rng.in_thousand(100) || !self.may_write(number) {
            return Some(Ok(Output::Records(RecordReport {
                error: Some("refused".into()),
                ..RecordReport::default()
            })));
        }
        if target.addresses.is_empty() {
            self.note(45, Err("the records lose their last address".into()));
        }
        let outside = &mut self.routing.outside;
        if !(outside.ignores_changes && outside.changes > 0) {
            outside.changes += usize::from(outside.records != target.addresses);
            outside.records.clone_from(&target.addresses);
        }
        let names = target
            .names
            .iter()
            .map(|name| (name.clone(), RecordOwner::Cluster));
        let ttls = outside.records.iter().map(|address| (*address, TTL));
        Some(Ok(Output::Records(RecordReport {
            owners: names.collect(),
            ttls: ttls.collect(),
            error: None,
        })))
    }

    pub(super) fn move_address(&mut self, number: u64, holder: NodeId) -> Response {
        if self.rng.in_thousand(500) {
            return None;
        }
        if self.rng.in_thousand(100) || !self.may_write(number) {
            return failure(ErrorKind::Other, "refused");
        }
        let outside = &mut self.routing.outside;
        outside.changes += usize::from(outside.holder.replace(holder) != Some(holder));
        Some(Ok(Output::PhaseDone))
    }

    pub(super) fn visitors_are_served(&self, state: &State) -> Check {
        let outside = &self.routing.outside;
        let published = state.published();
        if !published.addresses.keys().eq(&outside.records) || published.holder != outside.holder {
            return Err(format!(
                "visitors find {:?} and {:?} instead of {published:?}",
                outside.records, outside.holder
            ));
        }
        let mut records = outside.records.iter();
        if let Some(address) = records.find(|address| !published.knows_ttl(**address, TTL)) {
            return Err(format!("the TTL of {address} is not stored"));
        }
        let is_up = |id: &&NodeId| {
            state
                .node(**id)
                .is_some_and(|node| node.status.state == NodeState::Up)
        };
        let mut nodes = published.addresses.values().chain(&published.holder);
        match nodes.find(|id| !is_up(id)) {
            Some(node) => Err(format!("visitors are sent to node {node}, which is not up")),
            None => Ok(()),
        }
    }
}
