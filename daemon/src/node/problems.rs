//! Checks this machine while the daemon runs, and tells the managers of its problems.

use std::sync::Arc;
use std::time::{Duration, Instant};

use skep_proto::firewall::Firewall;
use skep_proto::host_problem::{HostProblem, HostProblems};
use skep_runtime::cgroup::GuardSettings;
use tokio::task::spawn_blocking;

use super::state::{Node, Phase};
use crate::check::problems;

/// The interval between checks. A change counts when two in a row agree, since a firewall's reload passes through other
/// states.
const INTERVAL: Duration = Duration::from_secs(1);
/// Creating namespaces is expensive, so a machine that cannot run containers is probed only once in this many checks.
const CONTAINERS_PERIOD: u64 = 10;
/// So is reading the firewall, which a machine without a problem does only once in this many checks.
const HEALTHY_PERIOD: u64 = 5;

/// A read of the firewall's input rules is followed by a pause of this many times its duration.
const FIREWALL_REST: u32 = 200;
/// A read may also have been slow because the machine is busy.
const MAX_FIREWALL_REST: Duration = Duration::from_secs(10);

/// The ports that the firewall closes. A deploy that follows a change of the rules should know of it, so they are read at
/// each check unless they are many.
#[derive(Default)]
struct FirewallWatch {
    filter: Firewall,
    rests_until: Option<Instant>,
}

impl FirewallWatch {
    async fn refresh(&mut self) {
        let start = Instant::now();
        if self.rests_until.is_some_and(|until| start < until) {
            return;
        }
        // Rules that cannot be read, as during a reload, leave what is known.
        if let Ok(Ok(filter)) = spawn_blocking(problems::closed_ports).await {
            self.filter = filter;
        }
        let rest = start.elapsed().saturating_mul(FIREWALL_REST);
        self.rests_until = start.checked_add(rest.min(MAX_FIREWALL_REST));
    }
}

impl Node {
    /// Finds out whether containers can start. Managers must know that before they assign a task.
    pub(super) async fn check_containers(&self) {
        let root = self.config.data_root.clone();
        if let Ok(found) = spawn_blocking(move || problems::of_containers(&root)).await {
            let mut all = self.problems.borrow().clone();
            all.remove(&HostProblem::Containers);
            all.extend(found.map(|reason| (HostProblem::Containers, reason)));
            self.set_problems(all);
        }
    }

    /// Keeps the problems current. Never returns.
    pub(crate) async fn watch_machine(self: Arc<Self>, guard: GuardSettings) {
        let memory = self.guard_memory(guard);
        let mut previous: Option<HostProblems> = None;
        let mut firewall = FirewallWatch::default();
        for round in 1..=u64::MAX {
            let is_healthy = previous.as_ref().is_some_and(HostProblems::is_empty)
                && self.problems.borrow().is_empty();
            let found = if is_healthy && !round.is_multiple_of(HEALTHY_PERIOD) {
                previous.clone()
            } else {
                let root = self.config.data_root.clone();
                let ports = self.cluster_ports().await;
                spawn_blocking(move || problems::changing(&root, ports))
                    .await
                    .ok()
            };
            let unable = self
                .problems
                .borrow()
                .get(&HostProblem::Containers)
                .cloned();
            if let Some(mut all) = found.clone().filter(|_| found == previous) {
                all.extend(
                    unable
                        .clone()
                        .map(|reason| (HostProblem::Containers, reason)),
                );
                self.set_problems(all);
            }
            previous = found;
            if unable.is_some() && round.is_multiple_of(CONTAINERS_PERIOD) {
                self.check_containers().await;
            }
            firewall.refresh().await;
            if let Some(worker) = self.phase.lock().await.worker() {
                worker.set_firewall(firewall.filter.clone());
                worker.set_problems(self.problems.borrow().clone());
                worker.set_memory_pressure(memory.borrow().clone());
            }
            skep_proto::tick::wait(INTERVAL).await;
        }
    }

    /// Returns the control and data path ports, if the cluster has other nodes.
    async fn cluster_ports(&self) -> Option<(u16, u16)> {
        let Phase::Active(active) = &*self.phase.lock().await else {
            return None;
        };
        let manager = active.manager.as_ref();
        let has_peers = manager.is_none_or(|manager| manager.state().nodes().nth(1).is_some());
        let data_path = active.worker.data_path_port().filter(|_| has_peers)?;
        Some((active.membership.listen.port(), data_path))
    }

    fn set_problems(&self, all: HostProblems) {
        let before = self.problems.send_replace(all.clone());
        for kind in HostProblem::ALL
            .iter()
            .filter(|kind| before.get(kind) != all.get(kind))
        {
            match all.get(kind) {
                Some(found) => tracing::warn!("{kind}: {found}; for the fix, run: skep check"),
                None => tracing::info!(problem = kind.name(), "a problem of this machine is gone"),
            }
        }
    }
}
