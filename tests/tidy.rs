//! Style checks, run as a test.
//!
//! Each rule is a function from a file to its violations, and is tested on samples that break it, since a rule that
//! cannot fail guards nothing. The rules work on words and lines; they do not parse Rust.
//!
//! It uses only the standard library, so that `.ci/run` can compile and run it before it builds the workspace.

use std::fs;
use std::path::{Path, PathBuf};

#[path = "tidy/budgets.rs"]
mod budgets;
#[path = "tidy/circles.rs"]
mod circles;
#[path = "tidy/counts.rs"]
mod counts;
#[path = "tidy/links.rs"]
mod links;
#[path = "tidy/rules.rs"]
mod rules;
#[path = "tidy/samples.rs"]
mod samples;
#[path = "tidy/tiers.rs"]
mod tiers;

/// A file of the workspace.
struct File {
    /// From the workspace's root, with `/`.
    path: String,
    text: String,
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("tests/ has a parent")
        .to_owned()
}

/// Every `.rs` and `Cargo.toml` of the workspace's members.
fn files() -> Vec<File> {
    let root = root();
    let mut found = Vec::new();
    for member in [
        "cli", "daemon", "deploy", "manager", "netd", "proto", "tests", "worker",
    ] {
        collect(&root, &root.join(member), &mut found);
    }
    found.sort_by(|one, other| one.path.cmp(&other.path));
    found
}

fn collect(root: &Path, folder: &Path, found: &mut Vec<File>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() {
            if name != "target" {
                collect(root, &path, found);
            }
        } else if name == "Cargo.toml" || name.ends_with(".rs") {
            let relative = path
                .strip_prefix(root)
                .unwrap()
                .to_string_lossy()
                .into_owned();
            let text = fs::read_to_string(&path).unwrap();
            found.push(File {
                path: relative,
                text,
            });
        }
    }
}

#[test]
fn every_file_follows_the_rules() {
    let files = files();
    assert!(files.len() > 50, "only {} files were found", files.len());
    let wrong: Vec<String> = files
        .iter()
        .flat_map(|file| {
            let found = rules::ALL
                .iter()
                .flat_map(|rule| rule(&file.path, &file.text));
            found
                .map(|what| format!("{}: {what}", file.path))
                .collect::<Vec<_>>()
        })
        .collect();
    assert!(
        wrong.is_empty(),
        "{} things to tidy:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}

/// Files and tests that the rows `| story | `file` | `test` |` of a text name.
fn stories(readme: &str) -> Vec<(&str, &str)> {
    let cells = readme.lines().map(|line| line.split(" | `").collect());
    let rows = cells.filter_map(|cells: Vec<&str>| match cells[..] {
        [_, file, test] => Some((file.strip_suffix('`')?, test.strip_suffix("` |")?)),
        _ => None,
    });
    rows.collect()
}

#[test]
fn every_story_has_its_test() {
    let tests = root().join("tests");
    let readme = fs::read_to_string(tests.join("README.md")).unwrap();
    let stories = stories(&readme);
    assert!(stories.len() > 20, "only {} were found", stories.len());
    for (file, test) in stories {
        let text = fs::read_to_string(tests.join(file)).unwrap();
        assert!(text.contains(&format!("fn {test}(")), "{file}: no {test}");
    }
}
