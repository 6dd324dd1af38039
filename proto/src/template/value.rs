//! Prints values as Go does, within a size limit. Pure.

use serde_json::Value;

use super::number;

/// Maximum length of a function's result: larger than any secret, config or output line.
const MAX_OUTPUT: usize = 16 << 20;

/// Checks that `parts` pieces of `piece` bytes each stay within the size limit.
pub(super) fn fits(parts: usize, piece: usize) -> Result<(), String> {
    match parts.checked_mul(piece) {
        Some(bytes) if bytes <= MAX_OUTPUT => Ok(()),
        _ => Err(format!("the result would exceed {} MiB", MAX_OUTPUT >> 20)),
    }
}

/// Returns the type of a value, for error messages.
pub(super) fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "nothing",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "a map",
    }
}

/// Formats a value as Go prints it.
pub(super) fn shown(value: &Value) -> String {
    match value {
        Value::Null => "<no value>".to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Number(number) => number::show(number),
        Value::String(text) => text.clone(),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(shown).collect();
            format!("[{}]", items.join(" "))
        }
        Value::Object(fields) => {
            let fields: Vec<String> = fields
                .iter()
                .map(|(key, value)| format!("{key}:{}", shown(value)))
                .collect();
            format!("map[{}]", fields.join(" "))
        }
    }
}
