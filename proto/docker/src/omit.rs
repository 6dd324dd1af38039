//! Removes the fields that Docker's API leaves out when they are empty. Pure.

use serde_json::Value;

/// Fields whose keys are the user's: an empty value in them is data.
const USER_MAPS: [&str; 3] = ["Labels", "Options", "Sysctls"];

/// Fields that Docker writes even when they are zero or empty, because that differs from leaving them out.
const KEPT: [&str; 19] = [
    "SwapBytes",
    "MemorySwappiness",
    "Global",
    "GlobalJob",
    "Replicas",
    "MaxConcurrent",
    "TotalCompletions",
    "Parallelism",
    "MaxFailureRatio",
    "ForceUpdate",
    "StopGracePeriod",
    "Delay",
    "MaxAttempts",
    "Window",
    "Resources",
    "Soft",
    "Hard",
    "Value",
    "File",
];

/// Removes empty fields from a spec, at every depth.
pub fn omit_empty(value: &mut Value) {
    omit(value, false);
}

/// As [`omit_empty`], but keeps an empty group of settings, as Docker does for one that a client has written.
pub(crate) fn omit_zero(value: &mut Value) {
    omit(value, true);
}

fn omit(value: &mut Value, keeps_groups: bool) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|it| omit(it, keeps_groups)),
        Value::Object(fields) => fields.retain(|key, field| {
            // The mode of a file may be 0.
            if !USER_MAPS.contains(&key.as_str()) && key != "File" {
                omit(field, keeps_groups);
                if keeps_groups && field.is_object() {
                    return true;
                }
            }
            KEPT.contains(&key.as_str()) || !is_empty(field)
        }),
        _ => {}
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}
