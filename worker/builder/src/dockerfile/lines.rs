//! Cuts a Dockerfile into instructions: joins continued lines, drops comments and collects heredocs. Pure.
//!
//! The parser crate knows only a single heredoc at the start of a `RUN` command, and would read the body of any other as
//! instructions. So it gets one instruction at a time.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use crate::error::LineError;
use crate::expand::{Expander, split};

/// One instruction, not yet parsed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Line {
    /// The number of its first line, from 1.
    pub number: usize,
    pub text: String,
    pub heredocs: Vec<Heredoc>,
    /// The lines of the heredocs as they are written, each after a newline.
    pub bodies: String,
}

/// A heredoc.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Heredoc {
    /// The delimiter, without quotes.
    pub name: String,
    /// Without leading tabs if it was opened with `<<-`.
    pub body: String,
    /// Whether the delimiter is not quoted.
    pub expands: bool,
}

pub fn cut(text: &str, escape: char) -> Result<Vec<Line>, LineError> {
    let is_code = |(_, line): &(usize, &str)| {
        let line = line.trim_start();
        !line.is_empty() && !line.starts_with('#')
    };
    let (mut rest, mut lines) = (text.lines().enumerate(), Vec::new());
    let ends = Ends {
        text,
        last: Default::default(),
    };
    while let Some((index, first)) = rest.find(is_code) {
        let (mut text, mut next) = (String::new(), Some(first));
        while let Some(line) = next {
            let continued = line.trim_end().strip_suffix(escape);
            let continued = continued.filter(|it| !it.ends_with(escape));
            text.push_str(continued.unwrap_or(line));
            next = continued.and_then(|_| rest.find(is_code)).map(|it| it.1);
        }
        let mut line = Line {
            number: index + 1,
            text: text.trim().to_owned(),
            heredocs: Vec::new(),
            bodies: String::new(),
        };
        for marker in markers(&line.text) {
            let read = read_heredoc(&marker, &ends, &mut rest, &mut line);
            read.map_err(|reason| LineError::new(index + 1, reason))?;
        }
        lines.extend((!line.text.is_empty()).then_some(line));
    }
    Ok(lines)
}

/// Removes the space in `<< EOF`, which the parser crate does not accept in a `COPY`.
pub fn with_attached_markers(text: &str, line: &Line) -> String {
    match line.heredocs.is_empty() {
        true => text.to_owned(),
        false => split(text, '\\')
            .join(" ")
            .replace(" << ", " <<")
            .replace(" <<- ", " <<-"),
    }
}

/// What opens a heredoc.
struct Marker {
    delimiter: String,
    strips_tabs: bool,
    /// A space follows the `<<`, so it may be a shift in shell arithmetic instead.
    is_spaced: bool,
}

fn markers(text: &str) -> Vec<Marker> {
    let words = split(text, '\\');
    let mut keywords = words.iter().map(|word| word.to_ascii_uppercase());
    let keyword = keywords.find(|word| word != "ONBUILD").unwrap_or_default();
    if !["RUN", "COPY", "ADD"].contains(&keyword.as_str()) {
        return Vec::new();
    }
    let marker = |(index, word): (usize, &String)| {
        let rest = word.trim_start_matches(|c: char| c.is_ascii_digit());
        let rest = rest.strip_prefix("<<").filter(|it| !it.contains('<'))?;
        let attached = rest.trim_prefix('-');
        let delimiter = match attached {
            "" => words.get(index + 1)?,
            attached => attached,
        };
        Some(Marker {
            delimiter: delimiter.to_owned(),
            strips_tabs: rest.starts_with('-'),
            is_spaced: attached.is_empty(),
        })
    };
    words.iter().enumerate().filter_map(marker).collect()
}

/// Returns a line as it is compared with a delimiter.
fn as_delimiter(line: &str, strips_tabs: bool, is_exact: bool) -> &str {
    let line = if is_exact { line } else { line.trim_end() };
    if strips_tabs {
        line.trim_start_matches('\t')
    } else {
        line
    }
}

/// Tells whether a heredoc has an end, without reading the rest of the file for each one.
struct Ends<'a> {
    text: &'a str,
    /// For each form of [`as_delimiter`], the index of the last line with a text.
    last: [[OnceCell<BTreeMap<&'a str, usize>>; 2]; 2],
}

impl Ends<'_> {
    fn has(&self, name: &str, from: usize, strips_tabs: bool, is_exact: bool) -> bool {
        let last = self.last[usize::from(strips_tabs)][usize::from(is_exact)].get_or_init(|| {
            let lines = self
                .text
                .lines()
                .map(|it| as_delimiter(it, strips_tabs, is_exact));
            let mut last = BTreeMap::new();
            last.extend(lines.zip(0..));
            last
        });
        last.get(name).is_some_and(|index| *index >= from)
    }
}

fn read_heredoc(
    marker: &Marker,
    ends: &Ends<'_>,
    rest: &mut std::iter::Enumerate<std::str::Lines<'_>>,
    line: &mut Line,
) -> Result<(), String> {
    let expander = Expander {
        variables: &Default::default(),
        escape: '\\',
        budget: &Default::default(),
    };
    let name = expander.word(&marker.delimiter)?;
    let (from, strips_tabs) = (
        rest.clone().next().map_or(usize::MAX, |it| it.0),
        marker.strips_tabs,
    );
    // Spaces after the delimiter cannot be seen, so such a line ends the heredoc if no exact one does.
    let is_exact = ends.has(&name, from, strips_tabs, true);
    if name.is_empty() || !ends.has(&name, from, strips_tabs, is_exact) {
        return match marker.is_spaced {
            true => Ok(()),
            false => Err(format!(
                "the heredoc has no end: add a line with only {name}"
            )),
        };
    }
    let mut body = String::new();
    for (_, text) in rest {
        if as_delimiter(text, strips_tabs, is_exact) == name {
            line.bodies.extend(["\n", name.as_str()]);
            break;
        }
        line.bodies.extend(["\n", text]);
        body.extend([as_delimiter(text, strips_tabs, true), "\n"]);
    }
    line.heredocs.push(Heredoc {
        expands: !marker.delimiter.contains(['"', '\'']),
        name,
        body,
    });
    Ok(())
}
