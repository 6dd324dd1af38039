//! `--filter` for list commands. A row must match every key, and any one of the values given for a key.

use std::collections::BTreeMap;

use anyhow::bail;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_client::Dialect;
use skep_proto::image::familiar;
use skep_proto::token::ImagePattern;

/// A Docker filter key, the row fields that it examines, and how they are compared.
type Key = (&'static str, &'static [&'static str], Comparison);

/// How a value is compared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Comparison {
    /// The field starts with the value.
    Begins,
    /// The field, or one of its elements, equals the value, ignoring case; 1 and 0 mean true and false.
    Is,
    /// The field contains the value, optionally anchored with `^` and `$`.
    Holds,
    /// The field is an image of that repository, and of that tag if given; `*` is a wildcard.
    Fits,
    /// The field has that label: `NAME` or `NAME=VALUE`.
    Has,
    /// The field is that image: a name (the default tag is `latest`) or a digest prefix.
    Runs,
}

/// All filter keys. A list supports those whose fields its rows have.
const KEYS: [Key; 20] = [
    ("id", &["id"], Comparison::Begins),
    ("name", &["name"], Comparison::Begins),
    ("label", &["engine_labels", "labels"], Comparison::Has),
    ("node.label", &["labels"], Comparison::Has),
    ("mode", &["mode"], Comparison::Is),
    ("node", &["node", "node_id"], Comparison::Is),
    ("desired-state", &["desired"], Comparison::Is),
    ("role", &["role"], Comparison::Is),
    ("membership", &["membership"], Comparison::Is),
    ("driver", &["driver"], Comparison::Is),
    ("scope", &["scope"], Comparison::Is),
    ("service", &["service"], Comparison::Is),
    ("status", &["state", "status"], Comparison::Is),
    ("reference", &["name"], Comparison::Fits),
    ("health", &["health"], Comparison::Is),
    ("dangling", &["dangling"], Comparison::Is),
    ("ancestor", &["image"], Comparison::Runs),
    ("volume", &["mounts"], Comparison::Is),
    ("network", &["networks"], Comparison::Is),
    ("exited", &["exit_code"], Comparison::Is),
];

/// Other lists have same-named fields with a different meaning, so a list supports each of these keys only if its rows
/// also have the second field.
const REQUIRED_FIELDS: [(&str, &str); 4] = [
    ("node.label", "engine_labels"),
    ("desired-state", "slot"),
    ("reference", "here"),
    ("ancestor", "mounts"),
];

/// Minimum length at which a bare value can match as a digest prefix.
const SHORT_DIGEST: usize = 12;

/// Rows of containers, volumes and networks have one of these fields. Docker matches their names by substring, and all
/// other names by prefix.
const SUBSTRING_NAME_FIELDS: [&str; 2] = ["mounts", "scope"];

/// Filters of one list: values by key.
pub(crate) type Filters = BTreeMap<String, Vec<String>>;

/// Parses `KEY=VALUE` options.
///
/// # Errors
/// Fails if an option does not have that form.
pub(crate) fn read(texts: &[String]) -> anyhow::Result<Filters> {
    let mut filters = Filters::new();
    for text in texts {
        let Some((key, value)) = text.split_once('=').filter(|(key, _)| !key.is_empty()) else {
            bail!("--filter {text}: expected KEY=VALUE, such as name=web");
        };
        filters
            .entry(key.trim().to_lowercase())
            .or_default()
            .push(value.trim().to_owned());
    }
    Ok(filters)
}

/// Returns the rows that match the filters.
///
/// # Errors
/// Fails if a key is not supported for these rows, listing the supported keys.
pub(crate) fn pass<'a, T: Serialize>(
    rows: &'a [T],
    texts: &[String],
) -> anyhow::Result<Vec<&'a T>> {
    let filters = read(texts)?;
    // Without a row, the keys that this list supports are unknown.
    let unknown = |key: &&String| KEYS.iter().all(|(name, ..)| name != key);
    if let Some(key) = filters.keys().find(unknown).filter(|_| rows.is_empty()) {
        bail!("--filter {key}=…: unknown filter");
    }
    let matcher = skep_client::Filters::new(Dialect::Skep, filters.clone());
    let mut passed = Vec::new();
    for row in rows {
        let shown = serde_json::to_value(row)?;
        let mut passes = true;
        for key in filters.keys() {
            passes &= holds(&shown, key, &matcher)?;
        }
        if passes {
            passed.push(row);
        }
    }
    Ok(passed)
}

