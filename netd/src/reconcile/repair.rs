//! Compares the kernel with what netd programmed, and repairs the differences.
//!
//! Two netlink sockets receive the notifications of all namespaces and say which ones to check. A pass runs at least
//! once a second, checks those and one more in turn, and holds netd's lock. After a change, it pauses for 19 times its own duration, up
//! to a second. Once each namespace has had its turn without a change, the passes and the turns slow down.
//!
//! Links, addresses, routes and neighbours are compared as lists of idempotent steps against a snapshot. nftables
//! tables are read back and compared by chains, map elements, and a fingerprint in the comment of each rule. A table
//! that differs is replaced in full, and the flows that started without NAT meanwhile are deleted.

mod pass;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use skep_proto::error::with_causes;
use skep_proto::ids::TaskId;

use super::repair::pass::Pass;
use super::{Inner, Netd};
use crate::error::NetError;
use crate::kernel::{Changes, Kernel};
use crate::metrics::metrics;
use crate::names::{Ns, task_ns};
use crate::plan::Underlay;

/// The longest time between two passes, unless the node is at rest.
const INTERVAL: Duration = Duration::from_secs(1);
/// The same at rest. A notification still starts a pass at once.
const REST_INTERVAL: Duration = Duration::from_secs(3);
/// At rest, a namespace has its turn only in one of this many passes. The turns are the largest cost of an idle node, and
/// find only the few changes of which the kernel does not notify.
const REST_PERIOD: usize = 10;
/// A turn reads the entries of a network, so that period is counted once for each this many remote addresses, up to a limit.
/// With more than one period, a change brings no quicker turns.
const ADDRESSES_PER_PERIOD: usize = 32;
const MAX_REST_PERIODS: usize = 6;
/// The node's namespace is checked at least once in this many turns, and in each turn at rest.
const HOST_PERIOD: u64 = 5;
/// How long repairs must keep failing before the node reports a fault. Another program may be in mid-change.
const FAULT_AFTER: Duration = Duration::from_secs(2);

/// What netd must leave as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Tasks that may configure their own interfaces and routes.
    pub self_managed: BTreeSet<TaskId>,
}

/// The result of one pass.
#[derive(Debug, Default)]
pub struct Repairs {
    /// One line for each repaired object.
    pub repaired: Vec<String>,
    /// The repairs that failed; the next pass tries them again.
    pub failures: Vec<NetError>,
    /// Why the node or one of its networks has stayed broken. A single task's namespace does not count.
    pub fault: Option<String>,
    /// The largest overlay MTU that the node's underlay allows, if it is known.
    pub mtu: Option<u32>,
}

/// The state between passes.
#[derive(Default)]
pub(crate) struct Checks {
    /// The namespaces to check next.
    pending: BTreeSet<Ns>,
    /// Namespaces whose desired state changed since their last check, so a difference in their links is no damage.
    outdated: BTreeSet<Ns>,
    /// Networks with entries that the standby process has learned. They are outdated once the view is current.
    learned: BTreeSet<Ns>,
    /// The namespace that was last checked in turn.
    cursor: Option<Ns>,
    /// The repairs of the node's rules and sysctls that have not succeeded yet.
    unfinished: Vec<String>,
    /// The networks do not follow the last change of the underlay yet.
    underlay_changed: bool,
    turns: u64,
    /// The passes since the last turn.
    skipped_turns: usize,
    /// The passes since the last change or failure.
    quiet_passes: usize,
    /// Each namespace has had its turn since then.
    is_at_rest: bool,
    /// The pause before the next pass, which keeps a busy node from checking all the time.
    pause: Duration,
    failing_since: Option<Instant>,
    pub(crate) fault: Option<String>,
}

impl Checks {
    /// Schedules these namespaces and the node's, because their desired state changed.
    pub(crate) fn expect_changes(&mut self, namespaces: impl Iterator<Item = Ns>) {
        self.outdated.extend(namespaces.chain([Ns::Host]));
    }

    /// Adds the namespaces that are due, and forgets those that are not in `all`. The largest network has `addresses` on
    /// other nodes.
    fn schedule(&mut self, changes: Changes, all: &BTreeSet<Ns>, addresses: usize) {
        self.pending.extend(changes.namespaces);
        self.pending.extend(self.outdated.iter().cloned());
        if changes.all {
            self.pending.clone_from(all);
        }
        self.pending.retain(|ns| all.contains(ns));
        self.outdated.retain(|ns| all.contains(ns));

        self.quiet_passes = if self.pending.is_empty() {
            self.quiet_passes.wrapping_add(1)
        } else {
            0
        };
        self.is_at_rest = self.quiet_passes > all.len();
        let periods = (addresses / ADDRESSES_PER_PERIOD).clamp(1, MAX_REST_PERIODS);
        self.skipped_turns += 1;
        if (self.is_at_rest || periods > 1) && self.skipped_turns < REST_PERIOD * periods {
            return;
        }
        self.skipped_turns = 0;

        let next = all.iter().find(|ns| Some(*ns) > self.cursor.as_ref());
        self.cursor = next.or(all.first()).cloned();
        self.pending.extend(self.cursor.clone());
        self.turns = self.turns.wrapping_add(1);
        if self.is_at_rest || self.turns.is_multiple_of(HOST_PERIOD) {
            self.pending.insert(Ns::Host);
        }
    }

