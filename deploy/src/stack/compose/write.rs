//! Writes a project in canonical form: sorted keys, long forms, and quotes around strings that YAML could read as
//! another type. Loading the output gives the same project. Pure.

use super::load::Project;
use super::tree::{Map, Node, Value};

/// The order of the top-level sections; other keys follow by name.
const SECTIONS: [&str; 6] = [
    "name", "services", "networks", "volumes", "secrets", "configs",
];

/// YAML reads a longer key only behind `?`.
const MAX_IMPLICIT_KEY: usize = 1000;

impl Project {
    /// The project as one file.
    pub fn canonical(&self) -> String {
        let mut out = String::new();
        if let Some(map) = self.root.as_map() {
            let known = SECTIONS.iter().filter_map(|key| map.get_key_value(*key));
            let others = map
                .iter()
                .filter(|(key, _)| !SECTIONS.contains(&key.as_str()));
            for (key, entry) in known.chain(others) {
                pair(key, &entry.node, 0, &mut out);
            }
        }
        out
    }
}

fn pair(key: &str, node: &Node, depth: usize, out: &mut String) {
    out.push_str(&"  ".repeat(depth));
    let key = scalar(key, Style::Key);
    if key.len() > MAX_IMPLICIT_KEY {
        out.push_str(&format!("? {key}\n{}", "  ".repeat(depth)));
    } else {
        out.push_str(&key);
    }
    out.push(':');
    write_value(node, depth, out);
}

/// Writes a key's value, on the same line or below it.
fn write_value(node: &Node, depth: usize, out: &mut String) {
    match &node.value {
        Value::Map(map) if !map.is_empty() => {
            out.push('\n');
            entries(map, depth + 1, out);
        }
        Value::List(list) if !list.is_empty() => {
            out.push('\n');
            items(list, depth + 1, out);
        }
        _ => {
            out.push(' ');
            out.push_str(&inline(node));
            out.push('\n');
        }
    }
}

fn entries(map: &Map, depth: usize, out: &mut String) {
    for (key, entry) in map {
        pair(key, &entry.node, depth, out);
    }
}

fn items(list: &[Node], depth: usize, out: &mut String) {
    for item in list {
        out.push_str(&"  ".repeat(depth));
        out.push('-');
        match &item.value {
            Value::Map(map) if !map.is_empty() => {
                let mut inner = String::new();
                entries(map, depth + 1, &mut inner);
                out.push(' ');
                out.push_str(inner.trim_start());
            }
            Value::List(inner) if !inner.is_empty() => {
                out.push('\n');
                items(inner, depth + 1, out);
            }
            _ => {
                out.push(' ');
                out.push_str(&inline(item));
                out.push('\n');
            }
        }
    }
}

fn inline(node: &Node) -> String {
    match &node.value {
        Value::Null => "null".into(),
        Value::Text { text, quoted: true } => scalar(&text.replace('$', "$$"), Style::Text),
        Value::Text { text, .. } => scalar(&text.replace('$', "$$"), Style::Plain),
        Value::List(_) => "[]".into(),
        Value::Map(_) => "{}".into(),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Style {
    Key,
    /// It must be read back as a string.
    Text,
    /// It may be read back as a number or boolean.
    Plain,
}

fn scalar(text: &str, style: Style) -> String {
    let ambiguous = style != Style::Plain && looks_typed(text);
    let null = matches!(text, "~" | "null" | "Null" | "NULL");
    if is_plain(text) && !ambiguous && !null {
        return text.to_owned();
    }
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c if c.is_control()
                || matches!(
                    c,
                    '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}'
                ) =>
            {
                out.push_str(&format!("\\U{:08x}", u32::from(c)));
            }
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

/// Returns whether the text can be written without quotes.
fn is_plain(text: &str) -> bool {
    let inner = |c: char| {
        c.is_ascii_alphanumeric()
            || matches!(c, ' ' | '_' | '.' | '/' | '-' | '+' | '=' | '@' | ':' | '$')
    };
    let begins = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '/' | '$');
    text.starts_with(begins)
        && text.chars().all(inner)
        && !text.contains(": ")
        && !text.ends_with([':', ' '])
}

/// Returns whether YAML would read the text as something other than a string.
fn looks_typed(text: &str) -> bool {
    let words = [
        "true", "false", "yes", "no", "on", "off", "y", "n", "null", ".inf", ".nan",
    ];
    let number =
        |c: char| c.is_ascii_hexdigit() || matches!(c, '.' | ':' | '-' | '+' | '_' | 'x' | 'o');
    let text = text.to_ascii_lowercase();
    // Every timestamp begins with its year.
    let year = text.split_once('-').map(|(year, _)| year);
    words.contains(&text.as_str())
        || year
            .is_some_and(|year| year.len() == 4 && year.bytes().all(|byte| byte.is_ascii_digit()))
        || (text.starts_with(|c: char| c.is_ascii_digit() || c == '.') && text.chars().all(number))
}
