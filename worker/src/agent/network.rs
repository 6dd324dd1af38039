//! Drives netd: programs each view, keeps the kernel repaired, and reports both to the managers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_netd::{Kernel, Limits, NetError};
use skep_proto::assignment::Assignment;
use skep_proto::backoff::Backoff;
use skep_proto::error::with_causes;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::network::{NetworkHealth, OVERLAY_MTU};
use skep_proto::spec::Protocol;
use skep_proto::time::WallTime;
use skep_proto::view::View;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::agent::task::{DriverDeps, TaskRuntime};

/// Retry delays after a view could not be fully programmed.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));
/// After a view that took this long, the next one is delayed if it is waiting already.
const SLOW_VIEW: Duration = Duration::from_millis(50);
const MAX_VIEW_PAUSE: Duration = Duration::from_millis(750);
/// Minimum interval between two reports of repairs. Each is a Raft entry, and another program may undo every repair.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// How long a node must stay unreachable before it is reported.
const UNREACHABLE_AFTER: Duration = Duration::from_millis(500);
/// The number of repairs that one report names.
const MAX_NAMED: usize = 3;
/// Supervisors that are asked for their sockets at once, so that one that hangs does not delay the others.
const CONCURRENT_RESUMES: usize = 32;

/// Returns the published port that cannot be opened, if that is the failure.
fn taken_port(failure: &NetError) -> Option<(Protocol, u16)> {
    let (NetError::PortTaken { port, protocol, .. } | NetError::PortLimit { port, protocol, .. }) =
        failure
    else {
        return None;
    };
    let protocol = if *protocol == "udp" {
        Protocol::Udp
    } else {
        Protocol::Tcp
    };
    Some((protocol, *port))
}

/// Detaches the tasks that a previous daemon attached, except those in `with_container`.
pub(super) async fn detach_leftovers<E: TaskRuntime, K: Kernel>(
    tools: &DriverDeps<E, K>,
    with_container: &BTreeSet<TaskId>,
) {
    for task in tools.netd.attached().await {
        if !task.is_standalone()
            && !with_container.contains(&task)
            && let Err(error) = tools.netd.detach(task).await
        {
            tracing::warn!(task.id = %task, error = with_causes(&error), "cannot detach a leftover task from its networks");
        }
    }
}

/// Gives netd the DNS sockets that the supervisors kept open, with the queries that arrived while no daemon ran.
pub(super) async fn resume_dns<E: TaskRuntime, K: Kernel>(tools: &DriverDeps<E, K>) {
    let resume = |task| async move {
        match tools.exec.held(task).await {
            Ok(sockets) => tools.netd.reuse_dns_sockets(task, sockets),
            Err(error) => tracing::debug!(task.id = %task, %error, "no DNS sockets to reuse"),
        }
    };
    let tasks = futures_util::stream::iter(tools.netd.attached().await);
    futures_util::StreamExt::for_each_concurrent(tasks, CONCURRENT_RESUMES, resume).await;
}

