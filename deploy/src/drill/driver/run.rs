//! Runs one drill: starts the probes, starts the drill, watches until the cluster has recovered, and ends the drill.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::BoxFuture;
use skep_client::{Client, rpc};
use skep_machine::probe::ProbeTiming;
use skep_proto::drill::{Drill, DrillKind, MAX_LEASE, START_DELAY};
use skep_proto::ids::{DrillId, NodeId};
use skep_proto::node::{Node, NodeState};
use skep_proto::wire::{self, WireId};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::census;
use super::host::DrillHost;
use super::options::DrillOptions;
use super::prober::{Progress, probe_all};
use super::request::{begin, drill_request, lease, plan};
use super::targets::TargetSelector;
use crate::clock::{Clock, millis, rfc3339};
use crate::drill::audit::{Audit, Findings, Kept};
use crate::drill::census::Census;
use crate::drill::report::{DrillInfo, Report, Verdict};
use crate::drill::requests::Requests;
use crate::drill::watch::{DrillSnapshot, ServiceSnapshot, Stage, Watch};
use crate::query;

/// Exit code: the drill exceeded its budget.
pub const OVER_BUDGET: u8 = 1;
/// Exit code: the drill was not started.
pub const REFUSED: u8 = 15;

/// Services are asked so long before it begins.
const WARM_UP: Duration = Duration::from_secs(1);
/// The time in which a reachable node accepts a drill.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(8);
/// A manager's stream is abandoned after this much silence.
const IDLE_TIMEOUT: Duration = Duration::from_millis(700);
/// The time allowed to open the snapshot stream, including an election.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between polls for the leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The delay before retrying a call that reached no manager.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The shortest pause between two censuses.
const MIN_CENSUS_INTERVAL: Duration = Duration::from_millis(200);
/// The capacity of the queues of results that are not yet counted.
const QUEUE_CAPACITY: usize = 4096;

/// Watches a running drill.
struct Watcher<'a> {
    client: &'a Client,
    host: &'a dyn DrillHost,
    clock: Clock,
    drill: Drill,
    watch: Watch,
    requests: Requests,
    progress: mpsc::Receiver<Progress>,
    audit: Audit,
    names: BTreeMap<NodeId, String>,
    stage: Stage,
}

/// How watching ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// The drill was watched to its end.
    Seen,
    /// The node could not inject the fault; nothing was changed.
    Refused,
    /// The user asked to stop.
    Interrupted,
}

/// Runs the drill and returns its report.
///
/// # Errors
/// Fails if the drill is not started; nothing is changed then.
pub fn run_drill<'a>(
    client: &'a Client,
    host: &'a Arc<dyn DrillHost>,
    wanted: &'a DrillOptions,
) -> BoxFuture<'a, anyhow::Result<(Report, Ending)>> {
    Box::pin(run(client, host, wanted))
}

/// Returns the exit code of a drill that was started.
pub fn exit_code(report: &Report, ending: Ending) -> u8 {
    match (report.verdict, ending) {
        (_, Ending::Refused) => REFUSED,
        (Verdict::Passed, _) => 0,
        (Verdict::Failed, _) => OVER_BUDGET,
    }
}

