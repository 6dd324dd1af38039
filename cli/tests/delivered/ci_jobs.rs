//! Runs the jobs in `deploy/ci` with a `skep` stub that records its arguments: every command line must parse, and a job
//! must exit as `skep` did.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use granit_parser::{Event, Parser as Yaml};
use skep_cli::commands::grammar;
use skep_deploy::rollout::RolloutResult;

/// The checksum of what the `curl` stub downloads.
const EMPTY_FILE_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// What a value of a YAML file is.
#[derive(Debug, Clone)]
enum Node {
    Text(String),
    List(Vec<Node>),
    Map(BTreeMap<String, Node>),
}

impl Node {
    fn at(&self, key: &str) -> &Self {
        match self {
            Self::Map(map) => map
                .get(key)
                .unwrap_or_else(|| panic!("no {key} in {map:?}")),
            Self::List(list) => &list[key.parse::<usize>().unwrap()],
            Self::Text(text) => panic!("no {key} in {text}"),
        }
    }

    fn text(&self) -> &str {
        match self {
            Self::Text(text) => text,
            other => panic!("{other:?} is no text"),
        }
    }

    fn list(&self) -> &[Self] {
        match self {
            Self::List(list) => list,
            other => panic!("{other:?} is no list"),
        }
    }

    /// The variables of a map of texts.
    fn variables(&self) -> Vec<(String, String)> {
        let Self::Map(map) = self else {
            panic!("{self:?} has no variables")
        };
        let pairs = map
            .iter()
            .map(|(name, value)| (name.clone(), value.text().to_owned()));
        pairs.collect()
    }
}

fn job(name: &str) -> (PathBuf, Node) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../deploy/ci")
        .join(name);
    let text = fs::read_to_string(&path).unwrap();
    let events = Yaml::new_from_str(&text).map(|event| event.unwrap().0);
    let mut events = events.filter(|event| {
        !matches!(
            event,
            Event::StreamStart { .. }
                | Event::StreamEnd { .. }
                | Event::DocumentStart { .. }
                | Event::DocumentEnd { .. }
        )
    });
    let first = events.next().unwrap();
    let root = node(first, &mut events);
    assert!(events.next().is_none(), "{name} has one document");
    (path, root)
}

fn node<'a>(event: Event<'a>, rest: &mut impl Iterator<Item = Event<'a>>) -> Node {
    match event {
        Event::Scalar { value, .. } => Node::Text(value.into_owned()),
        Event::SequenceStart { .. } => {
            let mut list = Vec::new();
            loop {
                match rest.next().unwrap() {
                    Event::SequenceEnd { .. } => return Node::List(list),
                    event => list.push(node(event, rest)),
                }
            }
        }
        Event::MappingStart { .. } => {
            let mut map = BTreeMap::new();
            loop {
                match rest.next().unwrap() {
                    Event::MappingEnd { .. } => return Node::Map(map),
                    event => {
                        let key = node(event, rest).text().to_owned();
                        let value = rest.next().unwrap();
                        assert!(
                            map.insert(key.clone(), node(value, rest)).is_none(),
                            "{key} twice"
                        );
                    }
                }
            }
        }
        other => panic!("{other:?} in a job"),
    }
}

/// A machine without a cluster: programs that only write down how they were called.
struct Runner {
    directory: tempfile::TempDir,
}

