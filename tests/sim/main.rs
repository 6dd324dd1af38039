//! Runs simulated clusters for any length of time and reports the seeds that break an invariant.

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use skep_harness::world::fault::Fault;
use skep_harness::world::many::{RunResults, RunWorld, many};
use skep_harness::world::{simulate, simulate_with_files};

/// Worlds when neither their number nor a time is given.
const SEEDS: u64 = 1000;
const HOUR: f64 = 3600.0;

/// Simulates simulated clusters, one for each seed, and checks every invariant after every step.
#[derive(Parser, Debug)]
#[command(name = "sim")]
struct Arguments {
    /// How many worlds; without it, as many as there is time for, or 1000
    #[arg(long)]
    seeds: Option<u64>,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Begin no world after so many minutes
    #[arg(long)]
    minutes: Option<u64>,
    /// Worlds with secrets and configs, which are rotated
    #[arg(long)]
    files: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let run_world: RunWorld = match arguments.files {
        true => |seed| simulate_with_files(seed, None),
        false => |seed| simulate(seed, None),
    };
    let (began, next) = (Instant::now(), AtomicU64::new(arguments.from));
    let seeds = arguments
        .seeds
        .or(arguments.minutes.is_none().then_some(SEEDS));
    let end = seeds.map_or(u64::MAX, |seeds| arguments.from.saturating_add(seeds));
    let time = arguments
        .minutes
        .map(|it| Duration::from_secs(it.saturating_mul(60)));
    let files = if arguments.files { " --files" } else { "" };
    let results = many(
        run_world,
        || {
            let late = time.is_some_and(|time| began.elapsed() >= time);
            let seed = next.fetch_add(1, Ordering::Relaxed);
            (!late && seed < end).then_some(seed)
        },
        |seed, broken| {
            for one in broken {
                println!("seed {seed} breaks {:?}: {}", one.invariant, one.found);
            }
            println!(
                "replay it with: cargo run --release -p skep-tests -F tools --bin sim -- --from {seed} --seeds 1{files}"
            );
        },
    );
    print_results(&results);
    match results.failed.is_empty() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

fn print_results(results: &RunResults) {
    let (faults, checked) = (&results.summary.faults, results.summary.checked);
    for fault in Fault::ALL {
        println!("{:>10}  {fault:?}", faults.of(fault));
    }
    let kinds = Fault::ALL.len() - faults.missing().len();
    let hours = core_hours();
    println!(
        "{} distinct seeds, {kinds} of {} kinds of faults, {checked} transitions checked in {hours:.3} core-hours: \
         {:.0} seeds and {:.0} transitions in each",
        results.worlds,
        Fault::ALL.len(),
        results.worlds as f64 / hours,
        checked as f64 / hours
    );
    if !results.failed.is_empty() {
        println!("{} failed: {:?}", results.failed.len(), results.failed);
    }
}

/// What this process has taken of all cores together.
fn core_hours() -> f64 {
    let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) else {
        return f64::NAN;
    };
    let taken = usage.user_time() + usage.system_time();
    taken.num_milliseconds() as f64 / 1000.0 / HOUR
}
