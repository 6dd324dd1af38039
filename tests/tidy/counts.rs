//! Keeps three habits from spreading: no crate may have more of them than `counts.txt` says.
//!
//! `SKEP_UPDATE_COUNTS=1 cargo test --workspace --test tidy` writes that file again.

use std::collections::BTreeMap;
use std::fs;

use crate::rules::{code, words};
use crate::{File, files, root};

const HEADER: &str =
    "# Crate, closures named `it`, paired `let`s, `String` errors. None may rise; see counts.rs.\n";

/// What each column counts, and what to write instead.
const HABITS: [&str; 3] = [
    "closures named `it`; name the parameter",
    "paired `let`s; write one `let` for one value",
    "`String` errors; give the error a type",
];

type Counts = [usize; 3];

/// Splits text after an opening bracket at the bracket that closes it.
fn bracketed(text: &str, open: char, close: char) -> Option<(&str, &str)> {
    let mut depth = 1;
    text.split_once(|c| {
        depth += i32::from(c == open) - i32::from(c == close);
        depth == 0
    })
}

/// Returns the text after each occurrence of `start`.
fn after<'t>(text: &'t str, start: &'t str) -> impl Iterator<Item = &'t str> {
    text.match_indices(start)
        .map(move |(at, _)| &text[at + start.len()..])
}

fn count(text: &str) -> Counts {
    let text = Vec::from_iter(text.lines().map(code)).join("\n");

    // rustfmt puts a space after an operator and before a closure's body, and none before its parameters.
    let parameters = after(&text, "|").filter_map(|rest| Some(rest.split_once('|')?.0));
    let closures = parameters.filter(|list| {
        list.starts_with(|c: char| c.is_alphabetic() || "&([_".contains(c))
            && words(list).any(|word| word == "it")
    });

    let compact: String = text.replace("->", "").split_whitespace().collect();
    let pairs = after(&compact, "let(").filter_map(|rest| {
        let (_, rest) = bracketed(rest, '(', ')')?;
        let values = rest.split_once('=')?.1.strip_prefix('(')?;
        bracketed(values, '(', ')').filter(|(_, rest)| rest.starts_with(';'))
    });

    let results = after(&compact, "Result<").filter_map(|rest| bracketed(rest, '<', '>'));
    let errors = results.filter(|(types, _)| types.trim_end_matches(',').ends_with(",String"));
    [closures.count(), pairs.count(), errors.count()]
}

fn by_crate(files: &[File]) -> BTreeMap<&str, Counts> {
    let crates = files
        .iter()
        .filter_map(|file| file.path.strip_suffix("Cargo.toml"));
    let mut totals = BTreeMap::from_iter(crates.map(|directory| (directory, [0; 3])));
    for file in files.iter().filter(|file| file.path.ends_with(".rs")) {
        // A nested crate sorts after its parent.
        let owner = totals
            .iter_mut()
            .rfind(|(directory, _)| file.path.starts_with(**directory));
        for (total, found) in owner.unwrap().1.iter_mut().zip(count(&file.text)) {
            *total += found;
        }
    }
    totals
}

/// A crate that is not recorded may have none.
fn rises(recorded: &str, actual: &BTreeMap<&str, Counts>) -> Vec<String> {
    let mut found = Vec::new();
    for (directory, counts) in actual {
        let line = recorded
            .lines()
            .find_map(|line| line.strip_prefix(directory)?.strip_prefix(' '));
        let mut limits = line.unwrap_or_default().split_whitespace();
        for (count, habit) in counts.iter().zip(HABITS) {
            let limit: usize = limits.next().map_or(0, |limit| limit.parse().unwrap());
            if *count > limit {
                found.push(format!(
                    "{directory} has {count} instead of {limit} {habit}"
                ));
            }
        }
    }
    found
}

#[test]
fn no_count_rises() {
    let files = files();
    let actual = by_crate(&files);
    let path = root().join("tests/tidy/counts.txt");
    if std::env::var_os("SKEP_UPDATE_COUNTS").is_some() {
        let mut text = HEADER.to_owned();
        for (directory, [closures, pairs, errors]) in &actual {
            text += &format!("{directory:<20} {closures:>5} {pairs:>5} {errors:>5}\n");
        }
        fs::write(&path, text).unwrap();
    }

    let rises = rises(&fs::read_to_string(path).unwrap(), &actual);
    assert!(rises.is_empty(), "{}", rises.join("\n"));
}

#[test]
fn habits_are_told_from_similar_code() {
    for (text, expected) in [
        ("a.map(|it| it.b).any(|(_, it): &T| c)", [2, 0, 0]),
        ("a.map(|item| it || it | b) // |it|", [0, 0, 0]),
        ("let (a, mut b) =\n (f(x), y);", [0, 1, 0]),
        ("let (a, b) = f(x); let (c, d) = (x).split();", [0, 0, 0]),
        ("fn f() -> Result<Vec<u8>, String> {}", [0, 0, 1]),
        ("Result<String, E>; Result<Map<K, String>>", [0, 0, 0]),
    ] {
        assert_eq!(count(text), expected, "{text}");
    }
}

#[test]
fn only_a_rise_is_refused() {
    for (directory, counts, expected) in [
        ("a/", [2, 0, 0], 0),
        ("a/", [1, 2, 0], 1),
        ("new/", [1, 0, 1], 2),
    ] {
        let found = rises("a/b/ 9 9 9\na/ 2 1 0\n", &[(directory, counts)].into());
        assert_eq!(found.len(), expected, "{found:?}");
    }
}
