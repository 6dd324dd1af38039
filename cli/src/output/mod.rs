//! How things are shown: tables for people, JSON and templates for programs. Decides nothing.

pub mod aligned;
pub mod escape;
pub mod fields;
pub mod filter;
pub mod format;
pub mod ports;
pub mod progress;
mod redact;
pub mod size;
pub mod unread;

use std::io::{self, IsTerminal, Write};

use anyhow::{Context, bail};
use comfy_table::{ContentArrangement, Table};
use serde::Serialize;
use serde_json::Value;
use skep_proto::template::Template;

use crate::args::ListArgs;
use crate::terminal;
pub use format::Format;

/// Characters of an id in a table.
const SHORT_ID: usize = 12;
/// Characters of a message in a table.
const SHORT_TEXT: usize = 60;
/// Characters of a reason in a table.
const SHORT_REASON: usize = 160;
/// On a terminal at least so many, and at most half of its width: with the other columns a row takes two lines of it.
const LEAST_REASON: usize = 40;

/// A column: its heading and what stands in it. The flag says whether to show it whole.
pub type Column<T> = (&'static str, fn(&T, Width) -> String);

/// What a list shows of its rows.
pub struct Shown<T: 'static> {
    /// The table's columns.
    pub columns: &'static [Column<T>],
    /// What templates find besides, or instead of a column of the same name: Docker's other fields.
    pub fields: &'static [Column<T>],
}

impl<T: 'static> Shown<T> {
    /// All, in the order in which later ones count.
    fn all(&self) -> impl Iterator<Item = &'static Column<T>> + use<T> {
        self.columns.iter().chain(self.fields)
    }
}

impl<T: 'static> From<&'static [Column<T>]> for Shown<T> {
    fn from(columns: &'static [Column<T>]) -> Self {
        let fields = &[];
        Self { columns, fields }
    }
}

/// Whether a cell is shown whole.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Width {
    /// Ids and messages are cut.
    Short,
    /// The same on a terminal with so many columns, where reasons are cut further.
    Terminal(u16),
    /// Nothing is cut.
    Whole,
}

impl Width {
    /// An id, cut where asked for.
    pub fn id(self, id: &str) -> String {
        self.cut(id, SHORT_ID, "")
    }

    /// An image, without the digest behind its name where less is asked for.
    pub fn image(self, image: &str) -> String {
        let name = image.split_once('@').map(|(name, _)| name);
        let name = name.filter(|_| self != Self::Whole);
        name.unwrap_or(image).to_owned()
    }

    /// A message on one line, cut where asked for.
    pub fn text(self, text: &str) -> String {
        self.cut(&text.replace('\n', " "), SHORT_TEXT, "…")
    }

    /// Why something is not as it should be, on one line. What to do stands at its end, so more of it is shown.
    pub fn reason(self, text: &str) -> String {
        let most = match self {
            Self::Terminal(columns) => usize::from(columns / 2).clamp(LEAST_REASON, SHORT_REASON),
            Self::Short | Self::Whole => SHORT_REASON,
        };
        self.cut(&text.replace('\n', " "), most, "…")
    }

    fn cut(self, text: &str, most: usize, mark: &str) -> String {
        if self == Self::Whole || text.chars().count() <= most {
            return text.to_owned();
        }
        let kept = most - mark.chars().count();
        text.chars().take(kept).chain(mark.chars()).collect()
    }
}

/// Writes `text` and a line's end to the standard output, with control characters escaped. A reader that has gone
/// away is no error.
///
/// # Errors
/// What the system says when it cannot write.
pub fn line(text: &str) -> io::Result<()> {
    raw_line(&escape::lines(text))
}

fn raw_line(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match out
        .write_all(text.as_bytes())
        .and_then(|()| out.write_all(b"\n"))
    {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        other => other,
    }
}

/// Clears the terminal: what is written next stands at its top.
///
/// # Errors
/// What the system says when it cannot write.
pub fn clear() -> io::Result<()> {
    io::stdout().lock().write_all(b"\x1b[2J\x1b[H")
}

