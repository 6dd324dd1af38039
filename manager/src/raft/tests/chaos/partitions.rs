//! Managers with the default timeouts under every pattern of cut links. A connected majority must accept a write in
//! time, and the history of the clients must be linearizable.
//!
//! The managers share one simulated clock and exchange messages in memory, which is much cheaper than a host and gRPC
//! for each. Manager 1 is the first leader. As in the parent module, a seed does not reproduce the election timeouts.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use openraft::async_runtime::WatchReceiver;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout};

use super::host::{self, SimHost};
use super::links::{Cuts, Network, Port};
use super::users::{self, Users};
use super::{CAUGHT_UP, chosen, wait_written};
use crate::raft::{Config, Consensus, ElectionTimeout, Threads};
use crate::state::State;

/// A connected majority accepts a write within this time after a change of the links.
const WRITE_DEADLINE: Duration = Duration::from_secs(3);
/// Longer than a leader takes to fall silent and a follower to campaign.
const HOLD: Duration = Duration::from_millis(1_200);
/// A sync takes this long at most.
const DISK_TICK: Duration = Duration::from_millis(2);
/// Timeout of a request that measures progress, and the pause after one that fails.
const ATTEMPT: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_millis(40);
/// The user of those requests, beside the clients with a history.
const PROBE_USER: u64 = 0;
/// Seeds of one-way cuts in the quick tier, and in both tiers.
const QUICK_SEEDS: u64 = 4;
const ALL_SEEDS: u64 = 60;

struct Cluster {
    network: Arc<Network>,
    managers: Vec<Consensus<State>>,
    users: Rc<Users>,
    /// Number of requests that measured progress.
    probes: Cell<u64>,
    /// Each change of the links, a vote, a role or a timeout, to explain a failure.
    timeline: RefCell<Vec<String>>,
}

impl Cluster {
    async fn open(managers: u64, seed: u64) -> Self {
        let network = Network::new(seed);
        let hosts: Vec<_> = (1..=managers).map(SimHost::new).collect();
        for host in &hosts {
            let config = Config {
                election_timeout: ElectionTimeout::default(),
                ..host::config(host.number)
            };
            let port = Arc::new(Port {
                network: network.clone(),
                from: host.number,
            });
            let disk = host.disk.borrow().shared();
            let opened = Consensus::open_on(config, disk, port, Threads::borrowed()).await;
            let manager = opened.unwrap();
            (network.inbound.lock()).insert(host.number, manager.inbound());
            host.manager.replace(Some(manager));
        }
        Self {
            network,
            managers: hosts.iter().filter_map(|host| host.manager()).collect(),
            users: Users::new(hosts),
            probes: Cell::default(),
            timeline: RefCell::default(),
        }
    }

    /// Keeps the clock from running ahead of the log writers, which are threads. Returns only with an error.
    async fn sync_disks(&self) -> Result<Duration, String> {
        loop {
            for manager in &self.managers {
                wait_written(manager)?;
            }
            sleep(DISK_TICK).await;
        }
    }

    /// Fills the timeline. Never returns.
    async fn record(&self) -> Result<Duration, String> {
        let (started, mut last) = (Instant::now(), String::new());
        loop {
            let (mut now, mut logs) = (format!("{:?}", *self.network.cuts.borrow()), Vec::new());
            for manager in &self.managers {
                let metrics = manager.0.raft.metrics().borrow_watched().clone();
                let allowance = manager.0.timers.latency.allowance().as_millis() / 100 * 100;
                now += &format!(" | {:?} {} +{allowance}ms", metrics.state, metrics.vote);
                logs.push(metrics.last_log_index.unwrap_or_default());
            }
            if now != last {
                let line = format!("{:?}: {now}; logs {logs:?}", started.elapsed());
                self.timeline.borrow_mut().push(line);
                last = now;
            }
            sleep(RETRY).await;
        }
    }

