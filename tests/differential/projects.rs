//! Compares `skep stack config` with Compose on whole projects.
//!
//! Each tool prints one resolved file. Both files must describe the same stack and the same builds, except as
//! `differences.txt` says.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::path::Path;
use std::process::{Command, Output};

use skep_deploy::stack::{ComposeError, ProjectEnv, Request, convert, load_builds};

use super::generate::{self, Project};
use super::{COMPOSE, SKEP, setting};

/// Lines such as `service shop_web: spec.task.container.env[0] = "A=1"`.
type Facts = BTreeSet<String>;

fn data(name: &str) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("differential");
    std::fs::read_to_string(directory.join(name)).unwrap()
}

/// Runs a tool in a project's directory.
fn run(command: &mut Command, project: &Project, directory: &Path) -> Output {
    let socket = format!("unix://{}/absent.sock", directory.display());
    command
        .current_dir(directory)
        .env_clear()
        .envs(&project.variables);
    command.env("HOME", directory).env("DOCKER_HOST", socket);
    command.output().unwrap()
}

/// Adds a fact for each line of the debug form of `value`, with the lines that it is nested in.
fn add_facts(facts: &mut Facts, object: &str, value: &dyn Debug) {
    let mut path: Vec<&str> = Vec::new();
    let text = format!("{value:#?}");
    let mut previous = "";
    for line in text.lines() {
        let content = line.trim().trim_end_matches(',');
        if content.ends_with(['{', '[', '(']) {
            path.push(content.split_once(':').map_or("", |(field, _)| field));
            previous = "";
        } else if matches!(content, "}" | "]" | ")") {
            path.pop();
        } else {
            let fields = Vec::from_iter(path.iter().copied().filter(|field| !field.is_empty()));
            let fields = fields.join(".");
            // The order counts in a command line.
            if fields.ends_with("args") || fields.ends_with("entrypoint") {
                facts.insert(format!("{object} {fields} {previous} {content}"));
            } else {
                facts.insert(format!("{object} {fields} {content}"));
            }
            previous = content;
        }
    }
}

/// Returns what a printed file would deploy.
fn facts(printed: &str, stack: &str, project: &Project) -> Result<Facts, ComposeError> {
    let file = Path::new("/printed/compose.yaml");
    let read = |path: &Path| {
        if path == file {
            Ok(printed.into())
        } else {
            std::fs::read(path)
        }
    };
    // Secrets name their variables. Others must not fill in what the tool left unset.
    let mut variables = project.variables.clone();
    variables.retain(|name, _| !name.starts_with("COMPOSE_"));
    let around = ProjectEnv {
        read: &read,
        variables,
        directory: "/printed".into(),
    };
    let request = Request {
        stack: Some(stack.to_owned()),
        profiles: ["*".to_owned()].into(),
        ..Request::default()
    };
    let (loaded, builds) = load_builds(&request, &around)?;
    let desired = convert(stack, &loaded, &around)?;

    let mut facts = Facts::new();
    for service in &desired.services {
        let name = &service.spec.name;
        add_facts(&mut facts, name, &service.spec);
        facts.insert(format!("{name} networks {:?}", service.networks));
        facts.insert(format!("{name} secrets {:?}", service.secrets));
        facts.insert(format!("{name} configs {:?}", service.configs));
        facts.insert(format!("{name} depends_on {:?}", service.after));
    }
    for network in &desired.networks {
        add_facts(
            &mut facts,
            &network.spec.name,
            &(&network.spec, network.external),
        );
    }
    for file in desired.secrets.iter().chain(&desired.configs) {
        let content = file.content.as_deref().map(String::from_utf8_lossy);
        add_facts(
            &mut facts,
            &file.name,
            &(content, &file.labels, file.template),
        );
    }
    for build in &builds {
        let dockerfile = build.dockerfile.as_deref().unwrap_or("Dockerfile");
        let fields: [(&str, &dyn Debug); 11] = [
            ("context", &build.context),
            ("dockerfile", &dockerfile),
            ("target", &build.target),
            ("args", &build.args),
            ("labels", &build.labels),
            ("tags", &build.tags),
            ("secrets", &build.secrets),
            ("network", &build.network),
            ("cache_from", &build.cache_from),
            ("flags", &[build.no_cache, build.pull]),
            ("contexts", &build.contexts),
        ];
        for (field, value) in fields {
            facts.insert(format!("{} build.{field} {value:?}", build.service));
        }
    }
    Ok(facts)
}

