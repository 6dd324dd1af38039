//! The manual stays within its budget of words, and every page is in the table of contents.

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

/// What a user can read in an evening: all pages but those for contributors.
const MAX_GUIDE_WORDS: usize = 40_000;
const MAX_INTERNAL_WORDS: usize = 15_000;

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

    for (is_internal, limit) in [(false, MAX_GUIDE_WORDS), (true, MAX_INTERNAL_WORDS)] {
        let part = pages
            .iter()
            .filter(|(page, _)| page.starts_with("docs/internals/") == is_internal);
        let words: usize = part.map(|(_, text)| text.split_whitespace().count()).sum();
        assert!(
            words <= limit,
            "{words} words instead of {limit}: drop a topic"
        );
    }
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let contents = read(CONTENTS);
    for page in manual().keys() {
        let link = format!("]({})", page.trim_start_matches("docs/"));
        assert!(contents.contains(&link), "add {page} to {CONTENTS}");
    }
}
