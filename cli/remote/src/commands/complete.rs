//! Prints the names of services, nodes, stacks and volumes for the completion scripts.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use skep_client::rpc;
use skep_deploy::query;
use skep_proto::spec::STACK_LABEL;
use skep_proto::wire;

use super::client::Client;
use super::grammar;
use crate::endpoint::TargetOptions;
use crate::output;

/// The first argument with which the scripts call skep. The words of the line follow, up to the one at the cursor.
pub(crate) const SUBCOMMAND: &str = "__complete";
/// The user is waiting at the prompt.
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Names {
    Services,
    Nodes,
    Stacks,
    Volumes,
}

/// What a line needs next, and the global flags in it.
#[derive(Default)]
struct Request {
    names: Option<Names>,
    host: Option<String>,
    context: Option<String>,
}

/// Prints the names that complete the last word. A failure prints nothing, so that the shell offers what it has itself.
pub(crate) fn run(words: &[OsString]) -> ExitCode {
    let words = Vec::from_iter(words.iter().map(|word| word.to_string_lossy().into_owned()));
    let Some((prefix, before)) = words
        .split_last()
        .filter(|(last, _)| !last.starts_with('-'))
    else {
        return ExitCode::SUCCESS;
    };
    let request = read(before);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let (Some(names), Ok(runtime)) = (request.names, runtime) else {
        return ExitCode::SUCCESS;
    };

    let host = request.host.or_else(|| std::env::var("SKEP_HOST").ok());
    let options = TargetOptions::of(request.context, host);
    let found =
        runtime.block_on(async { tokio::time::timeout(TIMEOUT, list(&options, names)).await });
    runtime.shutdown_background();

    // The shell inserts a name as it is, and others choose host names and labels.
    let is_plain = |name: &str| {
        name.chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    for name in found.ok().and_then(Result::ok).unwrap_or_default() {
        if name.starts_with(prefix.as_str()) && is_plain(&name) && output::line(&name).is_err() {
            break;
        }
    }
    ExitCode::SUCCESS
}

/// Follows `words` through the grammar.
fn read(words: &[String]) -> Request {
    let root = grammar::command();
    let (mut command, mut path, mut positionals) = (&root, Vec::new(), 0);
    let mut request = Request::default();

    let mut words = words.iter();
    while let Some(word) = words.next() {
        if !word.starts_with('-') {
            match command.find_subcommand(word) {
                Some(child) => {
                    path.push(child.get_name());
                    command = child;
                }
                None => positionals += 1,
            }
            continue;
        }

        let (name, attached) = word
            .split_once('=')
            .map_or((word.as_str(), None), |(name, value)| (name, Some(value)));
        let flag = command
            .get_arguments()
            .find(|flag| match name.strip_prefix("--") {
                Some(long) => flag.get_long() == Some(long),
                None => flag
                    .get_short()
                    .is_some_and(|short| name == format!("-{short}")),
            });
        let Some(flag) = flag.filter(|flag| flag.get_action().takes_values()) else {
            continue;
        };
        match (
            flag.get_long(),
            attached.or_else(|| words.next().map(String::as_str)),
        ) {
            (Some("node" | "from" | "to"), None)
                if matches!(path.first(), Some(&"volume" | &"drill")) =>
            {
                request.names = Some(Names::Nodes);
                return request;
            }
            (_, None) => return request,
            (Some("host"), value) if path.is_empty() => request.host = value.map(str::to_owned),
            (Some("context"), value) if path.is_empty() => {
                request.context = value.map(str::to_owned)
            }
            _ => {}
        }
    }

    let first = command.get_positionals().next();
    if first.is_some_and(|first| {
        positionals == 0 || matches!(first.get_action(), clap::ArgAction::Append)
    }) {
        request.names = names_of(&path);
    }
    request
}

/// Returns what the first argument of a command names.
fn names_of(path: &[&str]) -> Option<Names> {
    match path {
        [_, "create" | "add"] => None,
        ["service" | "rollout" | "job", _]
        | ["task", "exec" | "debug"]
        | ["drill", "task" | "restore"]
        | ["backup", "now" | "ls" | "restore"] => Some(Names::Services),
        ["node", _] | ["drill", "node"] => Some(Names::Nodes),
        ["stack", _] => Some(Names::Stacks),
        ["volume", _] => Some(Names::Volumes),
        _ => None,
    }
}

async fn list(options: &TargetOptions, names: Names) -> anyhow::Result<BTreeSet<String>> {
    let client = Client::connect(options).await?;
    Ok(match names {
        Names::Services | Names::Stacks => {
            let request = wire::ListServicesRequest {
                without_counts: true,
                without_templates: true,
                ..Default::default()
            };
            let entries = client.once().list_services(request).await?.services;
            let specs = entries.into_iter().filter_map(|entry| entry.service?.spec);
            let found = specs.filter_map(|mut spec| match names {
                Names::Stacks => spec.labels.remove(STACK_LABEL),
                _ => Some(spec.name),
            });
            found.collect()
        }
        Names::Nodes => {
            let nodes = query::nodes(&client).await?.into_iter();
            nodes.map(|(node, _)| node.description.hostname).collect()
        }
        Names::Volumes => volumes(&client).await,
    })
}

/// A worker knows only its own volumes, and a remote manager only those of services.
async fn volumes(client: &Client) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    if let Ok(own) = client.query(rpc::LIST_VOLUMES).await {
        names.extend(own.volumes.into_iter().map(|volume| volume.name));
    }
    if let Ok(all) = client.once().query(rpc::LIST_COPIES).await {
        names.extend(all.copies.into_iter().map(|copy| copy.name));
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(line: &str) -> Request {
        read(&Vec::from_iter(line.split_whitespace().map(str::to_owned)))
    }

    #[test]
    fn the_grammar_says_which_names_come_next() {
        for (line, expected) in [
            ("", None),
            ("service", None),
            ("service ls", None),
            ("service create", None),
            ("service logs -f web", Some(Names::Services)),
            ("service logs --tail", None),
            ("service update --image app:2", Some(Names::Services)),
            ("service update web", None),
            ("task exec -it", Some(Names::Services)),
            ("task exec web", None),
            ("node remove --force", Some(Names::Nodes)),
            ("stack logs", Some(Names::Stacks)),
            ("stack deploy -c", None),
            ("volume rm", Some(Names::Volumes)),
            ("volume move data --to", Some(Names::Nodes)),
        ] {
            assert_eq!(request(line).names, expected, "{line}");
        }
    }

    #[test]
    fn the_names_come_from_the_cluster_of_the_line() {
        let found = request("-H unix:///run/a.sock --context=prod service ps");
        assert_eq!(found.host.as_deref(), Some("unix:///run/a.sock"));
        assert_eq!(found.context.as_deref(), Some("prod"));
    }
}
