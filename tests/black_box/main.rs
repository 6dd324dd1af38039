//! Runs pairs of a fault and an operation on real daemons, and judges them only by what clients and commands see.
//!
//! `SKEP_PAIRS` selects pairs, as in `power-loss/*,*/drain`. `SKEP_SEED` sets the seed. `SKEP_SHARE` is any number,
//! and selects about three of all pairs.

mod clients;
mod faults;
mod invariants;
mod operations;
mod site;
mod timeline;
mod webhook;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use skep_harness::cluster::pause;

use faults::Fault;
use invariants::Violation;
use operations::Operation;
use site::{Layout, Site, Storage};
use timeline::{Recorder, Timeline};

/// Long enough for an outage that begins with the fault or with the command to break each invariant.
const WATCHED_FOR: Duration = invariants::LONGEST_OUTAGE.saturating_add(Duration::from_secs(5));
/// An operation starts before, during or after the failover.
const LATEST_START_MS: u64 = 8000;
/// `SKEP_LABS` limits how many of them have a lab at once.
const THREADS: usize = 8;
/// A prime, so that the pairs of a share differ in both parts.
const SHARES: usize = 73;

#[derive(Clone, Copy)]
struct Pair {
    fault: Fault,
    operation: Operation,
}

impl Pair {
    fn all() -> impl Iterator<Item = Self> {
        let with = |fault| Operation::ALL.map(|operation| Self { fault, operation });
        Fault::ALL.into_iter().flat_map(with)
    }

    fn name(self) -> String {
        format!("{}/{}", self.fault.name(), self.operation.name())
    }

    fn matches(self, pattern: &str) -> bool {
        pattern.split_once('/').is_some_and(|(fault, operation)| {
            ["*", self.fault.name()].contains(&fault)
                && ["*", self.operation.name()].contains(&operation)
        })
    }

    fn accepts(self, violation: &Violation) -> bool {
        let mut lines = include_str!("exceptions.txt").lines();
        lines.any(|line| match Vec::from_iter(line.splitn(4, ' '))[..] {
            [pattern, invariant, service, _reason] => {
                self.matches(pattern)
                    && invariant.parse() == Ok(violation.invariant)
                    && service == violation.service
            }
            _ => false,
        })
    }
}

fn record(site: &Site, pair: Pair, delay: Duration) -> Timeline {
    let recorder = Recorder::new();
    thread::scope(|scope| {
        let _clients = clients::start(scope, site, pair.operation.entry_nodes(), &recorder);
        let is_served = || recorder.all_succeed();
        site.cluster.until("all clients are served", is_served);
        pair.operation.await_first_writes(site);

        recorder.begin_fault();
        recorder.edit().hidden_problem = pair.fault.hidden_problem();
        let fault = pair.fault.begin(scope, site);
        pause(delay);
        pair.operation.run(site, &recorder);
        pause(WATCHED_FOR);
        clients::check_subscribers(site, &recorder);
        let strands_visitors = pair.operation == Operation::Nothing && site.strands_visitors();
        recorder.edit().strands_visitors = strands_visitors;

        recorder.end_fault();
        fault.end();
        pair.operation.undo(site);
        clients::await_recovery(site, &recorder);
    });
    recorder.finish()
}

/// Returns whether the pair has passed.
fn run(pair: Pair, seed: u64) -> bool {
    let index = pair.fault as u64 * 100 + pair.operation as u64;
    let mut random = StdRng::seed_from_u64(seed * 10_000 + index);
    let kinds = match pair.operation {
        // An anonymous volume ends with its service, which a rename removes.
        Operation::Rename => 3,
        // Its commands name the volume, and a directory has no standby copy.
        Operation::Standby => 1,
        _ => Storage::ALL.len(),
    };
    let turn = pair.fault as usize + pair.operation as usize + usize::try_from(seed / 2).unwrap();
    let layout = Layout {
        storage: Storage::ALL[turn % kinds],
        exposed: if seed.is_multiple_of(2) {
            "db"
        } else {
            "cache"
        },
        starts_first: random.random(),
    };
    let delay = Duration::from_millis(random.random_range(0..LATEST_START_MS));

    let site = Site::deploy(layout, |cluster| {
        pair.fault.prepare(cluster);
        pair.operation.prepare_machines(cluster);
    });
    pair.operation.prepare(&site);
    if pair.operation == Operation::Nothing {
        site.float_on_victim();
    }
    let timeline = record(&site, pair, delay);

    let mut violations = invariants::check(&timeline);
    violations.retain(|violation| !pair.accepts(violation));
    let name = pair.name();
    if violations.is_empty() {
        let codes = Vec::from_iter(timeline.commands.iter().map(|command| command.code));
        let storage = layout.storage;
        println!("passed: {name}, seed {seed}, {storage:?}, exit codes {codes:?}");
        return true;
    }

    let found = String::from_iter(violations.iter().map(|violation| format!("{violation}\n")));
    let tasks = site.skep("task ls --no-trunc").out;
    println!("FAILED: {name}, seed {seed}, {layout:?}\n{found}{timeline}{tasks}");
    false
}

#[test]
fn clients_and_commands_agree_under_each_fault_and_operation() {
    let seed = std::env::var("SKEP_SEED").map_or(1, |text| text.parse().unwrap());
    let patterns = std::env::var("SKEP_PAIRS").unwrap_or_else(|_| "*/*".to_owned());
    for pattern in patterns.split(',') {
        let is_known = Pair::all().any(|pair| pair.matches(pattern));
        assert!(is_known, "no pair matches {pattern}");
    }

    let is_selected = |pair: &Pair| patterns.split(',').any(|pattern| pair.matches(pattern));
    let share = std::env::var("SKEP_SHARE").map(|text| text.parse::<usize>().unwrap());
    let (first, step) = share.map_or((0, 1), |share| (share % SHARES, SHARES));
    let queue = Mutex::new(Pair::all().skip(first).step_by(step).filter(is_selected));
    let next = || queue.lock().next();
    let failed = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                while let Some(pair) = next() {
                    if !catch_unwind(AssertUnwindSafe(|| run(pair, seed))).unwrap_or(false) {
                        failed.lock().push(pair.name());
                    }
                }
            });
        }
    });

    let failed = failed.into_inner().join(",");
    assert!(
        failed.is_empty(),
        "to repeat: SKEP_SEED={seed} SKEP_PAIRS={failed}"
    );
}
