//! Parses and checks the `filters` parameter.

use std::collections::BTreeMap;
use std::ops::Deref;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use serde_json::Value;
use skep_client::{Dialect, PruneOptions};
use skep_proto::time::WallTime;
use skep_proto::{unit, wire};

use crate::error::{Error, Result};
use crate::time::unix_nanos;

/// The filters of a request.
#[derive(Clone, Debug)]
pub struct Filters(skep_client::Filters);

impl Deref for Filters {
    type Target = skep_client::Filters;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Filters {
    /// Parses `{"key": {"value": true}}` or the older `{"key": ["value"]}`.
    pub fn parse(text: &str, known: &[&str]) -> Result<Self> {
        let malformed =
            || Error::invalid("invalid filter: expected JSON such as {\"name\": [\"web\"]}");
        let keys = match serde_json::from_str(text) {
            Ok(Value::Object(keys)) => keys,
            Ok(Value::Null) => serde_json::Map::new(),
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
        Ok(Self(skep_client::Filters::new(Dialect::Docker, filters)))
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

    /// Returns what these filters select in a prune.
    pub fn prune_options(&self) -> Result<PruneOptions> {
        let mut options = PruneOptions::new(self.0.clone());
        options.before_ms = self.until_ms()?;
        Ok(options)
    }

    /// Reads `until`, a time or an age, as milliseconds since 1970.
    pub fn until_ms(&self) -> Result<Option<u64>> {
        self.time_ms("until")
    }

    /// Reads a time or an age as milliseconds since 1970. Of several, the earliest counts, so a prune removes the least.
    pub fn time_ms(&self, key: &str) -> Result<Option<u64>> {
        let mut times = Vec::new();
        for text in self.values(key) {
            times.push(parse_time_ms(text).ok_or_else(|| {
                Error::invalid(format!(
                    "invalid filter '{key}={text}'; use a time or an age such as 24h"
                ))
            })?);
        }
        Ok(times.into_iter().min())
    }
}

fn parse_time_ms(text: &str) -> Option<u64> {
    if let Some(nanos) = unix_nanos(text) {
        return Some(nanos / 1_000_000);
    }
    if let Ok(age) = unit::duration(text) {
        return Some(
            WallTime::now()
                .unix_millis()
                .saturating_sub(wire::millis(age)),
        );
    }

    // As in Docker, a time without a zone is in the daemon's.
    let local = || {
        let civil: DateTime = text.parse().ok()?;
        TimeZone::system().to_timestamp(civil).ok()
    };
    let time = text.parse::<Timestamp>().ok().or_else(local)?;
    u64::try_from(time.as_millisecond()).ok()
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
    fn the_earliest_until_counts() {
        let until = |values: &[&str]| {
            let text = serde_json::json!({ "until": values }).to_string();
            Filters::parse(&text, &["until"]).unwrap().until_ms().ok()
        };
        assert_eq!(until(&["0s", "77"]), Some(Some(77_000)));
        assert_eq!(until(&["1970-01-01T00:01:17Z", "0s"]), Some(Some(77_000)));
        assert_eq!(until(&["1h", "soon"]), None);

        let midnight = until(&["2020-01-01"]).flatten().unwrap();
        let later = until(&["2020-01-01T00:00:10"]);
        assert_eq!(later, Some(Some(midnight + 10_000)));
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
