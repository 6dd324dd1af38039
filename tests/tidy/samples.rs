//! Tests that every rule fails on a bad sample and passes on a similar good one.

use crate::rules::ALL;

fn wrong(path: &str, text: &str) -> Vec<String> {
    ALL.iter().flat_map(|rule| rule(path, text)).collect()
}

#[test]
fn conforming_samples_pass() {
    let pure = "//! Decides. Pure.\n\n/// Not a HashMap.\nfn go() { let text = \"tokio\"; }\n";
    for (path, text) in [
        ("manager/src/plan/go.rs", pure),
        (
            "manager/src/leader.rs",
            "//! Waits.\nuse tokio::time::Instant;\n",
        ),
        (
            "cli/src/daemon.rs",
            "//! Runs.\nfn data_root() {}\nfn task_handle() {}\n",
        ),
        (
            "manager/src/raft/log.rs",
            "//! Logs.\nuse openraft::LogId;\n",
        ),
        (
            "worker/src/agent/session.rs",
            "//! Talks.\nuse skep_proto::wire::Beat;\n",
        ),
        (
            "netd/Cargo.toml",
            "[dependencies]\nskep-proto = {}\n[lints]\nworkspace = true\n",
        ),
        (
            "worker/shim/src/kernel/fork.rs",
            "//! Forks.\nfn go() { unsafe { fork() } }\n",
        ),
    ] {
        assert_eq!(wrong(path, text), Vec::<String>::new(), "{path}");
    }
}

/// A path, a file's text, and the expected violation.
const WRONG: &[(&str, &str, &str)] = &[
    ("cli/src/a.rs", "fn go() {}\n", "does not open"),
    (
        "manager/src/plan/a.rs",
        "//! A.\nuse std::collections::HashMap;\n",
        "names HashMap",
    ),
    (
        "manager/src/plan/a.rs",
        "//! A.\nuse std::time::{Duration, Instant};\n",
        "names Instant",
    ),
    (
        "deploy/src/a.rs",
        "//! Decides. Pure.\nuse tokio::fs;\n",
        "names tokio",
    ),
    (
        "deploy/dashboard/src/a.rs",
        "//! A.\nuse wire::control_client::ControlClient;\n",
        "generated client",
    ),
    (
        "cli/src/a.rs",
        "//! A.\nwith_retries(call);\n",
        "generated client",
    ),
    ("cli/src/util.rs", "//! A.\n", "its name"),
    ("cli/src/a.rs", "//! A.\nstruct NodeUtil;\n", "\"NodeUtil\""),
    (
        "cli/src/a.rs",
        "//! A.\npub(crate) fn task_helper() {}\n",
        "\"task_helper\"",
    ),
    (
        "netd/src/a.rs",
        "//! A.\nuse skep_proto::wire::Beat;\n",
        "outside the API boundary",
    ),
    (
        "manager/src/dispatch/assign.rs",
        "//! A.\nuse skep_proto::wire::B;\n",
        "outside the API boundary",
    ),
    (
        "manager/src/a.rs",
        "//! A.\nuse skep_worker::step;\n",
        "knows worker",
    ),
    (
        "worker/Cargo.toml",
        "skep-manager = {}\n[lints]\nworkspace = true\n",
        "knows manager",
    ),
    (
        "manager/src/leader.rs",
        "//! A.\nuse openraft::Raft;\n",
        "openraft",
    ),
    (
        "worker/src/containers/a.rs",
        "//! A.\nuse skep_proto::assignment::AssignedTask;\n",
        "layer names AssignedTask",
    ),
    (
        "worker/src/volumes/a.rs",
        "//! A.\nuse crate::agent::Agent;\n",
        "layer names agent",
    ),
    (
        "manager/src/plan/a.rs",
        "//! A.\nuse crate::routes::served;\n",
        "plan layer names routes",
    ),
    (
        "manager/src/unlisted.rs",
        "//! A.\n",
        "one of the manager's layers",
    ),
    (
        "manager/src/cron.rs",
        "//! A.\nuse crate::{plan, volumes};\n",
        "cron layer names volumes",
    ),
    (
        "worker/src/standalone/a.rs",
        "//! A.\nuse crate::agent::Agent;\n",
        "layer names agent",
    ),
    ("worker/src/a.rs", "//! A.\n", "one of the worker's layers"),
    ("netd/Cargo.toml", "[dependencies]\n", "lints"),
    (
        "cli/src/a.rs",
        "//! A.\n#[allow(dead_code)]\nfn a() {}\n",
        "hides",
    ),
    (
        "tests/cluster/a.rs",
        "#[test]\n#[ignore = \"flaky\"]\nfn a() {}\n",
        "may be ignored",
    ),
    (
        "manager/src/a/tests.rs",
        "#[test]\n#[ignore = \"slow tier\"]\nfn a() {}\n",
        "may be ignored",
    ),
    (
        "cli/src/a.rs",
        "//! A.\nfn a() { unsafe { b() } }\n",
        "unsafe outside",
    ),
];

#[test]
fn rule_violations_are_named() {
    for (path, text, expected) in WRONG {
        let found = wrong(path, text);
        let named = found.iter().any(|what| what.contains(expected));
        assert!(named, "{path} {text:?}: {found:?}");
    }
}

#[test]
fn a_long_file_is_reported() {
    let long = format!("//! Long.\n{}", "\n".repeat(800));
    assert!(wrong("cli/src/a.rs", &long)[0].contains("801 lines"));
}
