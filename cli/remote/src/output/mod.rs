//! Output formatting: tables for people, JSON and templates for programs. Contains no command logic.

pub(crate) mod aligned;
pub(crate) mod escape;
pub(crate) mod fields;
pub(crate) mod filter;
pub(crate) mod fit;
pub(crate) mod format;
pub(crate) mod hangup;
mod layout;
mod list_args;
pub(crate) mod ports;
pub(crate) mod progress;
mod redact;
pub(crate) mod size;
mod write;

use std::io::{self, IsTerminal};

use anyhow::{Context, bail};
use comfy_table::{ContentArrangement, Table};
use serde::Serialize;
use serde_json::Value;
use skep_proto::template::Template;

use fit::{Arrangement, Cells};
pub use format::Format;
pub(crate) use layout::terminal_size;
pub use layout::{Column, ListLayout, Width};
pub use list_args::ListArgs;
use write::raw_line;
pub(crate) use write::{ask, clear};
pub use write::{error, line, notice};

/// Prints the rows that match the filters, in the requested format. `id` returns what `--quiet` prints.
///
/// # Errors
/// Fails if a filter or template is invalid, or the write fails.
pub fn list<T: Serialize + 'static>(
    rows: &[T],
    shown: impl Into<ListLayout<T>>,
    id: fn(&T) -> &str,
    args: &ListArgs,
) -> anyhow::Result<()> {
    let shown = shown.into();
    let width = match &args.format {
        _ if args.no_trunc => Width::Whole,
        Format::Table if io::stdout().is_terminal() => Width::Terminal(terminal_size().1),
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

/// Whether a list is shown to a person as a table. Only such a table may have other columns than a pipe gets.
pub(crate) fn is_terminal_table(args: &ListArgs) -> bool {
    args.format == Format::Table && io::stdout().is_terminal()
}

/// Renders a list in the requested format. Each returned string is printed with a newline.
fn texts<T: Serialize + 'static>(
    rows: &[&T],
    layout: &ListLayout<T>,
    format: &Format,
    width: Width,
) -> anyhow::Result<Vec<String>> {
    let fields = rows.iter().map(|row| fields::of(*row, layout, width));
    match format {
        Format::Json => fields.map(|row| Ok(row?.to_string())).collect(),
        Format::Array => Ok(vec![serde_json::to_string_pretty(rows)?]),
        Format::Table => Ok(vec![table(rows.iter().copied(), layout.columns, width)]),
        Format::Template(template) => fields.map(|row| run(template, &row?)).collect(),
        Format::TableOf(template) => {
            let lines = lines_of(rows, layout, template, width)?;
            Ok(vec![aligned::aligned(&lines)])
        }
    }
}

/// Like [`list`], for rows identified by name. `--quiet` prints the full name: unlike an id prefix, a name prefix
/// identifies nothing, or another object.
///
/// # Errors
/// Same as [`list`].
pub(crate) fn named<T: Serialize + 'static>(
    rows: &[T],
    layout: impl Into<ListLayout<T>>,
    name: fn(&T) -> &str,
    args: &ListArgs,
) -> anyhow::Result<()> {
    let args = ListArgs {
        no_trunc: args.no_trunc || args.quiet,
        ..args.clone()
    };
    list(rows, layout, name, &args)
}

fn run(template: &Template, fields: &Value) -> anyhow::Result<String> {
    template.run(fields).context("--format")
}

/// Renders the headings, then one line per row.
fn lines_of<T: Serialize + 'static>(
    rows: &[&T],
    layout: &ListLayout<T>,
    template: &Template,
    width: Width,
) -> anyhow::Result<Vec<String>> {
    let fields = rows.iter().map(|row| fields::of(*row, layout, width));
    let mut fields = fields.collect::<Result<Vec<_>, _>>()?;
    fields.iter_mut().for_each(escape_cells);
    let headings = match fields.first() {
        Some(first) => run(template, &fields::headings(first, layout))?,
        // Without a row, the rows' own keys are unknown.
        None => template
            .run(&fields::headings(&fields::without_row(layout), layout))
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

/// Renders `rows` as a borderless table, as Docker does. For a terminal, it is made to fit.
pub(crate) fn table<'a, T: 'a>(
    rows: impl IntoIterator<Item = &'a T>,
    columns: &[Column<T>],
    width: Width,
) -> String {
    let rows = Vec::from_iter(rows);
    // A reason that does not fit moves below its row, so it needs no cut of its own.
    let (width, max) = match width {
        Width::Terminal(max) => (Width::Short, usize::from(max)),
        width => (width, usize::MAX),
    };
    let cells = columns.iter().map(|&(heading, cell)| {
        let cells = rows
            .iter()
            .map(|row| escape::inline(&cell(row, width)).into_owned());
        let cells = cells.collect();
        Cells { heading, cells }
    });
    let mut arrangement = Arrangement::whole(cells.collect());
    arrangement.fit(max);
    render(&arrangement, rows.len(), max)
}

fn render(arrangement: &Arrangement, rows: usize, max: usize) -> String {
    let columns = &arrangement.columns;
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(columns.iter().map(|column| column.heading));
    for row in 0..rows {
        table.add_row(columns.iter().map(|column| column.cells[row].as_str()));
    }
    let (last, gap) = (columns.len().saturating_sub(1), arrangement.gap);
    for (number, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, if number == last { 0 } else { gap.into() }));
    }

    let mut lines = Vec::new();
    for (number, line) in table.lines().enumerate() {
        lines.push(line.trim_end().to_owned());
        if let Some(row) = number.checked_sub(1) {
            lines.extend(arrangement.lines_below(row, max));
        }
    }
    lines.join("\n")
}

/// Prints objects in full, as JSON or as indented `key: value` lines.
///
/// # Errors
/// Fails if the template is invalid or the write fails.
pub(crate) fn objects<T: Serialize>(objects: &[T], format: Format) -> anyhow::Result<()> {
    let none = vec![Value::Null; objects.len()];
    inspected(objects, &none, format)
}

/// Prints objects in full. JSON output has each object's own keys plus Docker's; templates see Docker's structure plus
/// the object's own keys.
///
/// # Errors
/// Fails if the template is invalid or the write fails.
pub(crate) fn inspected<T: Serialize>(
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
        Format::TableOf(_) => bail!("--format: \"table TEMPLATE\" is only supported for lists"),
    }
    Ok(())
}

/// Appends `value` to `text` as lines indented by depth, omitting empty values.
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