    /// Proposes on `manager` until it accepts a write, and returns the log index.
    async fn write_on(&self, manager: &Consensus<State>) -> u64 {
        loop {
            let entry = users::entry(PROBE_USER, self.probes.replace(self.probes.get() + 1));
            if let Ok(Ok(done)) = timeout(ATTEMPT, manager.propose(&entry)).await {
                return done.index;
            }
            sleep(RETRY).await;
        }
    }

    /// Returns how long it takes until any manager accepts a write. No manager may then read an older state.
    async fn write(&self) -> Result<Duration, String> {
        let started = Instant::now();
        let writes = (self.managers.iter()).map(|manager| Box::pin(self.write_on(manager)));
        let written = timeout(WRITE_DEADLINE, select_all(writes)).await;
        let (index, ..) = written.map_err(|_| format!("no write within {WRITE_DEADLINE:?}"))?;
        let took = started.elapsed();

        let reads = (self.managers.iter()).map(|manager| timeout(ATTEMPT, manager.read_index()));
        for read in join_all(reads).await.into_iter().flatten().flatten() {
            if read.applied < index {
                return Err(format!("entry {} was read after {index}", read.applied));
            }
        }
        Ok(took)
    }

    /// Applies each pattern in turn, and then restores all links. Returns the longest wait for a write.
    async fn cut(&self, stages: &[Cuts]) -> Result<Duration, String> {
        let mut slowest = Duration::ZERO;
        let first = self.managers[0].leader().borrow().clone();
        for cuts in stages {
            let failed = |why| format!("{why} among {cuts:?}");
            self.network.cuts.send_replace(cuts.clone());
            let held = sleep(HOLD);
            if cuts.connects_majority() {
                slowest = slowest.max(self.write().await.map_err(failed)?);
                held.await;
                self.write().await.map_err(failed)?;
            } else {
                held.await;
            }
            let keeps_leader = stages.len() == 1 && cuts.reaches_majority(1);
            if keeps_leader && *self.managers[0].leader().borrow() != first {
                return Err(failed("a leader with a majority was replaced".to_owned()));
            }
        }
        self.network.cuts.send_replace(Cuts::default());
        let healed = self.write().await;
        Ok(slowest.max(healed.map_err(|why| format!("{why} after the links returned"))?))
    }

    /// Waits until all managers have applied the same, and compares that with the responses to the clients.
    async fn check_history(&self) -> Result<(), String> {
        let started = Instant::now();
        loop {
            let published = |manager: &Consensus<State>| manager.state().borrow().clone();
            let states: Vec<_> = self.managers.iter().map(published).collect();
            let first = &states[0];
            if states.iter().all(|other| other.applied == first.applied) {
                if states.iter().any(|other| other.state != first.state) {
                    return Err("managers that applied the same log differ".to_owned());
                }
                return self.users.check(&first.state);
            }
            if started.elapsed() > CAUGHT_UP {
                return Err("managers do not catch up".to_owned());
            }
            sleep(RETRY).await;
        }
    }

    async fn run(&self, stages: &[Cuts], seed: u64) -> Result<Duration, String> {
        host::found(self.managers[0].clone(), stages[0].managers).await;
        let clients = async {
            let done = self.users.clone().live(seed).await;
            done.map_err(|error| error.to_string())
        };
        let faults = async {
            self.write().await?;
            let slowest = self.cut(stages).await?;
            self.users.closing.set(true);
            Ok(slowest)
        };
        let ((), slowest) = tokio::try_join!(clients, faults)?;
        self.check_history().await?;
        Ok(slowest)
    }
}

fn simulate(stages: &[Cuts], seed: u64) -> Result<Duration, String> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let cluster = Cluster::open(stages[0].managers, seed).await;
        let result = tokio::select! {
            result = cluster.run(stages, seed) => result,
            failed = cluster.sync_disks() => failed,
            never = cluster.record() => never,
            () = sleep(Duration::from_secs(120)) => Err("the run does not end".to_owned()),
        };
        if result.is_err() {
            println!("{}", cluster.timeline.borrow().join("\n"));
        }
        cluster.network.inbound.lock().clear();
        join_all(cluster.managers.iter().map(Consensus::shutdown)).await;
        result
    })
}

