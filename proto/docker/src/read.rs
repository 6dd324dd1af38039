//! Reads specs from Docker's JSON. Pure.
//!
//! A value of the wrong type or outside its range is an error. A field that skep cannot honour is an error if ignoring
//! it would give a container more access or another meaning, and a warning otherwise. One that Docker does not have is dropped.

mod container;
mod isolation;
mod mount;
mod network;
mod placement;
mod privileges;
mod service;
mod standalone;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::DockerFields;
use crate::model::{Unread, given};

pub use crate::names::named;
pub use isolation::{resource_update, resources};
pub use network::network;
pub use service::{ServiceSource, service};
pub use standalone::{endpoint, restart_policy, standalone};

/// A version of the API, such as 1.41.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ApiVersion(pub u32, pub u32);

impl Display for ApiVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// The state of reading one request.
#[derive(Debug)]
pub struct Reader {
    version: ApiVersion,
    /// What was not honoured.
    pub warnings: Vec<String>,
    /// The request names the platforms of its tasks, so they are not taken from the image.
    pub names_platforms: bool,
    /// The values that the spec does not hold, by JSON pointer.
    written: Vec<(String, Value)>,
}

impl Reader {
    /// Starts reading a request of a client that speaks `version`.
    pub fn new(version: ApiVersion) -> Self {
        Self {
            version,
            warnings: Vec::new(),
            names_platforms: false,
            written: Vec::new(),
        }
    }

    /// Whether the request decides a field that was added in version 1.`minor`. An older client drops the field when it
    /// writes a spec back, so its absence keeps the current value.
    fn decides<T>(&self, field: &Option<T>, minor: u32) -> bool {
        field.is_some() || self.version >= ApiVersion(1, minor)
    }

    /// Overwrites a setting if the request [decides](Self::decides) it.
    fn set<T: Default>(&self, setting: &mut T, field: Option<T>, minor: u32) {
        if self.decides(&field, minor) {
            *setting = field.unwrap_or_default();
        }
    }

    /// Ends reading the object at `path`, with a warning and an echo for each field that is set and was not read.
    ///
    /// # Errors
    /// Fails if a field had the wrong type.
    pub fn finish(&mut self, path: &str, fields: DockerFields) -> Result<()> {
        let parent = fields.pointer.clone();
        for (key, value) in unread(path, fields)? {
            self.ignore(&qualified(path, &key), &parent, &key, value);
        }
        Ok(())
    }

    /// Ends reading a request, of which the models have left `unread`.
    fn finish_request(&mut self, unread: Unread) -> Result<()> {
        for it in unread.ignorable()? {
            self.ignore(&it.name(), &it.parent, &it.key, it.value);
        }
        Ok(())
    }

    fn ignore(&mut self, name: &str, parent: &str, key: &str, value: Value) {
        let warning = format!("{name} is not supported and has no effect");
        self.warnings.push(warning);
        // Docker has no other keys, and a pointer would have to escape them.
        if key.starts_with(char::is_alphabetic) && key.chars().all(char::is_alphanumeric) {
            self.echo(&format!("{parent}/{key}"), value);
        }
    }

    /// Records that the spec does not hold the request's `value` at `pointer`.
    fn echo(&mut self, pointer: &str, value: impl Into<Value>) {
        self.written.push((pointer.to_owned(), value.into()));
    }

    /// Converts the duration `key` of the object at `parent`. Specs hold milliseconds, so a fraction of one is rounded up.
    fn duration(&mut self, parent: &str, key: &str, nanos: u64) -> Duration {
        let millis = nanos.div_ceil(1_000_000);
        if !nanos.is_multiple_of(1_000_000) {
            let warning = format!("{key}: {nanos} ns was rounded up to {millis} ms");
            self.warnings.push(warning);
            self.echo(&format!("{parent}/{key}"), nanos);
        }
        Duration::from_millis(millis)
    }
}

/// Ends reading a request body as dockerd does: of the fields that are left, only those in `unsupported` matter.
///
/// # Errors
/// Names a field that had the wrong type, or that is unsupported and set.
pub fn finish_body(fields: DockerFields, unsupported: &[&str]) -> Result<()> {
    for (key, _) in unread("", fields)? {
        let is_unsupported = unsupported.iter().any(|it| it.eq_ignore_ascii_case(&key));
        ensure!(!is_unsupported, "{key} is not supported; omit it");
    }
    Ok(())
}

/// Ends reading the object at `path`, where no field may be ignored.
///
/// # Errors
/// Names a field that had the wrong type, or that is set and was not read.
pub fn finish_strictly(path: &str, fields: DockerFields) -> Result<()> {
    match unread(path, fields)?.first() {
        Some((key, _)) => bail!("{} is not supported; omit it", qualified(path, key)),
        None => Ok(()),
    }
}

fn qualified(path: &str, key: &str) -> String {
    match path {
        "" => key.to_owned(),
        _ => format!("{path}.{key}"),
    }
}

fn unread(path: &str, fields: DockerFields) -> Result<Vec<(String, Value)>> {
    if let Some(key) = fields.mistyped() {
        bail!(
            "{}: the value has the wrong JSON type",
            qualified(path, key)
        );
    }
    Ok(fields.rest().collect())
}

/// Takes an integer.
///
/// # Errors
/// Fails if it does not fit `T`.
pub fn number<T: TryFrom<i64>>(fields: &mut DockerFields, key: &str) -> Result<Option<T>> {
    fields.number(key).map(|it| fit(key, it)).transpose()
}

fn fit<T: TryFrom<i64>>(key: &str, number: i64) -> Result<T> {
    let fits = T::try_from(number).ok();
    fits.with_context(|| format!("{key}: {number} is out of range"))
}

/// Takes an integer for which zero means "not set".
///
/// # Errors
/// Fails if it does not fit `T`.
pub fn nonzero<T>(fields: &mut DockerFields, key: &str) -> Result<Option<T>>
where
    T: TryFrom<i64> + Default + PartialEq,
{
    Ok(number(fields, key)?.and_then(given))
}

/// Takes one of `choices` by its name, in any case. The first is the default.
///
/// # Errors
/// Lists the names if it is none of them.
pub fn choice<T: Copy>(fields: &mut DockerFields, key: &str, choices: &[(&str, T)]) -> Result<T> {
    named(key, &fields.text(key).unwrap_or_default(), choices)
}

/// Parses the text of the field `key`.
fn parse<T: FromStr<Err: Display>>(key: &str, text: &str) -> Result<T> {
    text.parse()
        .map_err(|error| anyhow::anyhow!("{key}: \"{text}\": {error}"))
}

/// Parses the text of the field `key`, unless it is empty.
fn parse_given<T: FromStr<Err: Display>>(key: &str, text: &str) -> Result<Option<T>> {
    given(text).map(|it| parse(key, it)).transpose()
}

fn parse_all<T: FromStr<Err: Display>>(key: &str, texts: &[String]) -> Result<Vec<T>> {
    texts.iter().map(|it| parse(key, it)).collect()
}

/// Replaces a list unless only its order differs. `docker service update` sorts some lists, which must replace no task.
fn replace_unordered<T: PartialEq>(current: &mut Vec<T>, new: Vec<T>) {
    if new.len() != current.len() || !current.iter().all(|it| new.contains(it)) {
        *current = new;
    }
}
