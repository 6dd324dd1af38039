use super::*;

/// For each command, one of these is enough to make a valid line.
const ARGUMENTS: [&str; 17] = [
    "",
    "a",
    "a a",
    "a=1",
    "a 1",
    "worker",
    "task",
    "bash",
    "--autolock",
    "--output a",
    "--token a a",
    "a --to a",
    "a --empty",
    "a --expires 1h",
    "a -- a",
    "a --host tcp://a --token a",
    "127.0.0.1:1 127.0.0.1:1",
];

fn words(line: &str) -> Vec<OsString> {
    line.split_whitespace().map(OsString::from).collect()
}

/// A command without subcommands, and a valid command line for it.
pub(crate) struct Sample {
    /// Such as `service ls`.
    pub(crate) name: String,
    pub(crate) matches: ArgMatches,
}

/// Returns a sample of each command of `grammar`.
pub(crate) fn samples(mut grammar: clap::Command) -> Vec<Sample> {
    fn collect(command: &clap::Command, path: &str, names: &mut Vec<String>) {
        if !command.has_subcommands() {
            names.push(path.trim().to_owned());
        }
        for child in command.get_subcommands() {
            collect(child, &format!("{path} {}", child.get_name()), names);
        }
    }

    let mut names = Vec::new();
    collect(&grammar, "", &mut names);

    let mut samples = Vec::new();
    for name in names {
        let sample = ARGUMENTS.iter().find_map(|arguments| {
            let words = words(&format!("skep {name} {arguments}"));
            let matches = grammar.try_get_matches_from_mut(&words).ok()?;
            let name = name.clone();
            Some(Sample { name, matches })
        });
        samples.push(sample.unwrap_or_else(|| panic!("add arguments for {name} to ARGUMENTS")));
    }
    samples
}

fn parsed(line: &str) -> Result<RootCommand, clap::Error> {
    parse(&words(line)).map(|line| line.command)
}

#[test]
fn the_grammar_is_consistent() {
    command().debug_assert();
}

#[test]
fn a_named_command_matches_as_in_the_whole_grammar() {
    for (line, is_matched) in [
        (
            "skep -H unix:///s service create -d -e A=1 app sh -c --version",
            true,
        ),
        ("skep --context service service ps --no-resolve web", true),
        ("skep run --rm -h box -e A=1 alpine sh -c true --help", true),
        (
            "skep run --security-opt apparmor=unconfined --cgroupns host alpine",
            true,
        ),
        ("skep --context=other run -t -t service", true),
        ("skep build -t app --no-cache .", true),
        ("skep service ls --help", false),
        ("skep service", false),
        ("skep run --help", false),
        ("skep build", false),
        ("skep image build .", false),
    ] {
        let words = words(line);
        let read =
            |matches: ArgMatches| format!("{:?}", CommandLine::from_arg_matches(&matches).unwrap());

        let whole = is_matched.then(|| command().try_get_matches_from(&words).unwrap());
        assert_eq!(
            match_named_command(&words).map(read),
            whole.map(read),
            "{line}"
        );
    }
}

#[test]
fn flags_are_read() {
    for (line, expected) in [
        ("skep volume list --cluster -q", "cluster: true"),
        (
            "skep volume backup --allow-outdated rows",
            "allow_outdated: true",
        ),
        ("skep volume rm --node a rows", r#"node: Some("a")"#),
        ("skep container ps -as", "size: true"),
        (
            "skep container create --volume-driver disk -v a:/a app",
            r#"driver: Some("disk")"#,
        ),
        (
            "skep builder prune --reserved-space 1",
            "keep_storage: Some(1)",
        ),
        ("skep context create a --host ssh://a", "token: None"),
        ("skep check --fix", "fix: true"),
        ("skep swarm update --encrypt", "encrypt: Some(true)"),
        (
            "skep swarm update --on-volume-loss empty",
            r#"on_volume_loss: Some("empty")"#,
        ),
    ] {
        let described = format!("{:?}", parsed(line).unwrap());
        assert!(described.contains(expected), "{line}: {described}");
    }
}

#[test]
fn invalid_lines_are_refused() {
    for line in [
        "skep drill reboot --for 0s",
        "skep drill reboot --plan --max-lost 0",
        "skep run --cgroupns other app",
        "skep builder prune --keep-storage much",
        "skep token create --docker-certs a -o b ci",
        "skep stack config --skip-interpolation --env-file a",
        "skep job",
        "skep service create --schedule daily app",
        "skep volume use rows",
        "skep context create a --host tcp://a",
        "skep context create a --host ssh://a --token -",
        "skep --context a uninstall",
        "skep uninstall --force",
        "skep swarm bootstrap",
        "skep node add a;b",
        "skep node add --timeout 0s a",
        "skep volume rm --node= rows",
        "skep service create --on-volume-loss never app",
        "skep service update --rollback --on-volume-loss wait db",
        "skep swarm update",
    ] {
        assert!(parsed(line).is_err(), "{line}");
    }
}