async fn run(
    client: &Client,
    host: &Arc<dyn DrillHost>,
    wanted: &DrillOptions,
) -> anyhow::Result<(Report, Ending)> {
    let (kind, measure) = (wanted.kind.effect(wanted.lasts), &wanted.measure);
    let is_reboot = wanted.kind.is_reboot(wanted.lasts);
    let mut message = drill_request(client, wanted.params()).await?;
    let plan = plan(client, &message).await?;
    if plan.refusals.is_empty() {
        // Pin the planned target, even if the manager chose it.
        message.target = chosen(kind, &plan)?;
    }
    let nodes = query::nodes(client).await?;
    let nodes: Vec<Node> = nodes.into_iter().map(|(node, _)| node).collect();
    let selector = TargetSelector {
        kind,
        plan: &plan,
        nodes: &nodes,
        host: &**host,
    };
    let targets = match measure.no_probe || !plan.refusals.is_empty() {
        true => Vec::new(),
        false => selector.targets(client, &measure.probe).await?,
    };
    let names: BTreeMap<NodeId, String> = nodes
        .into_iter()
        .map(|node| (node.id, node.description.hostname))
        .collect();
    let leader = name(&names, leader(client).await?);
    let clock = Clock::new();
    let (results, requests) = mpsc::channel(QUEUE_CAPACITY);
    let (rate, within) = (measure.rate, measure.probe_timeout);
    let timing = ProbeTiming { rate, within };
    let probers = probe_all(client, host, &targets, timing, clock, &results).await?;
    if !probers.is_empty() {
        tokio::time::sleep(WARM_UP).await;
    }
    let audit = Audit::new(
        census::before(client, &plan).await?,
        !measure.probe.is_empty(),
    );
    let stopping = audit.longest_grace().saturating_mul(is_reboot.into());
    let watched = lease(wanted.lasts.saturating_add(stopping), measure.max_recovery);
    // A lease that is too long without the monitor time stays so, and is refused.
    let monitored = watched.saturating_add(audit.longest_monitor());
    message.lease_ms = millis(monitored.min(MAX_LEASE).max(watched));
    let drill = begin(client, &message).await?;
    let mut watcher = Watcher {
        client,
        host: &**host,
        clock,
        watch: Watch::new(kind, millis(START_DELAY), &leader)
            .of_reboot(is_reboot)
            .of_pause(drill.kind.is_pause(drill.lasts)),
        requests: Requests::new(targets.iter().map(|target| target.name.clone())),
        progress: requests,
        audit: audit.keeping(kept_tasks(&drill)),
        names,
        stage: Stage::Asked,
        drill,
    };
    let target = &watcher.drill.target;
    host.notice(&format!(
        "drill {} of {target} is begun: {}",
        wanted.kind.name(wanted.lasts),
        watcher.drill.id
    ));
    let ending = watcher.until_back(watched, measure.max_recovery).await;
    if ending == Ending::Seen {
        watcher.drain(within).await;
    }
    drop((probers, results));
    let report = watcher.end(wanted, ending).await?;
    Ok((report, ending))
}

fn kept_tasks(drill: &Drill) -> Option<Kept> {
    match drill.kind.effect(drill.lasts) {
        DrillKind::RestartDaemon => Some(Kept::All(drill.node)),
        _ => (drill.kind.is_pause(drill.lasts)).then_some(Kept::UnlessMoved(drill.node)),
    }
}

/// Returns the ID of the plan's target, to name in the request.
fn chosen(kind: DrillKind, plan: &wire::DrillPlan) -> anyhow::Result<Option<String>> {
    use skep_proto::drill::DrillKind;
    use skep_proto::ids::TaskId;
    Ok(match (kind, &plan.task) {
        (DrillKind::Leader, _) => None,
        (DrillKind::Task, Some(task)) => Some(wire::id::<TaskId>(task, "task")?.to_string()),
        _ => Some(wire::id::<NodeId>(&plan.node, "node")?.to_string()),
    })
}

/// Returns the current leader.
async fn leader(client: &Client) -> anyhow::Result<NodeId> {
    let cluster = client.query(rpc::GET_CLUSTER).await?;
    let leader = cluster.leader.context("the response has no leader")?;
    Ok(wire::id(&leader, "leader")?)
}

