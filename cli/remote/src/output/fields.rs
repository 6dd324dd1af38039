//! The fields available to a `--format` template: Docker's field names, derived from a table's headings and the row's
//! own keys.

use serde::Serialize;
use serde_json::{Map, Value};
use skep_proto::template::LABEL;

use super::layout::{ListLayout, Width};

/// Converts a heading or key to a field name: `DESIRED STATE` and `desired_state` become `DesiredState`; `ID` is
/// unchanged.
pub(crate) fn name(heading: &str) -> String {
    let words = heading
        .split([' ', '_', '-'])
        .filter(|word| !word.is_empty());
    words.map(word).collect()
}

fn word(word: &str) -> String {
    let lower = word.to_lowercase();
    match lower.as_str() {
        "id" | "cpu" | "pid" | "tls" | "io" | "vip" | "vni" => return lower.to_uppercase(),
        "pids" => return "PIDs".to_owned(),
        "ipv6" => return "IPv6".to_owned(),
        _ => {}
    }
    let mut letters = lower.chars();
    letters.next().map_or_else(String::new, |first| {
        first.to_uppercase().chain(letters).collect()
    })
}

/// Not generic, because collecting a map compiles a sort for each type of iterator.
fn collect(fields: &mut dyn Iterator<Item = (String, Value)>) -> Map<String, Value> {
    fields.collect()
}

/// Returns an object's own keys as fields.
fn own<T: Serialize>(object: &T) -> serde_json::Result<Map<String, Value>> {
    let Value::Object(own) = serde_json::to_value(object)? else {
        return Ok(Map::new());
    };
    let mut own = own.into_iter().map(|(key, value)| (name(&key), value));
    Ok(collect(&mut own))
}

/// Returns the fields of a list's `row`: its columns, plus the row's own keys that no column overrides.
pub(crate) fn of<T: Serialize + 'static>(
    row: &T,
    layout: &ListLayout<T>,
    width: Width,
) -> serde_json::Result<Value> {
    let mut fields = own(row)?;
    // In lists, Docker joins all labels into one string; `.Label "NAME"` returns a single label.
    if let Some(Value::Object(labels)) = fields.remove("Labels") {
        let pairs = labels.iter().map(|(name, value)| match value {
            Value::String(value) => format!("{name}={value}"),
            other => format!("{name}={other}"),
        });
        fields.insert("Labels".into(), pairs.collect::<Vec<_>>().join(",").into());
        fields.insert(LABEL.into(), Value::Object(labels));
    }
    for (heading, cell) in layout.all() {
        fields.insert(name(heading), cell(row, width).into());
    }
    Ok(Value::Object(fields))
}

/// Returns the fields that are known for an empty list.
pub(crate) fn without_row<T: 'static>(layout: &ListLayout<T>) -> Value {
    let fields = layout.all();
    let mut fields = fields.map(|(heading, _)| (name(heading), Value::Null));
    Value::Object(collect(&mut fields))
}

/// Returns an object's own keys unchanged, plus those of its Docker structure, if any.
pub(crate) fn beside<T: Serialize>(docker: &Value, object: &T) -> serde_json::Result<Value> {
    let mut both = serde_json::to_value(object)?;
    if let (Value::Object(own), Value::Object(docker)) = (&mut both, docker) {
        own.extend(docker.clone());
    }
    Ok(both)
}

/// Returns an object's Docker structure, plus its own keys as fields where Docker has none of that name. Without a
/// Docker structure, returns only its own keys.
pub(crate) fn with<T: Serialize>(docker: &Value, object: &T) -> serde_json::Result<Value> {
    let mut fields = own(object)?;
    if let Value::Object(docker) = docker {
        fields.extend(docker.clone());
    }
    Ok(Value::Object(fields))
}

/// Returns each field's heading, for a table's header row.
pub(crate) fn headings<T: 'static>(fields: &Value, layout: &ListLayout<T>) -> Value {
    let Value::Object(fields) = fields else {
        return Value::Null;
    };
    let mut headings = fields.keys().map(|field| {
        let mut all = layout.all();
        let column = all.find(|(heading, _)| name(heading) == *field);
        let heading = column.map_or_else(|| spaced(field), |(heading, _)| (*heading).to_owned());
        (field.clone(), Value::from(heading))
    });
    Value::Object(collect(&mut headings))
}

/// Converts a field name to a heading: `EngineLabels` becomes `ENGINE LABELS`.
fn spaced(field: &str) -> String {
    let mut out = String::new();
    let mut before = 'A';
    for c in field.chars() {
        if c.is_uppercase() && before.is_lowercase() {
            out.push(' ');
        }
        out.extend(c.to_uppercase());
        before = c;
    }
    out
}
