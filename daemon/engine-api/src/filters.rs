//! The `filters` parameter of lists. An object must match every key, and one of the values of a key.

use std::collections::BTreeMap;

use regex::{Regex, RegexBuilder};
use serde_json::Value;
use skep_proto::{unit, wire};

use crate::error::{Error, Result};
use crate::request::{now_ms, unix_nanos};

/// The size limit of a compiled pattern, in bytes.
const MAX_PATTERN_SIZE: usize = 256 << 10;

/// The values by key, and the patterns of those for `name` and `id`.
#[derive(Clone, Debug, Default)]
pub struct Filters(BTreeMap<String, Vec<String>>, BTreeMap<String, Regex>);

impl Filters {
    /// Parses `{"key": {"value": true}}` or the older `{"key": ["value"]}`.
    pub fn parse(text: &str, known: &[&str]) -> Result<Self> {
        let malformed =
            || Error::invalid("invalid filter: expected JSON such as {\"name\": [\"web\"]}");
        let keys = match serde_json::from_str(text) {
            Ok(Value::Object(keys)) => keys,
            Ok(Value::Null) => return Ok(Self::default()),
            _ => return Err(malformed()),
        };
        let mut filters: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (key, values) in keys {
            if !known.contains(&key.as_str()) {
                return Err(Error::invalid(format!(
                    "invalid filter '{key}'; use {}",
                    known.join(", ")
                )));
            }
            let values = match values {
                Value::Object(set) => set.into_iter().map(|(value, _)| value).collect(),
                list => serde_json::from_value(list).map_err(|_| malformed())?,
            };
            filters.insert(key, values);
        }
        let names = ["name", "id"]
            .into_iter()
            .filter_map(|key| filters.get(key))
            .flatten();
        let patterns = names
            .filter(|it: &&String| !it.chars().all(|c| c.is_alphanumeric() || "-_".contains(c)));
        let patterns = patterns.filter_map(|it| {
            Some((
                it.clone(),
                RegexBuilder::new(it)
                    .size_limit(MAX_PATTERN_SIZE)
                    .build()
                    .ok()?,
            ))
        });
        let patterns = patterns.collect();
        Ok(Self(filters, patterns))
    }

    pub fn values(&self, key: &str) -> &[String] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    /// Whether `key` is absent or `test` accepts one of its values.
    pub fn any(&self, key: &str, test: impl Fn(&str) -> bool) -> bool {
        let values = self.values(key);
        values.is_empty() || values.iter().any(|value| test(value))
    }

    pub fn exact(&self, key: &str, text: &str) -> bool {
        self.any(key, |value| value == text)
    }

    pub fn prefix(&self, key: &str, text: &str) -> bool {
        self.any(key, |value| text.starts_with(value))
    }

    /// Searches `text` for a regular expression, or for the value itself if it is none.
    pub fn part(&self, key: &str, text: &str) -> bool {
        self.any(key, |value| match self.1.get(value) {
            Some(pattern) => pattern.is_match(text),
            None => text.contains(value),
        })
    }

    /// Whether `labels` has all the values of `key`, each `NAME` or `NAME=VALUE`.
    pub fn labels(&self, key: &str, labels: &BTreeMap<String, String>) -> bool {
        self.values(key)
            .iter()
            .all(|wanted| match wanted.split_once('=') {
                Some((name, value)) => labels.get(name).is_some_and(|it| it == value),
                None => labels.contains_key(wanted),
            })
    }

    /// Whether `labels` passes the `label` and `label!` filters of a prune.
    pub fn prunes(&self, labels: &BTreeMap<String, String>) -> bool {
        let excluded = !self.values("label!").is_empty() && self.labels("label!", labels);
        self.labels("label", labels) && !excluded
    }

    /// Fails if `key` has a value other than those in `allowed`.
    pub fn check(&self, key: &str, allowed: &[&str]) -> Result<()> {
        self.check_with(key, &allowed.join(", "), &|it| allowed.contains(&it))
    }

    /// Refuses a value that is not valid, and says what is `expected`.
    pub fn check_with(
        &self,
        key: &str,
        expected: &str,
        is_valid: &dyn Fn(&str) -> bool,
    ) -> Result<()> {
        match self.values(key).iter().find(|it| !is_valid(it)) {
            Some(value) => Err(Error::invalid(format!(
                "invalid filter '{key}={value}'; use {expected}"
            ))),
            None => Ok(()),
        }
    }

    pub fn flag(&self, key: &str) -> Result<Option<bool>> {
        self.check(key, &["true", "false", "1", "0"])?;
        Ok(self.values(key).first().map(|it| it == "true" || it == "1"))
    }

    /// Reads `until`, a time or an age, as milliseconds since 1970.
    pub fn until_ms(&self) -> Result<Option<u64>> {
        self.time_ms("until")
    }

    /// Reads a time or an age as milliseconds since 1970.
    pub fn time_ms(&self, key: &str) -> Result<Option<u64>> {
        let Some(text) = self.values(key).first() else {
            return Ok(None);
        };
        let date = || u64::try_from(text.parse::<jiff::Timestamp>().ok()?.as_millisecond()).ok();
        let age = || Some(now_ms().saturating_sub(wire::millis(unit::duration(text).ok()?)));
        let millis = unix_nanos(text)
            .map(|it| it / 1_000_000)
            .or_else(date)
            .or_else(age);
        let invalid = || {
            Error::invalid(format!(
                "invalid filter '{key}={text}'; use a time or an age such as 24h"
            ))
        };
        millis.map(Some).ok_or_else(invalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_a_regular_expression() {
        for (pattern, expected) in [
            (r"^web\.1\.", true),
            ("^(db|web)", true),
            ("b.1", true),
            ("web$", false),
            ("web(", false),
        ] {
            let filters = Filters::parse(
                &serde_json::json!({ "name": [pattern] }).to_string(),
                &["name"],
            );
            assert_eq!(
                filters.unwrap().part("name", "web.1.abc"),
                expected,
                "{pattern}"
            );
        }
    }

    #[test]
    fn both_encodings_are_read_and_unknown_keys_are_refused() {
        for text in [r#"{"name":{"a":true,"b":true}}"#, r#"{"name":["a","b"]}"#] {
            assert_eq!(
                Filters::parse(text, &["name"]).unwrap().values("name"),
                ["a", "b"]
            );
        }
        for text in [r#"{"nmae":["a"]}"#, r#"{"name":"a"}"#, "[]", "{"] {
            assert!(Filters::parse(text, &["name"]).is_err(), "{text}");
        }
    }

    #[test]
    fn every_label_must_match_and_one_name() {
        let labels = BTreeMap::from([("a".to_owned(), "1".to_owned())]);
        for (text, expected) in [
            (r#"{"label":["a","a=1"],"name":["x","eb"]}"#, true),
            (r#"{"label":["a","b"]}"#, false),
            (r#"{"label":["a="]}"#, false),
            (r#"{"label!":["a"]}"#, false),
            (r#"{"name":["^web$"]}"#, true),
            (r#"{"name":["^eb","we$"]}"#, false),
        ] {
            let filters = Filters::parse(text, &["label", "label!", "name"]).unwrap();
            assert_eq!(
                filters.prunes(&labels) && filters.part("name", "web"),
                expected,
                "{text}"
            );
        }
    }
}
