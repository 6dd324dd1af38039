//! Runs the mutants of cargo-mutants in plan, assign, state and step, and reports those that no test catches.
//!
//! Building two thousand mutants separately takes days. Instead, all are written into one copy of the source, and an
//! environment variable selects the active one (mutant schemata: Untch, Offutt and Harrold, 1993). The checkout is only
//! read.

mod build;
mod schema;
mod trial;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;

use trial::Verdict;

/// So many of a hundred that can be built have to be noticed.
const GOAL: f64 = 95.0;

/// Tries the mutants of cargo-mutants, which has to be installed, all from one build.
#[derive(Parser, Debug)]
#[command(name = "mutants")]
struct Arguments {
    /// Only mutants whose names have one of these texts, such as plan/reap.rs
    only: Vec<String>,
    /// Leave out tests that take longer than so many milliseconds
    #[arg(long, default_value_t = 1000)]
    longest: u64,
    /// Live so many of the simulated worlds, however long they take
    #[arg(long, default_value_t = 4)]
    seeds: u64,
}

fn main() -> anyhow::Result<ExitCode> {
    let Arguments {
        only,
        longest,
        seeds,
    } = Arguments::parse();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let place = root.canonicalize()?.join("target/mutants");
    let built = build::all(&root, &place)?;
    let trials = trial::Trials::new(
        &built.programs,
        &place,
        Duration::from_millis(longest),
        seeds,
    )?;
    let selected = |name: &str| only.is_empty() || only.iter().any(|text| name.contains(text));
    let mutants: Vec<_> = built
        .mutants
        .iter()
        .filter(|it| selected(&it.name))
        .collect();
    let verdicts = trial::on_all_cores(&mutants, |mutant| {
        let verdict = trials.judge(mutant)?;
        println!("{verdict:?}\t{}", mutant.name);
        Ok(verdict)
    })?;
    trials.remember()?;
    let mut counts: BTreeMap<Verdict, u32> = BTreeMap::new();
    for verdict in verdicts {
        *counts.entry(verdict).or_default() += 1;
    }
    let of = |verdict| f64::from(counts.get(&verdict).copied().unwrap_or_default());
    let noticed = of(Verdict::Caught) + of(Verdict::Timeout);
    let share = 100.0 * noticed / (noticed + of(Verdict::Missed) + of(Verdict::Untried));
    println!("{counts:?}: {share:.1} % of those that can be built are noticed");
    Ok(match share >= GOAL {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}
