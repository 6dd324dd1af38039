use std::collections::BTreeSet;
use std::time::Duration;

use clap::{FromArgMatches, Parser};
use skep_client::{Code, RpcError};

use super::*;
use crate::commands::client::code_of;
use crate::commands::grammar::{self, tests::samples};

/// The commands and groups that the dispatcher does not connect for.
const UNCONNECTED: [&str; 17] = [
    "check",
    "completion",
    "context",
    "daemon",
    "demo",
    "import",
    "install",
    "lab",
    "man",
    "node add",
    "node reboot",
    "node uninstall",
    "provision",
    "stack",
    "swarm bootstrap",
    "swarm upgrade",
    "uninstall",
];

/// The commands and groups that exit with 16 if nobody responds.
const WITH_ROLLOUT_CODES: [&str; 6] = [
    "drill",
    "rollout",
    "service create",
    "service rollback",
    "service scale",
    "service update",
];

/// Returns the entry of `list` that is the command `name` or its group.
fn entry(list: &[&'static str], name: &str) -> Option<&'static str> {
    let name = format!("{name} ");
    list.iter()
        .copied()
        .find(|entry| name.starts_with(&format!("{entry} ")))
}

#[tokio::test]
async fn every_command_exits_with_its_documented_code_without_a_daemon() {
    let directory = tempfile::tempdir().unwrap();
    let options = TargetOptions {
        host: Some(format!("unix://{}/none.sock", directory.path().display())),
        ..TargetOptions::default()
    };

    let mut unconnected = BTreeSet::new();
    for sample in samples(grammar::command()) {
        let name = sample.name.as_str();
        let line = CommandLine::from_arg_matches(&sample.matches).unwrap();

        // The other handlers are never started: they may change this machine.
        let Handler::Connected(call) = handler(line.command, &options) else {
            unconnected.insert(entry(&UNCONNECTED, name).expect(name));
            continue;
        };

        let expected: u8 = match name {
            "run" | "container run" | "service run" | "task debug" => 125,
            _ if entry(&WITH_ROLLOUT_CODES, name).is_some() => 16,
            _ => 1,
        };
        let code = call
            .run(&options)
            .await
            .unwrap_or_else(|error| code_of(&error));
        assert_eq!(code, ExitCode::from(expected), "{name}");
    }
    assert_eq!(unconnected, BTreeSet::from(UNCONNECTED));
}

#[test]
fn every_command_honours_the_host_or_says_that_it_acts_on_this_machine() {
    // They connect by themselves, name their machines, or touch no machine.
    let without_notice = [
        "completion",
        "context",
        "daemon",
        "man",
        "node add",
        "node reboot",
        "node uninstall",
        "provision",
        "stack",
        "swarm bootstrap",
        "swarm upgrade",
    ];
    let options = TargetOptions::default();
    for sample in samples(grammar::command()) {
        let line = CommandLine::from_arg_matches(&sample.matches).unwrap();
        let has_notice = acts_on_this_machine(&line.command);
        let connects = matches!(handler(line.command, &options), Handler::Connected(_));
        let is_exempt = entry(&without_notice, &sample.name).is_some();
        assert_eq!(has_notice, !connects && !is_exempt, "{}", sample.name);
    }
}

#[test]
fn a_cluster_without_a_quorum_gives_16_where_the_manual_says_so() {
    for (line, status, expected) in [
        ("skep service create app", Code::Unavailable, 16),
        ("skep service scale web=2", Code::Unavailable, 16),
        ("skep drill capacity", Code::Unavailable, 16),
        ("skep service create app", Code::InvalidArgument, 1),
        ("skep service create app", Code::PermissionDenied, 15),
        ("skep service ls", Code::Unavailable, 1),
    ] {
        let command = CommandLine::try_parse_from(line.split(' '))
            .unwrap()
            .command;
        let error = RpcError::new(status, "the reason").into();

        let outcome = ExitCodes::of(&command).command_failed(error);
        let code = outcome.unwrap_or_else(|error| code_of(&error));
        assert_eq!(code, ExitCode::from(expected), "{line}: {status}");
    }
}

#[test]
fn every_rollout_command_has_its_timeout_limited() {
    for line in [
        "service create app",
        "service update web",
        "service scale web=2",
        "service rollback web",
        "rollout status web",
        "rollout resume web",
        "rollout promote web",
        "rollout abort web",
        "rollout undo web",
        "secret rotate key -",
        "config rotate site -",
    ] {
        let mut words: Vec<&str> = ["skep"].into_iter().chain(line.split(' ')).collect();
        words.insert(3, "--timeout=7s");
        let wait = wait_args(&CommandLine::try_parse_from(words).unwrap().command);
        assert_eq!(
            wait.unwrap().timeout,
            Some(Duration::from_secs(7)),
            "{line}"
        );
    }
}

#[test]
fn the_commands_for_the_copies_of_volumes_may_use_any_manager() {
    for (line, is_of_cluster) in [
        ("promote rows", true),
        ("use rows --empty", true),
        ("move rows --to b", true),
        ("rm rows --node b", true),
        ("ls --cluster", true),
        ("rm rows", false),
        ("ls", false),
        ("restore rows", false),
    ] {
        let words = ["skep", "volume"].into_iter().chain(line.split(' '));
        let command = CommandLine::try_parse_from(words).unwrap().command;
        let found = matches!(scope(&command), Scope::Cluster);
        assert_eq!(found, is_of_cluster, "{line}");
    }
}
