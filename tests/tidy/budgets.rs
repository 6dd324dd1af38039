//! The manual stays within its budget of words, every page is in the table of contents, and the README shows tested output.

use std::fs;

use super::links::{Pages, collect_pages};
use super::root;

const CONTENTS: &str = "docs/SUMMARY.md";

/// These grow with the product's commands and keys, so they have no budget.
const GENERATED: [&str; 3] = [
    "docs/commands.md",
    "docs/compose-keys.md",
    "docs/options.md",
];

/// One total for the users' and the contributors' pages. A limit for a part would be met by compressing it, or by moving its text.
const MAX_WORDS: usize = 52_000;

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
fn the_manual_is_within_its_budget() {
    let mut pages = manual();
    pages.retain(|page, _| !GENERATED.contains(&page.as_str()));
    pages.insert("README.md".to_owned(), read("README.md"));

    let counts = pages.values().map(|text| text.split_whitespace().count());
    let words: usize = counts.sum();
    assert!(
        words <= MAX_WORDS,
        "{words} words instead of {MAX_WORDS}: drop a topic"
    );
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let contents = read(CONTENTS);
    for page in manual().keys() {
        let link = format!("]({})", page.trim_start_matches("docs/"));
        assert!(contents.contains(&link), "add {page} to {CONTENTS}");
    }
}

/// A lab test compares the tutorial with the real output, which then holds for the README too.
#[test]
fn the_readme_shows_only_output_of_the_tutorial() {
    let tutorial = read("docs/getting-started.md");
    for page in ["README.md", "README.zh-CN.md"] {
        let text = read(page);
        let (_, rest) = text.split_once("```console\n").expect(page);
        let (session, _) = rest.split_once("```").expect(page);

        for line in session.lines().filter(|line| !line.starts_with("$ ")) {
            let is_shown = tutorial.lines().any(|shown| shown == line);
            assert!(is_shown, "{page}: the tutorial does not show {line:?}");
        }
    }
}