/// Writes `text` and a line's end to the standard error output.
pub fn notice(text: &str) {
    // Nobody is left to be told where even this cannot be written.
    drop(writeln!(io::stderr().lock(), "{}", escape::lines(text)));
}

/// Asks at the terminal: no line ends behind the question.
///
/// # Errors
/// What the system says when it cannot write.
pub fn ask(question: &str) -> io::Result<()> {
    let mut err = io::stderr().lock();
    err.write_all(escape::lines(question).as_bytes())?;
    err.flush()
}

/// Prints an error with its causes, without the credentials that it may repeat.
pub fn error(error: &anyhow::Error) {
    notice(&format!("Error: {}", redact::redact(&format!("{error:#}"))));
}

/// Prints those rows of a list that pass its filters, in the form asked for. `id` gives what `--quiet` prints.
///
/// # Errors
/// A filter or template that does not fit, and what the system says when it cannot write.
pub fn list<T: Serialize + 'static>(
    rows: &[T],
    shown: impl Into<Shown<T>>,
    id: fn(&T) -> &str,
    args: &ListArgs,
) -> anyhow::Result<()> {
    let shown = shown.into();
    let width = match &args.format {
        _ if args.no_trunc => Width::Whole,
        Format::Table if io::stdout().is_terminal() => Width::Terminal(terminal::size().1),
        _ => Width::Short,
    };
    let rows = filter::pass(rows, &args.filter)?;
    if args.quiet {
        for row in rows {
            line(&width.id(id(row)))?;
        }
        return Ok(());
    }
    for text in texts(&rows, &shown, &args.format, width)? {
        line(&text)?;
    }
    Ok(())
}

/// A list in the form asked for: what is printed, each with a line's end behind it.
fn texts<T: Serialize + 'static>(
    rows: &[&T],
    shown: &Shown<T>,
    format: &Format,
    width: Width,
) -> anyhow::Result<Vec<String>> {
    let fields = rows.iter().map(|row| fields::of(*row, shown, width));
    match format {
        Format::Json => fields.map(|row| Ok(row?.to_string())).collect(),
        Format::Array => Ok(vec![serde_json::to_string_pretty(rows)?]),
        Format::Table => Ok(vec![table(rows.iter().copied(), shown.columns, width)]),
        Format::Template(template) => fields.map(|row| run(template, &row?)).collect(),
        Format::TableOf(template) => {
            let lines = lines_of(rows, shown, template, width)?;
            Ok(vec![aligned::aligned(&lines)])
        }
    }
}

/// As [`list`], of rows that are known by a name. Unlike the beginning of an id, that of a name names nothing, or another
/// thing: `--quiet` prints it whole.
///
/// # Errors
/// As there.
pub fn named<T: Serialize + 'static>(
    rows: &[T],
    shown: impl Into<Shown<T>>,
    name: fn(&T) -> &str,
    args: &ListArgs,
) -> anyhow::Result<()> {
    let args = ListArgs {
        no_trunc: args.no_trunc || args.quiet,
        ..args.clone()
    };
    list(rows, shown, name, &args)
}

fn run(template: &Template, fields: &Value) -> anyhow::Result<String> {
    template.run(fields).context("--format")
}

/// The headings, then a line for each row.
fn lines_of<T: Serialize + 'static>(
    rows: &[&T],
    shown: &Shown<T>,
    template: &Template,
    width: Width,
) -> anyhow::Result<Vec<String>> {
    let fields = rows.iter().map(|row| fields::of(*row, shown, width));
    let mut fields = fields.collect::<Result<Vec<_>, _>>()?;
    fields.iter_mut().for_each(escape_cells);
    let headings = match fields.first() {
        Some(first) => run(template, &fields::headings(first, shown))?,
        // Which keys a row has of its own is not known without one.
        None => template
            .run(&fields::headings(&fields::without_row(shown), shown))
            .unwrap_or_default(),
    };
    let rows = fields.iter().map(|fields| run(template, fields));
    std::iter::once(Ok(headings)).chain(rows).collect()
}

