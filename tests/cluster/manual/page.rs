//! Follows a tutorial as it is written, and compares the output with what the page shows.
//!
//! A `yaml` block of the page is the file `compose.yaml`, a `diff` block is an edit of that file, and a `console` block has
//! commands and their output.

use std::time::{Duration, Instant};

use skep_harness::cluster::DEADLINE;
use skep_harness::ended::CommandOutput;

/// A command that only reads has one of these words. It is repeated until the cluster has caught up, as a reader would.
const QUERIES: [&str; 5] = ["status", "ls", "ps", "curl", "services"];
const QUERY_INTERVAL: Duration = Duration::from_millis(250);

/// The words of an age, such as "Less than a second ago".
const AGES: [&str; 10] = [
    "Less", "less", "than", "About", "about", "a", "second", "seconds", "minute", "minutes",
];

/// `run` executes a line in the reader's shell, with its standard error in the output.
pub fn follow(page: &str, save: impl Fn(&str), run: impl Fn(&str) -> CommandOutput) {
    let (mut compose, mut commands) = (String::new(), 0);
    for block in page.split("```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("yaml", file) => {
                compose = file.to_owned();
                save(&compose);
            }
            ("diff", diff) => {
                compose = apply_diff(&compose, diff);
                save(&compose);
            }
            ("console", session) => {
                for step in steps(session) {
                    run_step(&run, &step);
                    commands += 1;
                }
            }
            (language, _) => panic!("a block of the unknown language {language:?}"),
        }
    }
    assert!(commands > 10, "only {commands} commands were found");
}

fn run_step(run: &impl Fn(&str) -> CommandOutput, step: &Step) {
    let is_query = step.command.split(' ').any(|word| QUERIES.contains(&word));
    let deadline = Instant::now() + DEADLINE;

    loop {
        let output = run(step.command);
        let missing = step.output.iter().find(|line| !has_line(&output.out, line));
        if output.code == step.code && missing.is_none() {
            return;
        }
        assert!(
            is_query && Instant::now() < deadline,
            "{}\nexit code {}, expected {}; missing line: {missing:?}; output:\n{}",
            step.command,
            output.code,
            step.code,
            output.out
        );
        std::thread::park_timeout(QUERY_INTERVAL);
    }
}

/// A command of the page, and what the page shows of it.
struct Step<'a> {
    command: &'a str,
    output: Vec<&'a str>,
    code: i32,
}

/// Parses a `console` block. A command has to succeed, unless an `echo $?` after it shows another exit code.
fn steps(block: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step> = Vec::new();
    let mut lines = block.lines();
    while let Some(line) = lines.next() {
        match line.strip_prefix("$ ") {
            Some("echo $?") => {
                steps.last_mut().unwrap().code = lines.next().unwrap().parse().unwrap();
            }
            Some(command) => steps.push(Step {
                command,
                output: Vec::new(),
                code: 0,
            }),
            None => steps.last_mut().unwrap().output.push(line),
        }
    }
    steps
}

/// Returns the words of a line that are the same in each run: no IDs, addresses, numbers or ages, but counts like `3/3`.
fn stable_words(line: &str) -> Vec<&str> {
    let is_stable = |word: &&str| {
        let has_digit = word.contains(|letter: char| letter.is_ascii_digit());
        let is_count = word.contains('/') && !word.contains(char::is_alphabetic);
        !word.is_empty() && !AGES.contains(word) && (!has_digit || is_count)
    };
    line.split(|letter: char| !letter.is_alphanumeric() && letter != '/')
        .filter(is_stable)
        .collect()
}

/// Whether a line of `output` has the stable words of `shown`, in their order.
fn has_line(output: &str, shown: &str) -> bool {
    let expected = stable_words(shown);
    expected.is_empty()
        || output.lines().any(|line| {
            let mut actual = stable_words(line).into_iter();
            expected
                .iter()
                .all(|word| actual.any(|other| other == *word))
        })
}

fn apply_diff(file: &str, diff: &str) -> String {
    let without = |sign: char| -> String {
        diff.lines()
            .filter(|line| !line.starts_with(sign))
            .map(|line| format!("{}\n", &line[1..]))
            .collect()
    };
    let (old, new) = (without('+'), without('-'));

    assert_eq!(file.matches(&old).count(), 1, "{diff}does not fit:\n{file}");
    file.replace(&old, &new)
}
