//! Every relative link in a Markdown file names an existing file, and every anchor a heading.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::root;

/// Directories whose Markdown files are not part of the project's documentation.
const SKIPPED: [&str; 3] = [".git", "target", "fixtures"];

/// The text of each Markdown file, by its path from the workspace's root.
pub(super) type Pages = BTreeMap<String, String>;

pub(super) fn collect_pages(directory: &Path, pages: &mut Pages) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy();

        if path.is_dir() && !SKIPPED.contains(&&*name) {
            collect_pages(&path, pages);
        } else if name.ends_with(".md") {
            let relative = path.strip_prefix(root()).unwrap().to_string_lossy();
            pages.insert(relative.into_owned(), fs::read_to_string(&path).unwrap());
        }
    }
}

/// Returns the lines outside fenced code blocks, with their numbers.
fn prose(text: &str) -> Vec<(usize, &str)> {
    let mut lines = Vec::new();
    let mut is_fenced = false;
    for (number, line) in (1..).zip(text.lines()) {
        if line.trim_start().starts_with("```") {
            is_fenced = !is_fenced;
        } else if !is_fenced {
            lines.push((number, line));
        }
    }
    lines
}

/// Returns the targets of the links in a line, except those in inline code.
fn targets(line: &str) -> Vec<&str> {
    let outside_code = line.split('`').step_by(2);
    outside_code
        .flat_map(|text| text.split("](").skip(1))
        .filter_map(|rest| Some(rest.split_once(')')?.0))
        .collect()
}

/// Returns the anchors that GitHub gives to the headings of a page.
fn anchors(text: &str) -> Vec<String> {
    let mut counts = BTreeMap::new();
    let mut anchors = Vec::new();
    for (_, line) in prose(text) {
        let Some(heading) = line.strip_prefix('#') else {
            continue;
        };
        let mut anchor = heading.trim_start_matches('#').trim().to_lowercase();
        anchor.retain(|letter| letter.is_alphanumeric() || " -_".contains(letter));
        let anchor = anchor.replace(' ', "-");

        // A repeated heading gets a number.
        let count = counts.entry(anchor.clone()).or_insert(0_usize);
        anchors.push(match *count {
            0 => anchor,
            count => format!("{anchor}-{count}"),
        });
        *count += 1;
    }
    anchors
}

/// Returns the path from the workspace's root of a file that `page` links to, or `None` if it is outside the workspace.
fn resolve(page: &str, file: &str) -> Option<String> {
    if file.is_empty() {
        return Some(page.to_owned());
    }

    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in file.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// Returns each broken link as `PAGE:LINE: TARGET`. `exists` tells whether there is a file that is no page.
fn broken_links(pages: &Pages, exists: impl Fn(&str) -> bool) -> Vec<String> {
    let resolves = |page: &str, target: &str| {
        let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
        let Some(path) = resolve(page, file) else {
            return false;
        };
        match pages.get(&path) {
            Some(text) => anchor.is_empty() || anchors(text).contains(&anchor.to_owned()),
            None => exists(&path),
        }
    };

    let mut broken = Vec::new();
    for (page, text) in pages {
        for (number, line) in prose(text) {
            for target in targets(line) {
                if !target.contains("://") && !resolves(page, target) {
                    broken.push(format!("{page}:{number}: {target}"));
                }
            }
        }
    }
    broken
}

#[test]
fn every_relative_link_resolves() {
    let mut pages = Pages::new();
    collect_pages(&root(), &mut pages);
    assert!(pages.len() > 40, "only {} pages were found", pages.len());

    let broken = broken_links(&pages, |path| root().join(path).exists());

    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn links_to_missing_files_and_headings_are_refused() {
    let guide = "# Guide\n## Traefik's `labels`\n## Limits\n## Limits\n```sh\n# Comment\n```\n";
    for (link, is_valid) in [
        ("[a](guide.md)", true),
        ("[`a`](../docs/guide.md#traefiks-labels)", true),
        ("[a](guide.md#limits-1)", true),
        ("[a](#own)", true),
        ("![a](image.png)", true),
        ("[a](https://example.com/missing.md)", true),
        ("`[a](missing.md)`", true),
        ("[a](missing.md)", false),
        ("[`a`](guide.md#missing)", false),
        ("[a](guide.md#comment)", false),
        ("[a](guide.md#limits-2)", false),
        ("[a](guide.md) and [b](#guide)", false),
        ("[a](../../docs/guide.md)", false),
    ] {
        let pages = Pages::from([
            ("docs/guide.md".to_owned(), guide.to_owned()),
            ("docs/own.md".to_owned(), format!("# Own\n{link}\n")),
        ]);

        let broken = broken_links(&pages, |path| path == "docs/image.png");

        assert_eq!(broken.is_empty(), is_valid, "{link}: {broken:?}");
    }
}
