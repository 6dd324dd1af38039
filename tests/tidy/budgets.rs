//! Every page of the manual stays within its budget of words, and is in the table of contents.

use std::collections::BTreeMap;
use std::fs;

use super::links::{Pages, collect_pages};
use super::root;

const BUDGETS: &str = "tests/tidy/budgets.txt";
const CONTENTS: &str = "docs/SUMMARY.md";

/// These grow with the product's commands and keys, so they have no budget.
const GENERATED: [&str; 3] = [
    "docs/commands.md",
    "docs/compose-keys.md",
    "docs/options.md",
];

/// What a user can read in an evening: all pages but those for contributors.
const MAX_GUIDE_WORDS: usize = 40_000;
const MAX_INTERNAL_WORDS: usize = 15_000;

/// Returns what is wrong with `pages`, given one line `PAGE WORDS` for each.
fn violations(pages: &Pages, budgets: &str) -> Vec<String> {
    let mut limits = BTreeMap::new();
    for line in budgets.lines() {
        let (page, words) = line.split_once(' ').expect("a line is PAGE WORDS");
        limits.insert(page, words.parse::<usize>().unwrap());
    }

    let mut wrong = Vec::new();
    let mut guides = 0;
    let mut internals = 0;
    for (page, text) in pages {
        let Some(limit) = limits.remove(page.as_str()) else {
            wrong.push(format!("{page} has no budget"));
            continue;
        };
        let words = text.split_whitespace().count();
        if words > limit {
            wrong.push(format!("{page} has {words} words; its budget is {limit}"));
        }
        if page.starts_with("docs/internals/") {
            internals += limit;
        } else {
            guides += limit;
        }
    }

    wrong.extend(limits.keys().map(|page| format!("{page} does not exist")));
    for (part, total, limit) in [
        ("guides", guides, MAX_GUIDE_WORDS),
        ("internals", internals, MAX_INTERNAL_WORDS),
    ] {
        if total > limit {
            wrong.push(format!(
                "the budgets of the {part} add up to {total} words; the limit is {limit}"
            ));
        }
    }
    wrong
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

fn manual() -> Pages {
    let mut pages = Pages::new();
    collect_pages(&root().join("docs"), &mut pages);
    pages.remove(CONTENTS);
    pages
}

#[test]
fn every_page_is_within_its_budget() {
    let mut pages = manual();
    pages.retain(|page, _| !GENERATED.contains(&page.as_str()));
    pages.insert("README.md".to_owned(), read("README.md"));

    let wrong = violations(&pages, &read(BUDGETS));

    assert!(wrong.is_empty(), "see {BUDGETS}:\n{}", wrong.join("\n"));
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let contents = read(CONTENTS);
    for page in manual().keys() {
        let link = format!("]({})", page.trim_start_matches("docs/"));
        assert!(contents.contains(&link), "add {page} to {CONTENTS}");
    }
}

#[test]
fn long_pages_and_wrong_budgets_are_refused() {
    let pages = Pages::from([("docs/a.md".to_owned(), "one two\nthree".to_owned())]);
    for (budgets, is_valid) in [
        ("docs/a.md 3", true),
        ("docs/a.md 2", false),
        ("", false),
        ("docs/a.md 3\ndocs/gone.md 3", false),
        ("docs/a.md 40001", false),
    ] {
        let wrong = violations(&pages, budgets);

        assert_eq!(wrong.is_empty(), is_valid, "{budgets}: {wrong:?}");
    }
}