/// Programs the kernel to match the latest view and reports the applied revisions.
pub(super) async fn program_views<E: TaskRuntime, K: Kernel>(
    tools: Arc<DriverDeps<E, K>>,
    me: NodeId,
    mut views: watch::Receiver<Option<Arc<View>>>,
) {
    let (mut pause, mut backoff) = (None, BACKOFF);
    loop {
        let retry = async {
            match pause {
                Some(pause) => tokio::time::sleep(pause).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            changed = views.changed() => {
                if changed.is_err() {
                    return;
                }
                (pause, backoff) = (None, BACKOFF);
            }
            () = retry => {}
        }
        let Some(view) = views.borrow_and_update().clone() else {
            continue;
        };
        let begin = Instant::now();
        let acks = tools.netd.apply(me, view).await;
        for failure in &acks.failures {
            tracing::warn!(error = with_causes(failure), "cannot program a network");
        }
        tools
            .outbox
            .taken_ports(acks.failures.iter().filter_map(taken_port).collect());
        // Before the status of the first task, so that its peers can reach it once it runs.
        tools.outbox.wireguard_keys(tools.netd.wireguard_keys());
        tools.outbox.networks(acks.revisions);
        pause = (!acks.failures.is_empty()).then(|| backoff.next_delay());
        // A view costs a transaction in every container. While views keep coming, collect more changes in each.
        let took = begin.elapsed();
        if took >= SLOW_VIEW && views.has_changed().unwrap_or(false) {
            tokio::time::sleep(took.saturating_mul(3).min(MAX_VIEW_PAUSE)).await;
        }
    }
}

/// Returns what netd must leave as it is under this assignment.
pub(super) fn limits(assignment: &Assignment) -> Limits {
    let tasks = assignment.tasks.values();
    let self_managed = tasks.filter(|task| task.spec.container.privileges.may_configure_network());
    Limits {
        self_managed: self_managed.map(|task| task.id).collect(),
    }
}

/// Keeps new connections away from the nodes that this one cannot reach.
pub(super) async fn watch_peers<E: TaskRuntime, K: Kernel>(tools: Arc<DriverDeps<E, K>>) {
    tools.netd.watch_peers().await;
}

/// Limits the reports of unreachable nodes, each of which is a Raft entry.
struct UnreachableReport {
    sampled: BTreeSet<NodeId>,
    next_sample: Instant,
    next_report: Instant,
}

impl UnreachableReport {
    fn new(now: Instant) -> Self {
        Self {
            sampled: BTreeSet::new(),
            next_sample: now,
            next_report: now,
        }
    }

    /// Sets `reported` to the nodes that were unreachable in two samples in a row, unless it changed recently.
    fn update(&mut self, now: Instant, unreachable: BTreeSet<NodeId>, reported: &mut Vec<NodeId>) {
        if now < self.next_sample {
            return;
        }
        let lasting: Vec<NodeId> = self.sampled.intersection(&unreachable).copied().collect();
        (self.sampled, self.next_sample) = (unreachable, now + UNREACHABLE_AFTER);
        if lasting != *reported && now >= self.next_report {
            (*reported, self.next_report) = (lasting, now + REPORT_INTERVAL);
        }
    }
}

/// Repairs the node's network whenever something else changes it.
pub(super) async fn repair<E: TaskRuntime, K: Kernel>(tools: Arc<DriverDeps<E, K>>) {
    let mut health = NetworkHealth::default();
    let (mut unreported, mut next_report, mut failures) = (Vec::new(), Instant::now(), Vec::new());
    let mut unreachable = UnreachableReport::new(Instant::now());
    loop {
        let changes = tools.netd.changes().await;
        let repairs = tools.netd.repair(changes).await;
        for repair in &repairs.repaired {
            tracing::warn!(
                repair,
                "repaired the network after something else changed it"
            );
        }
        let failed: Vec<String> = repairs
            .failures
            .iter()
            .map(|error| with_causes(error))
            .collect();
        for error in failed.iter().filter(|error| !failures.contains(*error)) {
            tracing::warn!(error, "cannot repair the network; retrying");
        }
        failures = failed;
        unreported.extend(repairs.repaired);
        if !unreported.is_empty() && Instant::now() >= next_report {
            (health.repaired, health.repaired_at) = (summary(&unreported), WallTime::now());
            unreported.clear();
            next_report = Instant::now() + REPORT_INTERVAL;
        }
        health.fault = repairs.fault.unwrap_or_default();
        let mtu = repairs.mtu.and_then(|mtu| u16::try_from(mtu).ok());
        health.mtu = mtu.filter(|mtu| *mtu < OVERLAY_MTU);
        health.wireguard = tools.netd.has_wireguard().await;
        health.keys = tools.netd.wireguard_keys();
        unreachable.update(
            Instant::now(),
            tools.netd.unreachable_peers(),
            &mut health.unreachable,
        );
        tools.outbox.network_health(&health);
    }
}

fn summary(repairs: &[String]) -> String {
    match repairs.split_at_checked(MAX_NAMED) {
        Some((named, rest @ [_, ..])) => format!("{}; and {} more", named.join("; "), rest.len()),
        _ => repairs.join("; "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_loss_is_reported_and_not_too_often() {
        let (start, peer) = (Instant::now(), NodeId::new(2));
        let (mut report, mut reported) = (UnreachableReport::new(start), Vec::new());
        for (millis, is_unreachable, is_reported) in [
            (0, true, false),
            (100, true, false),
            (1000, false, false),
            (2000, true, false),
            (3000, true, true),
            (4000, false, true),
            (8000, false, false),
        ] {
            let unreachable = is_unreachable.then_some(peer).into_iter().collect();
            report.update(
                start + Duration::from_millis(millis),
                unreachable,
                &mut reported,
            );
            assert_eq!(reported == [peer], is_reported, "after {millis} ms");
        }
    }
}
