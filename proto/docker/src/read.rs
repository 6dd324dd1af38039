//! Reads specs from Docker's JSON. Pure.
//!
//! A value of the wrong type or outside its range is an error. A field that skep cannot honour is an error if ignoring
//! it would give a container more access or another meaning, and a warning otherwise.

mod container;
mod isolation;
mod mount;
mod network;
mod placement;
mod service;
mod standalone;
#[cfg(test)]
mod tests;

use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::DockerFields;

pub use isolation::resources;
pub use network::network;
pub use service::{ServiceSource, service};
pub use standalone::{endpoint, restart_policy, standalone};

/// A version of the API, such as 1.41.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ApiVersion(pub u32, pub u32);

impl std::fmt::Display for ApiVersion {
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
    fn decides(&self, fields: &DockerFields, key: &str, minor: u32) -> bool {
        fields.has(key) || self.version >= ApiVersion(1, minor)
    }

    /// Ends reading the object at `path`, with a warning and an echo for each field that is set and was not read.
    ///
    /// # Errors
    /// Fails if a field had the wrong type.
    pub fn finish(&mut self, path: &str, fields: DockerFields) -> Result<()> {
        let parent = fields.pointer.clone();
        for (key, value) in unread(path, fields)? {
            let name = named(path, &key);
            self.warnings
                .push(format!("{name} is not supported and has no effect"));
            // Docker has no other keys, and a pointer would have to escape them.
            if key.starts_with(char::is_alphabetic) && key.chars().all(char::is_alphanumeric) {
                self.written.push((format!("{parent}/{key}"), value));
            }
        }
        Ok(())
    }

    /// Records that the spec differs from the request's `value` at `pointer`, and why.
    fn deviate(&mut self, pointer: String, value: Value, warning: String) {
        self.written.push((pointer, value));
        self.warnings.push(warning);
    }

    /// Takes a duration in nanoseconds. Specs hold milliseconds, so a fraction of one is rounded up.
    fn duration(&mut self, fields: &mut DockerFields, key: &str) -> Result<Option<Duration>> {
        let Some(nanos) = number::<u64>(fields, key)? else {
            return Ok(None);
        };
        let millis = nanos.div_ceil(1_000_000);
        if !nanos.is_multiple_of(1_000_000) {
            let warning = format!("{key}: {nanos} ns was rounded up to {millis} ms");
            self.deviate(fields.pointer_to(key), nanos.into(), warning);
        }
        Ok(Some(Duration::from_millis(millis)))
    }

    /// Takes a duration for which zero means "not set".
    fn nonzero_duration(
        &mut self,
        fields: &mut DockerFields,
        key: &str,
    ) -> Result<Option<Duration>> {
        Ok(self.duration(fields, key)?.filter(|it| !it.is_zero()))
    }
}

/// Ends reading the object at `path`, where no field may be ignored.
///
/// # Errors
/// Names a field that had the wrong type, or that is set and was not read.
pub fn finish_strictly(path: &str, fields: DockerFields) -> Result<()> {
    match unread(path, fields)?.first() {
        Some((key, _)) => bail!("{} is not supported; omit it", named(path, key)),
        None => Ok(()),
    }
}

fn named(path: &str, key: &str) -> String {
    match path {
        "" => key.to_owned(),
        _ => format!("{path}.{key}"),
    }
}

fn unread(path: &str, fields: DockerFields) -> Result<Vec<(String, Value)>> {
    if let Some(key) = fields.mistyped() {
        bail!("{}: the value has the wrong JSON type", named(path, key));
    }
    Ok(fields.rest().collect())
}

/// Takes an integer.
///
/// # Errors
/// Fails if it does not fit `T`.
pub fn number<T: TryFrom<i64>>(fields: &mut DockerFields, key: &str) -> Result<Option<T>> {
    let fit = |number: i64| {
        let fits = T::try_from(number).ok();
        fits.with_context(|| format!("{key}: {number} is out of range"))
    };
    fields.number(key).map(fit).transpose()
}

/// Takes an integer for which zero means "not set".
///
/// # Errors
/// Fails if it does not fit `T`.
pub fn nonzero<T>(fields: &mut DockerFields, key: &str) -> Result<Option<T>>
where
    T: TryFrom<i64> + Default + PartialEq,
{
    Ok(number(fields, key)?.filter(|it| *it != T::default()))
}

/// Takes one of `choices` by its name, in any case. The first is the default.
///
/// # Errors
/// Lists the names if it is none of them.
pub fn choice<T: Copy>(fields: &mut DockerFields, key: &str, choices: &[(&str, T)]) -> Result<T> {
    let text = fields.text(key);
    let named = |name: &str| text.as_ref().is_none_or(|it| it.eq_ignore_ascii_case(name));
    let found = choices.iter().find(|(name, _)| named(name));
    found.map(|(_, value)| *value).with_context(|| {
        let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        let text = text.as_deref().unwrap_or_default();
        format!(
            "{key}: \"{text}\" is not supported; use {}",
            names.join(", ")
        )
    })
}

/// Parses the text of the field `key`.
fn parse<T>(key: &str, text: &str) -> Result<T>
where
    T: std::str::FromStr<Err: std::fmt::Display>,
{
    text.parse()
        .map_err(|error| anyhow::anyhow!("{key}: \"{text}\": {error}"))
}