/// Returns the differences, or `None` if Compose refuses the project.
fn differences(project: &Project) -> Option<Vec<String>> {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path().join("shop");
    for (path, text) in &project.files {
        let path = directory.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    let named = |flag| {
        project
            .named
            .iter()
            .flat_map(move |file| [flag, file.as_str()])
    };

    let mut compose = Command::new(&*COMPOSE);
    compose.args(named("-f")).args(&project.flags).arg("config");
    let theirs = run(&mut compose, project, &directory);
    if !theirs.status.success() {
        return None;
    }

    let mut skep = Command::new(std::env::var("SKEP_PROGRAM").unwrap_or(SKEP.to_owned()));
    skep.args(["stack", "config"])
        .args(named("-c"))
        .args(&project.flags);
    let ours = run(&mut skep, project, &directory);
    if !ours.status.success() {
        let messages = String::from_utf8_lossy(&ours.stderr);
        let error = messages.lines().last().unwrap_or_default();
        return Some(vec![format!("refused: {error}")]);
    }

    let ours = String::from_utf8_lossy(&ours.stdout);
    let theirs = String::from_utf8_lossy(&theirs.stdout);
    let stack = theirs
        .lines()
        .find_map(|line| line.strip_prefix("name: "))
        .unwrap();
    let found = match (facts(&ours, stack, project), facts(&theirs, stack, project)) {
        (Ok(ours), Ok(theirs)) => {
            let only_ours = ours
                .difference(&theirs)
                .map(|fact| format!("only skep: {fact}"));
            let only_theirs = theirs
                .difference(&ours)
                .map(|fact| format!("only Compose: {fact}"));
            only_ours.chain(only_theirs).collect()
        }
        (Err(error), _) => vec![format!("skep's output is refused: {error}")],
        (_, Err(error)) => vec![format!("Compose's output is refused: {error}")],
    };
    Some(found)
}

#[test]
fn projects() {
    let forms = data("keys.txt");
    let accepted = data("differences.txt");
    let accepted = accepted
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let accepted = Vec::from_iter(accepted.map(|line| {
        let parts = Vec::from_iter(line.split(" | "));
        <[&str; 3]>::try_from(parts).expect(line)
    }));

    let first = setting("SKEP_SEED", 1);
    let cases = setting("SKEP_CASES", 150);
    let mut compared = 0;
    let mut uses = BTreeMap::<&str, usize>::new();
    let mut failed = Vec::new();
    for seed in first..first + cases {
        let project = generate::project(&forms, seed);
        let Some(mut found) = differences(&project) else {
            continue;
        };
        compared += 1;

        let input = project.to_string();
        for [difference, trigger, reason] in accepted.iter().filter(|line| input.contains(line[1]))
        {
            let before = found.len();
            found.retain(|fact| !fact.contains(difference));
            if found.len() < before {
                *uses.entry(reason).or_default() += 1;
                println!("seed {seed}: accepted: {difference} | {trigger}");
            }
        }
        if !found.is_empty() {
            println!("seed {seed} differs:\n{}\n{input}", found.join("\n"));
            failed.push(seed);
        }
    }

    println!("{compared} of {cases} projects were compared; accepted: {uses:#?}");
    assert!(failed.is_empty(), "these seeds differ: {failed:?}");
    assert!(compared * 2 >= cases, "Compose refused most projects");
}