/// Tabs and line ends divide the table, so only the template may add them.
fn escape_cells(value: &mut Value) {
    match value {
        Value::String(text) => *text = escape::inline(text).into_owned(),
        Value::Array(items) => items.iter_mut().for_each(escape_cells),
        Value::Object(fields) => fields.values_mut().for_each(escape_cells),
        _ => {}
    }
}

/// `rows` as a table without lines, as Docker shows it.
pub fn table<'a, T: 'a>(
    rows: impl IntoIterator<Item = &'a T>,
    columns: &[Column<T>],
    width: Width,
) -> String {
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(columns.iter().map(|(heading, _)| *heading));
    for row in rows {
        let cells = columns.iter().map(|(_, cell)| cell(row, width));
        table.add_row(cells.map(|cell| escape::inline(&cell).into_owned()));
    }
    let last = columns.len().saturating_sub(1);
    for (number, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, if number == last { 0 } else { 3 }));
    }
    let lines: Vec<String> = table
        .lines()
        .map(|line| line.trim_end().to_owned())
        .collect();
    lines.join("\n")
}

/// Prints objects in full: JSON as it is, or as indented `key: value` lines.
///
/// # Errors
/// A template that does not fit, and what the system says when it cannot write.
pub fn objects<T: Serialize>(objects: &[T], format: Format) -> anyhow::Result<()> {
    let none = vec![Value::Null; objects.len()];
    inspected(objects, &none, format)
}

/// Prints objects in full. As JSON each has its own keys and, beside them, Docker's; a template finds its fields in
/// Docker's structure, and the object's own keys besides.
///
/// # Errors
/// A template that does not fit, and what the system says when it cannot write.
pub fn inspected<T: Serialize>(
    objects: &[T],
    docker: &[Value],
    format: Format,
) -> anyhow::Result<()> {
    match format {
        Format::Json | Format::Array => {
            let both = objects.iter().zip(docker);
            let both = both.map(|(object, docker)| fields::beside(docker, object));
            let both: Vec<Value> = both.collect::<Result<_, _>>()?;
            line(&serde_json::to_string_pretty(&both)?)?;
        }
        Format::Table => {
            for object in objects {
                let mut text = String::new();
                outline(&serde_json::to_value(object)?, 0, &mut text);
                line(text.trim_end())?;
            }
        }
        Format::Template(template) => {
            for (object, docker) in objects.iter().zip(docker) {
                let text = run(&template, &fields::with(docker, object)?)?;
                // A program that asks for a value, such as the content of a config, needs it unchanged.
                match io::stdout().is_terminal() {
                    true => line(&text)?,
                    false => raw_line(&text)?,
                }
            }
        }
        Format::TableOf(_) => bail!("--format: \"table TEMPLATE\" is for lists"),
    }
    Ok(())
}

/// Adds `value` to `text` as lines indented by its depth; empty things are left out.
fn outline(value: &Value, depth: usize, text: &mut String) {
    let Value::Object(fields) = value else { return };
    for (key, value) in fields {
        let (indent, key) = ("  ".repeat(depth), escape::inline(key));
        // Further lines of a value are indented, so that they cannot pass for keys.
        let plain = |value| {
            plain(value)
                .trim_end_matches('\n')
                .replace('\n', &format!("\n{indent}    "))
        };
        match value {
            Value::Null => {}
            Value::String(text) if text.is_empty() => {}
            Value::Object(inner) if inner.is_empty() => {}
            Value::Array(items) if items.is_empty() => {}
            Value::Object(_) => {
                text.push_str(&format!("{indent}{key}:\n"));
                outline(value, depth + 1, text);
            }
            Value::Array(items) => {
                text.push_str(&format!("{indent}{key}:\n"));
                for item in items {
                    if item.is_object() {
                        outline(item, depth + 1, text);
                    } else {
                        text.push_str(&format!("{indent}  {}\n", plain(item)));
                    }
                }
            }
            _ => text.push_str(&format!("{indent}{key}: {}\n", plain(value))),
        }
    }
}

fn plain(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
