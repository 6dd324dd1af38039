//! Compares single values: env files, variables, ports and mounts.
//!
//! The tools print a file in the long syntax and with all variables resolved. skep must read the original as it reads
//! the output of one of the tools that accept it.

use std::path::Path;
use std::process::Command;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{COMPOSE, DOCKER, SKEP, setting};

const STACK_CONFIG: [&str; 4] = ["stack", "config", "-c", "compose.yaml"];
const COMPOSE_CONFIG: [&str; 5] = ["-f", "compose.yaml", "config", "--format", "json"];
/// The warnings for input that skep reads as neither tool does: an empty variable that the shell sets, in a file that
/// only `docker stack` accepts; `A= # comment`; and a backslash before a quote.
const KNOWN: [&str; 3] = [
    "docker stack would take them from your environment",
    "Compose would take the comment as the value",
    "Compose reads a backslash in this value differently",
];

/// A line of a service, and the content of `web.env`.
type Case = (String, String);

struct Generator(StdRng);

impl Generator {
    /// Chooses one of the alternatives, which `|` separates.
    fn one(&mut self, alternatives: &str) -> String {
        let all: Vec<&str> = alternatives.split('|').collect();
        (*all.choose(&mut self.0).unwrap()).to_owned()
    }

    fn several(&mut self, most: usize, mut part: impl FnMut(&mut Self) -> String) -> Vec<String> {
        (0..self.0.random_range(1..=most))
            .map(|_| part(self))
            .collect()
    }

    /// Chooses one alternative of each part.
    fn sequence(&mut self, parts: &[&str]) -> String {
        parts.iter().map(|part| self.one(part)).collect()
    }
}

/// Runs a program on a stack file. Returns its output, if it accepts the file, and its messages.
fn config(
    directory: &Path,
    program: &Path,
    args: &[&str],
    (stack, env): (&str, &str),
) -> (Option<String>, String) {
    std::fs::write(directory.join("compose.yaml"), stack).unwrap();
    std::fs::write(directory.join("web.env"), env).unwrap();
    let mut command = Command::new(program);
    command.args(args).current_dir(directory).env_clear();
    command
        .envs([("SET", "v"), ("EMPTY", "")])
        .env("HOME", directory);
    command.env(
        "DOCKER_HOST",
        format!("unix://{}/absent.sock", directory.display()),
    );
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (
        output.status.success().then(|| text(output.stdout)),
        text(output.stderr),
    )
}

/// The services of a file that skep has printed. Compose adds names to the other objects.
fn services(printed: &str) -> String {
    let lines = printed.lines().skip_while(|it| *it != "services:").skip(1);
    lines
        .take_while(|it| it.starts_with(' '))
        .collect::<Vec<_>>()
        .join("\n")
}

fn compare(generate: fn(&mut Generator) -> Case) {
    let (seed, cases) = (setting("SKEP_SEED", 1), setting("SKEP_CASES", 150));
    let mut generator = Generator(StdRng::seed_from_u64(seed));
    let place = tempfile::Builder::new().prefix("stack").tempdir().unwrap();
    let place = place.path();
    let skep = |stack: &str, env: &str| {
        let (printed, messages) = config(place, SKEP.as_ref(), &STACK_CONFIG, (stack, env));
        (printed.as_deref().map(services), messages)
    };
    let (mut compared, mut differences) = (0, Vec::new());
    for _ in 0..cases {
        let (line, env) = generate(&mut generator);
        let file = format!(
            "version: '3.9'\nservices:\n  web:\n    image: a\n    {line}\nvolumes: {{data: {{}}}}\n"
        );
        // Unlike Compose, it does not escape its output.
        let stack = config(place, &DOCKER, &STACK_CONFIG, (&file, &env))
            .0
            .map(|it| it.replace('$', "$$"));
        let compose = config(place, &COMPOSE, &COMPOSE_CONFIG, (&file, &env)).0;
        // The tools print some values, such as a relative target, that only a daemon refuses.
        let readings = stack.iter().chain(&compose).filter_map(|it| skep(it, "").0);
        let readings: Vec<String> = readings.collect();
        let (ours, messages) = skep(&file, &env);
        if readings.is_empty() || (ours.is_some() && KNOWN.iter().any(|it| messages.contains(it))) {
            continue;
        }
        compared += 1;
        if !ours.as_ref().is_some_and(|it| readings.contains(it)) {
            differences.push(format!(
                "{line} {env:?}\n  skep: {ours:?} {messages}\n  Docker: {readings:?}"
            ));
        }
    }
    assert!(
        differences.is_empty(),
        "seed {seed}:\n{}",
        differences.join("\n")
    );
    assert!(
        compared * 3 >= cases,
        "only {compared} of {cases} cases were compared"
    );
}

#[test]
fn env_files() {
    compare(|draw| {
        let lines = draw.several(2, |draw| {
            let start = draw.sequence(&["||| |export |#", "A|b_1|C.d|SET", "=|=|=|=| = |: |"]);
            let quote = draw.one("||\"|'");
            let value = draw.several(3, |draw| {
                draw.one(r#"|x|y z| |#| #c|$SET|${UNSET:-d}|$$|\n|\|=|'|"|é"#)
            });
            let value = value.concat();
            // In a quoted value of several lines, skep reads CRLF as LF.
            let end = match value.contains(['\'', '"', '\\']) {
                true => "\n".to_owned(),
                false => draw.one("\n|\r\n"),
            };
            match start.contains(['=', ':']) {
                true => format!("{start}{quote}{value}{quote}{end}"),
                false => format!("{start}{end}"),
            }
        });
        ("env_file: web.env".to_owned(), lines.concat())
    });
}

#[test]
fn interpolation() {
    compare(|draw| {
        let parts = draw.several(3, |draw| {
            let modifier = draw.sequence(&[":-|-|:+|+", "|d|a b|a:-b|$SET|${SET}|$$"]);
            let name = draw.one("SET|EMPTY|UNSET");
            draw.one(&format!(
                "x| |-|}}|$$|${name}|${{{name}}}|${{{name}{modifier}}}"
            ))
        });
        // Only at the end: `docker stack` forgets the error if another variable follows.
        let required = draw.one("||${SET:?e}|${EMPTY?e}|${EMPTY:?e}|${UNSET?e}");
        (
            format!("environment: {{V: '{}{required}'}}", parts.concat()),
            String::new(),
        )
    });
}

#[test]
fn ports() {
    compare(|draw| {
        let port = draw.sequence(&[
            "|||8080:|8080-8081:|8080-8082:|0:|:|127.0.0.1:8080:|0.0.0.0:8080:|127.0.0.1::|[::1]:8080:|65536:",
            "80|80|080|80-81|81-80|65535|0",
            "||/tcp|/udp|/UDP|/",
        ]);
        (format!("ports: ['{port}']"), String::new())
    });
}

#[test]
fn mounts() {
    compare(|draw| {
        let mount = draw.sequence(&[
            "|data:|/srv:|/srv/:|./x:|../x:|.:|~/x:|/a b:",
            "/t|/t/|/t/../u|/a b|/t//u",
        ]);
        let options = draw.several(2, |draw| draw.one("ro|rw|z|Z|nocopy|cached|rshared|slave"));
        let options = draw.one(&format!("|:{}", options.join(",")));
        (format!("volumes: ['{mount}{options}']"), String::new())
    });
}
