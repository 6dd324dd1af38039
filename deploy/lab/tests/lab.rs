//! Tests of a real lab, run as root. This binary is the test runner, the lab's helper program, the fake daemon, and the
//! `up` that is killed halfway.
//!
//! It has its own `main` because those roles must start before a test harness would. Arguments that are not options
//! filter tests by name; without any, all tests run. `--list` and `--ignored` work as in Rust's test harness.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test that does not use the test harness"
)]

#[path = "lab/leftovers.rs"]
mod leftovers;
#[path = "lab/stand_in.rs"]
mod stand_in;
#[path = "lab/whole.rs"]
mod whole;

use std::panic::catch_unwind;
use std::process::ExitCode;

const TESTS: [(&str, fn()); 10] = [
    ("nodes_are_isolated", whole::nodes_are_isolated),
    (
        "a_cut_node_is_unreachable",
        whole::a_cut_node_is_unreachable,
    ),
    (
        "a_killed_node_keeps_its_store",
        whole::a_killed_node_keeps_its_store,
    ),
    (
        "killing_a_daemon_kills_nothing_else",
        whole::killing_a_daemon_kills_nothing_else,
    ),
    (
        "a_node_sees_only_its_own_cgroups",
        whole::a_node_sees_only_its_own_cgroups,
    ),
    (
        "commands_report_their_exit_status",
        whole::commands_report_their_exit_status,
    ),
    (
        "processes_are_listed_while_others_exit",
        whole::processes_are_listed_while_others_exit,
    ),
    (
        "two_labs_coexist_and_leave_nothing",
        leftovers::two_labs_coexist_and_leave_nothing,
    ),
    (
        "an_interrupted_up_is_reported_and_cleaned",
        leftovers::an_interrupted_up_is_reported_and_cleaned,
    ),
    (
        "invalid_requests_change_nothing",
        leftovers::invalid_requests_change_nothing,
    ),
];

fn main() -> ExitCode {
    if let Some(code) = skep_lab::entry() {
        return code;
    }
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.first().map(String::as_str) {
        Some("daemon") => return stand_in::daemon(&args),
        Some("interrupted-up") => return leftovers::interrupted_up(&args),
        _ => {}
    }
    let parts: Vec<&String> = args.iter().filter(|a| !a.starts_with('-')).collect();
    let has_option = |option: &str| args.iter().any(|arg| arg == option);
    let is_selected = |name: &str| {
        let matches = parts.is_empty() || parts.iter().any(|part| name.contains(part.as_str()));
        // None of these tests is in the slow tier.
        matches && !has_option("--ignored")
    };
    let selected = TESTS.into_iter().filter(|(name, _)| is_selected(name));

    if has_option("--list") {
        selected.for_each(|(name, _)| println!("{name}: test"));
        return ExitCode::SUCCESS;
    }

    let (mut passed, mut failed) = (0, 0);
    for (name, test) in selected {
        if catch_unwind(test).is_ok() {
            passed += 1;
            println!("test lab::{name} ... ok");
        } else {
            failed += 1;
            println!("test lab::{name} ... FAILED");
        }
    }

    let verdict = if failed == 0 { "ok" } else { "FAILED" };
    println!("\ntest result: {verdict}. {passed} passed; {failed} failed;");
    if failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