/// Simulates each sequence of patterns in a cluster of its own, and reports all that fail.
fn check(runs: impl IntoIterator<Item = (u64, Vec<Cuts>)>) {
    let (mut times, mut failures) = (Vec::new(), Vec::new());
    for (seed, stages) in runs {
        match simulate(&stages, seed) {
            Ok(took) => times.push(took),
            Err(why) => failures.push(format!("seed {seed}: {why}; the cuts were {stages:?}")),
        }
    }
    times.sort();
    let slowest = &times[times.len().saturating_sub(5)..];
    println!("{} runs passed; slowest writes: {slowest:?}", times.len());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Isolates `follower` first, so that its log is behind when `cuts` begin.
fn after_isolating(follower: u64, cuts: Cuts) -> Vec<Cuts> {
    let isolated = Cuts::between(cuts.managers, |a, b| a == follower || b == follower);
    vec![isolated, cuts]
}

/// Three patterns of one-way cuts in a row.
fn one_way_cuts(seed: u64) -> (u64, Vec<Cuts>) {
    let mut rng = StdRng::seed_from_u64(seed);
    let managers = if seed.is_multiple_of(4) { 3 } else { 5 };
    let stages = (0..3).map(|_| Cuts::one_way(managers, &mut rng));
    (seed, stages.collect())
}

/// Five managers that have only these links.
fn five_with(links: &[(u64, u64)]) -> Cuts {
    Cuts::between(5, |a, b| !links.contains(&(a, b)))
}

/// Checks every pattern. Their number is that of the graphs with one marked vertex.
fn check_all(managers: u64, expected: usize) {
    let patterns = Cuts::all(managers);
    assert_eq!(patterns.len(), expected);
    check((1..).zip(patterns.into_iter().map(|cuts| vec![cuts])));
}

#[test]
fn three_managers_write_under_every_pattern_of_cuts() {
    check_all(3, 6);
}

#[test]
#[ignore = "slow tier"]
fn five_managers_write_under_every_pattern_of_cuts() {
    check_all(5, 90);
}

#[test]
fn a_leader_without_a_majority_frees_the_follower_that_it_reaches() {
    let patterns = [
        five_with(&[(1, 2), (2, 3), (2, 4), (3, 4)]),
        five_with(&[(1, 2), (2, 3)]),
    ];
    check((1..).zip(patterns.map(|cuts| vec![cuts])));
}

#[test]
fn a_majority_that_is_connected_through_a_lagging_manager_writes() {
    let patterns = [five_with(&[(2, 3), (2, 4)]), five_with(&[(1, 2), (2, 3)])];
    check((1..).zip(patterns.map(|cuts| after_isolating(2, cuts))));
}

#[test]
#[ignore = "slow tier"]
fn a_new_leader_is_elected_whichever_candidate_lags() {
    let mut runs = Vec::new();
    for cuts in [3, 5].into_iter().flat_map(Cuts::all) {
        if !cuts.reaches_majority(1) {
            let candidates = (2..=cuts.managers).filter(|manager| cuts.reaches_majority(*manager));
            runs.extend(candidates.map(|lagging| after_isolating(lagging, cuts.clone())));
        }
    }
    check((1..).zip(runs));
}

#[test]
fn a_connected_majority_writes_under_one_way_cuts() {
    let first = chosen("SKEP_SEED", 1);
    check((first..first + chosen("SKEP_SEEDS", QUICK_SEEDS)).map(one_way_cuts));
}

#[test]
#[ignore = "slow tier"]
fn a_connected_majority_writes_under_more_one_way_cuts() {
    check((QUICK_SEEDS + 1..=ALL_SEEDS).map(one_way_cuts));
}