impl Watcher<'_> {
    /// Watches until the cluster is back to its previous state, or clearly will not be.
    async fn until_back(&mut self, lease: Duration, max_recovery: Duration) -> Ending {
        let start = tokio::time::Instant::now();
        let (unrecovered, accepts) = (start + lease, start + ACCEPT_TIMEOUT);
        let unverified = unrecovered + self.audit.longest_monitor();
        let (sender, mut events) = mpsc::channel(QUEUE_CAPACITY);
        let mut hearing = JoinSet::new();
        let client = || self.client.clone();
        hearing.spawn(watch_leader(client(), self.clock, sender.clone()));
        hearing.spawn(watch_snapshots(
            client(),
            self.drill.id,
            self.clock,
            sender.clone(),
        ));
        let mut censuses = Some(take_censuses(client(), self.clock, sender));
        let mut interrupted = self.host.interrupted();
        loop {
            let unheard = self.watch.stage() == Stage::Asked;
            let over = self.watch.refused().is_some() || self.watch.ended();
            if self.watch.never() {
                return Ending::Refused;
            }
            if over {
                return Ending::Seen;
            }
            if let Some(findings) = self.findings(max_recovery) {
                if findings.reasons.is_empty() {
                    self.host
                        .notice("the cluster is back to its previous state");
                }
                self.watch.audited(findings);
                return Ending::Seen;
            }
            // Not earlier: they would slow down the recovery that is measured.
            if let Some(censuses) = censuses.take_if(|_| self.watch.stage() >= Stage::Recovered) {
                hearing.spawn(censuses);
            }
            let back = self.watch.stage() == Stage::Back;
            tokio::select! {
                () = &mut interrupted => return Ending::Interrupted,
                () = tokio::time::sleep_until(unrecovered), if !back => return Ending::Seen,
                () = tokio::time::sleep_until(unverified), if back => {
                    self.watch.audited(self.audit.unfinished(&self.requests, self.clock.now()));
                    return Ending::Seen;
                }
                () = tokio::time::sleep_until(accepts), if unheard => return Ending::Seen,
                Some(progress) = self.progress.recv() => self.count(progress),
                Some(events) = events.recv() => match events {
                    WatchEvent::Snapshot(at, snapshot) => self.see(*snapshot, at),
                    WatchEvent::Census(at, census) => self.audit.see(census, at),
                    WatchEvent::Leads(at, leader) => {
                        self.watch.led_by(&name(&self.names, leader), at);
                    }
                },
            }
        }
    }

    /// Waits until every request that is in flight now is answered or lost.
    async fn drain(&mut self, timeout: Duration) {
        let (now, until) = (
            self.clock.now(),
            tokio::time::Instant::now() + timeout + WARM_UP,
        );
        while self.requests.settled() < now
            && let Ok(Some(progress)) = tokio::time::timeout_at(until, self.progress.recv()).await
        {
            self.count(progress);
        }
    }

    fn count(&mut self, progress: Progress) {
        match progress {
            Progress::Ended(sample, settled) => {
                self.requests.take(&sample);
                self.requests.settle(sample.endpoint, settled);
            }
            Progress::Stopped(target) => self.requests.stop(target),
        }
    }

    /// The comparison with the cluster before the fault, once it has a result.
    fn findings(&self, max_recovery: Duration) -> Option<Findings> {
        let returned = self
            .watch
            .returned_at()
            .filter(|_| self.watch.stage() == Stage::Back)?;
        let deadline = self.watch.failed_at()?.saturating_add(millis(max_recovery));
        self.audit.findings(&self.requests, returned, deadline)
    }

    fn see(&mut self, message: wire::DrillPicture, at: u64) {
        match convert_snapshot(message, at, &self.names) {
            Ok(snapshot) => self.watch.see(snapshot),
            Err(error) => self
                .host
                .notice(&format!("cannot read a drill snapshot: {error:#}")),
        }
        let stage = self.watch.stage();
        if stage != self.stage {
            self.stage = stage;
            let word = match stage {
                Stage::Asked => return,
                Stage::Accepted => "the node has accepted the drill",
                Stage::Detected => "the failure is detected",
                Stage::Recovered => {
                    "all tasks run again, and service discovery is up to date on all nodes"
                }
                Stage::Back => "the fault is undone; comparing the cluster with its state before",
            };
            self.host.notice(word);
        }
    }

    /// Ends the drill in the cluster and returns the report.
    async fn end(self, wanted: &DrillOptions, ending: Ending) -> anyhow::Result<Report> {
        let drill = &self.drill;
        let headline = DrillInfo {
            id: drill.id.to_string(),
            kind: drill.kind.name(drill.lasts),
            target: drill.target.clone(),
            by: drill.by.clone(),
            begun: rfc3339(drill.begun),
        };
        let budget = wanted.measure.budget();
        let kind = wanted.kind.effect(wanted.lasts);
        let mut report = Report::new(headline, kind, budget, &self.watch, &self.requests);
        if ending == Ending::Interrupted {
            report.verdict = Verdict::Failed;
            report.reasons.insert(0, "it was interrupted".to_owned());
        }
        let message = wire::EndDrillRequest {
            reference: Some(drill.id.to_string()),
            verdict: match ending {
                Ending::Seen | Ending::Refused => report.verdict.word().to_owned(),
                Ending::Interrupted => "stopped".to_owned(),
            },
            report: report.kept(),
            ..Default::default()
        };
        let ended = self.client.call(rpc::END_DRILL, &message);
        if ending == Ending::Interrupted && kind.cuts() && !wanted.kind.is_reboot(wanted.lasts) {
            self.host.notice(&format!(
                "{} reconnects by itself, at most {:?} after the fault started",
                drill.target, drill.lasts
            ));
        }
        if let Err(error) = ended.await {
            // The report is printed anyway, and the drill ends when its lease expires.
            self.host
                .notice(&format!("cannot save the report in the cluster: {error:#}"));
        }
        Ok(report)
    }
}

