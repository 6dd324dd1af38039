//! Hints for the Docker commands and options that skep does not support.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Command hints apply at the top level and under these commands. Elsewhere the same word has another meaning: `rollout
/// stop` must not get the hint on stopping services.
const DOCKER_PARENTS: [&str; 6] = ["container", "image", "network", "service", "stack", "task"];

/// Hints for commands, at the top level or under one of `DOCKER_PARENTS`.
const COMMANDS: &[(&[&str], &str)] = &[
    (
        &["start", "stop", "restart", "rm"],
        "the tasks of a service are not controlled one by one; stop them with skep service scale NAME=0, recreate them with skep \
         service update --force NAME, or remove the service with skep service rm NAME",
    ),
    (
        &["attach"],
        "follow the output of tasks with skep service logs -f NAME, or open a shell with: skep task exec -it TASK sh",
    ),
    (
        &["buildx"],
        "build an image for this node's platform with: skep build -t NAME PATH",
    ),
    (
        &["compose"],
        "compose files are deployed as stacks: skep stack deploy -c compose.yaml NAME",
    ),
    (
        &["connect", "disconnect"],
        "networks are attached to services; use skep service update --network-add NETWORK NAME, or --network-rm",
    ),
    (
        &["prune"],
        "remove stopped containers with skep container prune, and unused images and volumes with: skep system prune",
    ),
    (
        &["version"],
        "show the client version with skep --version, and the daemon version with: skep info",
    ),
];

/// Hints for options of any command.
const OPTIONS: [(&[&str], &str); 6] = [
    (
        &["--ca-cert", "--ca-key", "--external-ca"],
        "the cluster generates its own root CA, which signs all certificates; remove the option",
    ),
    (
        &["--cpus"],
        "use --limit-cpu to limit a task, or --reserve-cpu to reserve CPU on its node",
    ),
    (
        &["--credential-spec", "--isolation"],
        "it applies only to Windows containers, and skep runs Linux containers; remove the option",
    ),
    (
        &["--max-snapshots"],
        "managers keep only the newest Raft snapshot; remove the option",
    ),
    (
        &["--memory"],
        "use --limit-memory to limit a task, or --reserve-memory to reserve memory on its node",
    ),
    (
        &["--restart"],
        "use --restart-condition: any (Docker's \"always\"), on-failure or none (Docker's \"no\")",
    ),
];

/// Returns a hint if `error` is about a Docker command or option that skep does not support.
pub(crate) fn why(error: &clap::Error) -> Option<String> {
    let look = |kind, known: &[(&[&str], &str)]| {
        let Some(ContextValue::String(typed)) = error.get(kind) else {
            return None;
        };
        let found = known.iter().find(|(names, _)| names.contains(&&**typed));
        found.map(|(_, why)| format!("\"{typed}\" is not supported: {why}"))
    };
    match error.kind() {
        ErrorKind::InvalidSubcommand if is_dockers(error) => {
            look(ContextKind::InvalidSubcommand, COMMANDS)
        }
        ErrorKind::UnknownArgument => look(ContextKind::InvalidArg, &OPTIONS),
        _ => None,
    }
}

/// Returns whether the unknown command is at a level where Docker hints apply. The usage line names the parent command:
/// `Usage: skep lab [OPTIONS] <COMMAND>`.
fn is_dockers(error: &clap::Error) -> bool {
    let usage = error.get(ContextKind::Usage).map(ToString::to_string);
    let usage = usage.unwrap_or_default();
    let below = usage.split_whitespace().nth(2).unwrap_or_default();
    below.starts_with(['[', '<']) || DOCKER_PARENTS.contains(&below)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::grammar::CommandLine;

    #[test]
    fn docker_only_options_are_refused_with_an_alternative() {
        for (line, words) in [
            ("skep service stop web", "skep service rm"),
            ("skep service connect front web", "--network-add"),
            ("skep compose up -d", "skep stack deploy"),
            ("skep prune", "skep system prune"),
            ("skep service create --memory 10m web", "--limit-memory"),
            ("skep service create --cpus 2 web", "--limit-cpu"),
            (
                "skep service create --restart always web",
                "--restart-condition",
            ),
            (
                "skep service create --isolation process web",
                "Windows containers",
            ),
        ] {
            let error = CommandLine::try_parse_from(line.split(' ')).expect_err(line);
            let why = why(&error).expect(line);
            assert!(why.contains(words), "{why}");
        }
        for line in [
            "skep serivce ls",
            "skep lab stop node-1",
            "skep rollout stop web",
        ] {
            let error = CommandLine::try_parse_from(line.split(' ')).expect_err(line);
            assert_eq!(why(&error), None, "{line}");
        }
    }
}