    fn note_failure(&mut self, failure: Option<&NetError>) {
        self.failing_since = failure.map(|_| self.failing_since.unwrap_or_else(Instant::now));
        let lasts = self
            .failing_since
            .is_some_and(|since| since.elapsed() >= FAULT_AFTER);
        self.fault = failure.filter(|_| lasts).map(|error| with_causes(error));
    }
}

impl Inner {
    pub(crate) fn set_underlay(&mut self, underlay: Underlay) {
        if underlay.egress_mtu() != self.underlay.egress_mtu()
            || underlay.has_ipv6() != self.underlay.has_ipv6()
        {
            self.expect_new_interfaces();
        }
        self.underlay = underlay;
    }

    /// Schedules the interfaces of all tasks, which the next passes give their new MTU or IPv6.
    pub(crate) fn expect_new_interfaces(&mut self) {
        self.checks
            .expect_changes(self.tasks.keys().map(|task| task_ns(&task.to_string())));
    }
}

impl<K: Kernel> Netd<K> {
    /// Sets what later changes must leave as it is.
    pub fn set_limits(&self, limits: Limits) {
        self.limits.send_replace(limits);
    }

    /// Waits until the kernel reports a change or a periodic check is due. Pass the result to [`Self::repair`].
    pub async fn changes(&self) -> Changes {
        let (pause, is_at_rest) = {
            let inner = self.inner.lock().await;
            // The passes also rotate WireGuard's keys, and their caller reports the unreachable peers.
            let has_work =
                inner.encryption.mesh().is_some() || !self.unreachable.borrow().is_empty();
            (inner.checks.pause, inner.checks.is_at_rest && !has_work)
        };
        let interval = if is_at_rest { REST_INTERVAL } else { INTERVAL };
        let timeout = if pause.is_zero() {
            skep_proto::tick::next(interval) - tokio::time::Instant::now()
        } else {
            tokio::time::sleep(pause).await;
            INTERVAL.saturating_sub(pause)
        };
        match self.kernel.changes(timeout).await {
            Ok(changes) => changes,
            Err(error) => {
                tracing::warn!(error = with_causes(&error), "checking all networks instead");
                tokio::time::sleep(INTERVAL).await;
                Changes {
                    all: true,
                    ..Changes::default()
                }
            }
        }
    }

    /// Checks the changed namespaces and repairs them. Does nothing before the first view.
    pub async fn repair(&self, changes: Changes) -> Repairs {
        self.expire_probe().await;
        let mut inner = self.inner.lock().await;
        let Some(current) = self.view.borrow().clone() else {
            return Repairs::default();
        };
        let (begin, limits) = (Instant::now(), self.limits.borrow().clone());
        if self.contact.has_caught_up() {
            let checks = &mut inner.checks;
            checks.outdated.append(&mut checks.learned);
        }
        let mut repairs = Pass::new(self, &mut inner, &current, &limits)
            .run(changes)
            .await;
        self.update_encryption_report(&inner, &current.view, current.me);
        inner.checks.pause = if inner.checks.quiet_passes > 0 {
            Duration::ZERO
        } else {
            begin.elapsed().saturating_mul(19).min(INTERVAL)
        };
        repairs.fault.clone_from(&inner.checks.fault);
        repairs.mtu = inner
            .address
            .and_then(|own| inner.underlay.overlay_mtu(own));
        metrics().repairs.inc_by(repairs.repaired.len() as u64);
        metrics().failures.inc_by(repairs.failures.len() as u64);
        metrics().fault.set(i64::from(repairs.fault.is_some()));
        repairs
    }
}

#[cfg(test)]
mod tests {
    use crate::reconcile::repair::*;

    #[test]
    fn a_change_in_a_large_network_brings_no_check_of_other_namespaces() {
        let all = BTreeSet::from([Ns::Host, task_ns("a"), task_ns("b")]);
        let mut checks = Checks::default();
        let changed = BTreeSet::from([task_ns("b")]);
        for pass in 1..=60 {
            let changes = Changes {
                namespaces: changed.clone(),
                ..Changes::default()
            };
            checks.schedule(changes, &all, 200);
            assert_eq!(checks.pending == changed, pass < 60);
        }
    }

    #[test]
    fn turns_slow_down_at_rest_and_visit_each_namespace_after_a_change() {
        let all = BTreeSet::from([Ns::Host, task_ns("a"), task_ns("b")]);
        let mut checks = Checks::default();
        let mut pass = |changed: Option<Ns>| {
            let changes = Changes {
                namespaces: changed.into_iter().collect(),
                ..Changes::default()
            };
            checks.schedule(changes, &all, 8);
            std::mem::take(&mut checks.pending)
        };

        assert_eq!((0..104).filter(|_| !pass(None).is_empty()).count(), 13);
        assert!(pass(Some(task_ns("a"))).contains(&task_ns("a")));
        assert_eq!(BTreeSet::from_iter((0..3).flat_map(|_| pass(None))), all);
    }
}