impl Runner {
    fn new() -> Self {
        let runner = Self {
            directory: tempfile::tempdir().unwrap(),
        };
        runner.program("skep", "for word; do printf '%s\\n' \"$word\"; done >>\"$CALLS\"; echo -- >>\"$CALLS\"\ncase \" $* \" in *' --plan '*) exit \"${PLAN:-2}\" ;; esac\nexit \"$CODE\"");
        runner.program("apk", "exit 0");
        runner.program(
            "curl",
            "until [ $1 = -o ]; do shift; done; install -D /dev/null $2",
        );
        runner
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn program(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::write(&path, format!("#!/bin/sh\n{text}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Runs a shell with words, where skep ends with `code`.
    fn run(&self, shell: &[&str], variables: &[(String, String)], code: u8) -> Output {
        let path = format!(
            "{}:{}",
            self.directory.path().display(),
            std::env::var("PATH").unwrap()
        );
        let mut command = Command::new(shell[0]);
        command
            .args(&shell[1..])
            .current_dir(self.directory.path())
            .env("PATH", path)
            .env("HOME", self.directory.path())
            .env("CALLS", self.path("calls"))
            .env("CODE", code.to_string())
            .envs(variables.iter().cloned());
        command.output().unwrap()
    }

    /// How skep was called, a list of words each time.
    fn calls(&self) -> Vec<Vec<String>> {
        let text = fs::read_to_string(self.path("calls")).unwrap_or_default();
        fs::write(self.path("calls"), "").unwrap();
        let calls = text.split_terminator("--\n");
        calls
            .map(|call| call.lines().map(str::to_owned).collect())
            .collect()
    }
}

/// Whether skep takes these words, and whether they ask for the update that a job is there for.
fn check(words: &[String]) -> bool {
    let parsed = grammar::command()
        .no_binary_name(true)
        .try_get_matches_from(words);
    let line = parsed.unwrap_or_else(|error| panic!("{words:?}: {error}"));
    let service = line.subcommand_matches("service");
    let Some(update) = service.and_then(|service| service.subcommand_matches("update")) else {
        panic!("{words:?} updates nothing");
    };

    let text = |id| update.get_one::<String>(id).unwrap();
    assert_eq!(text("service"), "web");
    assert!(text("image").contains("/web:") && !text("image").contains('$'));
    let is_plan = update.get_flag("plan");
    assert!(
        is_plan || update.contains_id("timeout"),
        "{words:?} waits for ever"
    );
    !is_plan
}

/// Each end that a rollout can have, and a word that a job must say of it.
fn ends() -> Vec<(u8, &'static str)> {
    let why = String::new;
    let ends = [
        (
            RolloutResult::Converged,
            "web runs registry.example.com/web:1.2",
        ),
        (RolloutResult::RolledBack(why()), "rolled back"),
        (RolloutResult::Paused(why()), "paused"),
        (RolloutResult::TimedOut(why()), "not in time"),
        (RolloutResult::Unschedulable(why()), "no node"),
        (RolloutResult::Superseded(why()), "superseded"),
        (RolloutResult::Refused(why()), "refused"),
        (RolloutResult::NoAnswer(why()), "does not answer"),
    ];
    let mut ends: Vec<_> = ends
        .into_iter()
        .map(|(end, word)| (end.code(), word))
        .collect();
    ends.push((101, "ended with 101"));
    ends
}

/// Runs the last of `scripts` once for each end, those before it once.
fn ends_as_skep_does(shell: &[&str], scripts: &[String], variables: &[(String, String)]) {
    let runner = Runner::new();
    let with_checksum = |sum: &str| [variables, &[("SKEP_SHA256".into(), sum.into())]].concat();
    let whole = scripts.join("\n");
    let out = runner.run(
        &[shell, &[&whole]].concat(),
        &with_checksum(&"0".repeat(64)),
        0,
    );
    assert!(
        !out.status.success() && runner.calls().is_empty(),
        "{out:?}"
    );
    let variables = &with_checksum(EMPTY_FILE_SHA256)[..];
    let run = |script: &str, code| {
        let words: Vec<&str> = shell.iter().copied().chain([script]).collect();
        runner.run(&words, variables, code)
    };
    let (last, before) = scripts.split_last().unwrap();
    for script in before {
        let out = run(script, 0);
        assert!(out.status.success(), "{script}\n{out:?}");
    }
    for call in runner.calls() {
        assert!(!check(&call), "{call:?} changes something too early");
    }
    // What is refused is so already where it is only planned.
    let words = [shell, &[before.last().unwrap().as_str()]].concat();
    let refused = [variables, &[("PLAN".to_owned(), "15".to_owned())]].concat();
    let out = runner.run(&words, &refused, 0);
    assert_eq!(out.status.code(), Some(15), "{out:?}");
    runner.calls();
    for (code, word) in ends() {
        let out = run(last, code);
        assert_eq!(out.status.code(), Some(code.into()), "{out:?}");
        let output = String::from_utf8_lossy(&out.stdout);
        assert!(output.contains(word), "{code}: {output}");
        let calls = runner.calls();
        assert_eq!(calls.len(), 1);
        assert!(check(&calls[0]));
    }
}

#[test]
fn the_github_job_exits_with_the_skep_exit_code() {
    let (_, job) = job("github-actions.yml");
    let temp = tempfile::tempdir().unwrap();
    let given = |name: &str| {
        (
            name.to_owned(),
            temp.path().join(name).display().to_string(),
        )
    };
    let mut variables = job.at("env").variables();
    variables.extend(["GITHUB_PATH", "GITHUB_ENV"].map(given));
    variables.push(("RUNNER_TEMP".into(), temp.path().display().to_string()));
    variables.push(("GITHUB_WORKFLOW".into(), "rollout".into()));
    variables.push(("GITHUB_RUN_ID".into(), "7".into()));
    let steps = job.at("jobs").at("rollout").at("steps").list();
    for (_, value) in &mut variables {
        *value = value.replace("${{ inputs.tag }}", "1.2");
    }
    let scripts: Vec<String> = steps
        .iter()
        .map(|step| step.at("run").text().to_owned())
        .collect();
    ends_as_skep_does(
        &["bash", "-e", "-o", "pipefail", "-c"],
        &scripts,
        &variables,
    );
}

#[test]
fn the_gitlab_job_exits_with_the_skep_exit_code() {
    let (_, file) = job("gitlab-ci.yml");
    let job = file.at("rollout");
    let mut variables = job.at("variables").variables();
    for (_, value) in &mut variables {
        *value = value.replace(
            "$CI_REGISTRY_IMAGE:$CI_COMMIT_SHORT_SHA",
            "registry.example.com/web:1.2",
        );
    }
    variables.push(("CI_JOB_ID".into(), "7".into()));
    let lines = [job.at("before_script").list(), job.at("script").list()].concat();
    let scripts: Vec<String> = lines.iter().map(|line| line.text().to_owned()).collect();
    ends_as_skep_does(&["sh", "-e", "-c"], &scripts, &variables);
}

#[test]
fn an_older_gitlab_pipeline_does_not_deploy() {
    let (_, file) = job("gitlab-ci.yml");
    let lines = file.at("rollout").at("script").list();
    let script: Vec<&str> = lines.iter().map(|line| line.text()).collect();
    let (runner, script) = (Runner::new(), script.join("\n"));
    let variables = [("CI_COMMIT_BRANCH", "main"), ("CI_COMMIT_SHA", "aaaa")];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    for (git, code, calls) in [
        ("echo 'aaaa refs/heads/main'", 0, 2),
        ("echo 'bbbb refs/heads/main'", 14, 0),
        ("exit 128", 128, 0),
    ] {
        runner.program("git", git);
        let out = runner.run(&["sh", "-e", "-c", &script], &variables, 0);
        assert_eq!(
            (out.status.code(), runner.calls().len()),
            (Some(code), calls),
            "{git}"
        );
    }
}

#[test]
fn an_older_github_run_deploys_no_stack() {
    let (_, workflow) = job("github-stack.yml");
    let steps = &workflow.at("jobs").at("deploy").at("steps").list()[2..];
    let script = Vec::from_iter(steps.iter().map(|step| step.at("run").text())).join("\n");
    let variables = [
        ("GITHUB_REF_NAME", "main"),
        ("GITHUB_SHA", "aaaa"),
        ("STACK", "shop"),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));

    for (newest, code) in [("aaaa", 0), ("bbbb", 14)] {
        let runner = Runner::new();
        runner.program("git", &format!("echo '{newest} refs/heads/main'"));
        let output = runner.run(&["sh", "-ec", &script], &variables, 0);
        assert_eq!(
            (output.status.code(), runner.calls().is_empty()),
            (Some(code), code != 0)
        );
    }
}

#[test]
fn the_script_exits_with_the_skep_exit_code() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/ci/rollout.sh");
    let script = path.to_str().unwrap();
    let runner = Runner::new();
    for (code, word) in ends() {
        let out = runner.run(
            &["sh", script, "web", "registry.example.com/web:1.2"],
            &[],
            code,
        );
        assert_eq!(out.status.code(), Some(code.into()), "{out:?}");
        assert!(
            String::from_utf8_lossy(&out.stdout).contains(word),
            "{out:?}"
        );
        let calls = runner.calls();
        assert_eq!(calls.len(), 1);
        assert!(check(&calls[0]));
    }
    let out = runner.run(&["sh", script, "web"], &[], 0);
    assert_eq!(out.status.code(), Some(64));
    assert!(String::from_utf8_lossy(&out.stderr).contains("usage:"));
    assert_eq!(runner.calls().len(), 0);
}

#[test]
fn the_stack_jobs_check_the_client_and_exit_with_its_code() {
    let (_, gitlab) = job("gitlab-stack.yml");
    let mut jobs = Vec::from(["deploy", "preview", "remove-preview"].map(|name| {
        [
            gitlab.at(".skep").at("before_script").list(),
            gitlab.at(name).at("script").list(),
        ]
        .concat()
    }));
    for (file, name) in [
        ("github-stack.yml", "deploy"),
        ("github-preview.yml", "preview"),
    ] {
        let (_, workflow) = job(file);
        let after_checkout = &workflow.at("jobs").at(name).at("steps").list()[1..];
        jobs.push(
            after_checkout
                .iter()
                .map(|step| step.at("run").clone())
                .collect(),
        );
    }

    for steps in jobs {
        let script = Vec::from_iter(steps.iter().map(Node::text)).join("\n");
        // The stub stays first in the path.
        let script = script.replace("$HOME/bin:$PATH", "$PATH");
        for (checksum, code, expected) in [
            (EMPTY_FILE_SHA256, 0, 0),
            (EMPTY_FILE_SHA256, 10, 10),
            ("wrong", 0, 1),
        ] {
            let runner = Runner::new();
            let variables = [
                ("SKEP_SHA256", checksum),
                ("STACK", "pr-7"),
                ("RUNNER_TEMP", "."),
                ("GITHUB_PATH", "path"),
                ("GITHUB_REF_NAME", ""),
                ("CI_COMMIT_BRANCH", ""),
            ];
            let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let output = runner.run(&["sh", "-ec", &script], &variables, code);
            assert_eq!(output.status.code(), Some(expected), "{script}\n{output:?}");
            assert_eq!(runner.calls().is_empty(), expected == 1, "{script}");
        }
    }
}