/// An observation made during a drill.
enum WatchEvent {
    /// A snapshot, with its arrival time.
    Snapshot(u64, Box<wire::DrillPicture>),
    /// The leader known to this node at this time.
    Leads(u64, NodeId),
    /// What ran at this time.
    Census(u64, Census),
}

/// Lists the whole cluster again and again, for at most a fifth of the time.
async fn take_censuses(client: Client, clock: Clock, events: mpsc::Sender<WatchEvent>) {
    loop {
        let at = clock.now();
        // While no leader answers there is no census, and so no verdict of success.
        if let Ok(census) = census::now(&client).await
            && events.send(WatchEvent::Census(at, census)).await.is_err()
        {
            return;
        }
        let took = Duration::from_millis(clock.now().saturating_sub(at));
        tokio::time::sleep((took * 4).clamp(MIN_CENSUS_INTERVAL, OPEN_TIMEOUT)).await;
    }
}

/// Streams snapshots and reconnects as needed: the manager that sends them may be the one that is cut off.
async fn watch_snapshots(
    client: Client,
    drill: DrillId,
    clock: Clock,
    events: mpsc::Sender<WatchEvent>,
) {
    loop {
        let message = wire::WatchDrillRequest {
            id: drill.to_bytes(),
        };
        let opened = tokio::time::timeout(
            OPEN_TIMEOUT,
            client.once().stream(rpc::WATCH_DRILL, &message),
        )
        .await;
        if let Ok(Ok(mut stream)) = opened {
            while let Ok(Ok(Some(snapshot))) =
                tokio::time::timeout(IDLE_TIMEOUT, stream.message()).await
            {
                let snapshot = WatchEvent::Snapshot(clock.now(), Box::new(snapshot));
                if events.send(snapshot).await.is_err() {
                    return;
                }
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Polls the local node for the leader that it knows.
async fn watch_leader(client: Client, clock: Clock, events: mpsc::Sender<WatchEvent>) {
    let mut looks = tokio::time::interval(LEADER_POLL_INTERVAL);
    looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        looks.tick().await;
        let status = client.query(rpc::STATUS).await;
        let at = clock.now();
        let leader = status.ok().and_then(|status| status.leader);
        let Some(Ok(leader)) = leader.map(|bytes| wire::id::<NodeId>(&bytes, "leader")) else {
            continue;
        };
        if events.send(WatchEvent::Leads(at, leader)).await.is_err() {
            return;
        }
    }
}

/// Converts a snapshot from its wire format.
fn convert_snapshot(
    from: wire::DrillPicture,
    arrived: u64,
    names: &BTreeMap<NodeId, String>,
) -> anyhow::Result<DrillSnapshot> {
    let drill = Drill::try_from(from.drill.context("the snapshot has no drill")?)?;
    let leader = wire::id::<NodeId>(&from.leader, "leader")?;
    let services = from.services.into_iter().map(|it| ServiceSnapshot {
        name: it.name,
        running: it.running,
        desired: it.desired,
    });
    Ok(DrillSnapshot {
        arrived,
        made: from.at_ms,
        leader: name(names, leader),
        obeyed: drill.obeyed,
        ended: drill.end.is_some(),
        node_up: from.node_state == NodeState::Up.to_string(),
        node_present: from.node_present,
        task_ended: from.task_ended,
        services: services.collect(),
        behind: from.behind.into_iter().collect::<BTreeSet<_>>(),
    })
}

fn name(names: &BTreeMap<NodeId, String>, node: NodeId) -> String {
    names
        .get(&node)
        .cloned()
        .unwrap_or_else(|| node.to_string())
}
