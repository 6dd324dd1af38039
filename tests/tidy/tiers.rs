//! The quick tier has exactly the lab tests that `tests/README.md` lists, so that it neither loses a feature nor grows unnoticed.

use std::fs;

use crate::rules::SLOW_TIER;
use crate::{File, files, root, stories};

/// The lab tests without the mark of the slow tier, each with its file below `tests/`.
fn quick_lab_tests(files: &[File]) -> Vec<(&str, &str)> {
    let mut tests = Vec::new();
    for file in files {
        let path = file.path.strip_prefix("tests/");
        let Some(path) = path.filter(|path| path.starts_with("cluster/")) else {
            continue;
        };

        let (mut is_test, mut is_slow) = (false, false);
        for line in file.text.lines().map(str::trim) {
            is_test |= line == "#[test]" || line.starts_with("#[tokio::test");
            is_slow |= line == SLOW_TIER;
            let Some(signature) = line.trim_start_matches("async ").strip_prefix("fn ") else {
                continue;
            };
            if is_test && !is_slow {
                tests.push((path, signature.split('(').next().unwrap_or(signature)));
            }
            (is_test, is_slow) = (false, false);
        }
    }
    tests
}

fn mismatches(files: &[File], readme: &str) -> Vec<String> {
    let mut sections = readme.split("\n## ");
    let table = sections.find(|section| section.starts_with("Lab tests of the quick tier\n"));
    let listed = stories(table.expect("tests/README.md has the table of the quick tier"));
    let quick = quick_lab_tests(files);

    let mut wrong = Vec::new();
    for (file, test) in quick.iter().filter(|test| !listed.contains(test)) {
        wrong.push(format!(
            "{file}: add {SLOW_TIER} to {test}, or list it in tests/README.md if its feature has no quick test"
        ));
    }
    for (file, test) in listed.iter().filter(|test| !quick.contains(test)) {
        wrong.push(format!(
            "{file}: tests/README.md lists {test}, which is not in the quick tier"
        ));
    }
    wrong
}

#[test]
fn the_quick_tier_has_the_listed_lab_tests() {
    let readme = fs::read_to_string(root().join("tests/README.md")).unwrap();
    let wrong = mismatches(&files(), &readme);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_lab_test_in_the_wrong_tier_is_reported() {
    let files = [File {
        path: "tests/cluster/a.rs".to_owned(),
        text: format!(
            "#[test]\nfn listed() {{}}\n#[test]\n{SLOW_TIER}\nfn slow() {{}}\nfn no_test() {{}}\n#[test]\nfn unlisted() {{}}\n"
        ),
    }];
    let readme = "\n## Lab tests of the quick tier\n| A | `cluster/a.rs` | `listed` |\n| B | `cluster/a.rs` | `slow` |\n";

    let wrong = mismatches(&files, readme);

    assert_eq!(wrong.len(), 2, "{wrong:?}");
    assert!(wrong[0].contains("to unlisted,"), "{wrong:?}");
    assert!(wrong[1].contains("lists slow,"), "{wrong:?}");
}