/// Returns whether the list that `row` belongs to supports a key.
fn has(row: &Value, (name, fields, _): &Key) -> bool {
    let there = |field: &str| row.get(field).is_some();
    let besides = REQUIRED_FIELDS.iter().find(|(key, _)| key == name);
    fields.iter().any(|field| there(field)) && besides.is_none_or(|(_, field)| there(field))
}

fn holds(row: &Value, key: &str, filters: &skep_client::Filters) -> anyhow::Result<bool> {
    let values = filters.values(key);
    let has = |key: &&Key| has(row, key);
    let Some((_, fields, how)) = KEYS.iter().filter(has).find(|(name, ..)| *name == key) else {
        let known: Vec<&str> = KEYS.iter().filter(has).map(|(name, ..)| *name).collect();
        if known.is_empty() {
            bail!("--filter {key}=…: this list does not support filters");
        }
        bail!(
            "--filter {key}=…: unsupported filter; this list can be filtered by {}",
            known.join(", ")
        );
    };
    let by_part = key == "name"
        && SUBSTRING_NAME_FIELDS
            .iter()
            .any(|field| row.get(field).is_some());
    let how = if by_part { Comparison::Holds } else { *how };
    if by_part && let Some(value) = values.iter().find(|value| value.contains(REGEX_CHARS)) {
        bail!(
            "--filter name={value}: give a part of the name, optionally anchored with ^ and $; other patterns are \
             not supported"
        );
    }
    if how == Comparison::Fits {
        // An invalid pattern would silently match nothing.
        for value in values {
            value.parse::<ImagePattern>()?;
        }
    }
    // A node has node labels as well as engine labels; as in Docker, `label` matches the engine labels.
    let labels = fields.iter().find(|field| row.get(field).is_some());
    let fields: Vec<&str> = match how {
        Comparison::Has => labels.into_iter().copied().collect(),
        _ => fields.to_vec(),
    };
    Ok(fields.iter().any(|field| {
        // An id matches by prefix.
        let how = match field.ends_with("_id") {
            true => Comparison::Begins,
            false => how,
        };
        match (how, row.get(field)) {
            (Comparison::Begins, Some(Value::String(text))) => filters.prefix(key, text),
            (Comparison::Holds, Some(Value::String(text))) => filters.part(key, text),
            (Comparison::Has, Some(labels)) => {
                BTreeMap::deserialize(labels).is_ok_and(|labels| filters.labels(key, &labels))
            }
            (_, Some(found)) => filters.any(key, |value| compares(found, value, how)),
            (_, None) => false,
        }
    }))
}

/// Regular expression characters that cannot occur in a name.
const REGEX_CHARS: [char; 8] = ['*', '+', '?', '|', '(', '[', '{', '\\'];

/// Returns whether `image`, which includes its digest if known, matches the filter value `value`.
fn is_image(image: &str, value: &str) -> bool {
    let digest = image.split_once("@sha256:");
    let begins = |part: &str| digest.is_some_and(|(_, digest)| digest.starts_with(part));
    match value.split_once("sha256:") {
        Some((_, part)) => !part.is_empty() && begins(part),
        None => {
            familiar(image) == familiar(value) || (value.len() >= SHORT_DIGEST && begins(value))
        }
    }
}

fn compares(found: &Value, value: &str, how: Comparison) -> bool {
    match (how, found) {
        (Comparison::Is, Value::Array(all)) => all.iter().any(|one| compares(one, value, how)),
        (Comparison::Is, Value::Number(number)) => number.to_string() == value,
        (Comparison::Runs, Value::String(image)) => is_image(image, value),
        (Comparison::Is, Value::String(text)) => text.eq_ignore_ascii_case(value),
        (Comparison::Is, Value::Bool(true)) => value == "1" || value.eq_ignore_ascii_case("true"),
        (Comparison::Is, Value::Bool(false)) => value == "0" || value.eq_ignore_ascii_case("false"),
        (Comparison::Fits, Value::String(text)) => value
            .parse::<ImagePattern>()
            .is_ok_and(|pattern| pattern.fits(text)),
        _ => false,
    }
}
