//! The fields of a document that its model does not hold. Pure.

use anyhow::{Error, Result, anyhow};
use serde_json::Value;

use crate::DockerFields;

/// Objects that hold most settings. Messages name one only for its own fields.
const IMPLIED: [&str; 3] = ["TaskTemplate", "ContainerSpec", "HostConfig"];

/// Why a field was not read, the most serious first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Problem {
    WrongType,
    OutOfRange,
    /// A strict model lacks it.
    Unsupported,
    /// A lenient model lacks it.
    Ignorable,
}

/// A field that is set and was not read.
#[derive(Debug)]
#[non_exhaustive]
pub struct UnreadField {
    /// The JSON pointer of its object.
    pub parent: String,
    /// Its key.
    pub key: String,
    /// Its value.
    pub value: Value,
    problem: Problem,
}

impl UnreadField {
    /// Returns its name in messages, such as `Resources.Limits.Pids`.
    pub fn name(&self) -> String {
        let is_key = |it: &&str| it.starts_with(char::is_alphabetic);
        let mut path: Vec<&str> = self.parent.split('/').filter(is_key).collect();
        while matches!(path[..], [first, _, ..] if IMPLIED.contains(&first)) {
            path.remove(0);
        }
        path.push(&self.key);
        path.join(".")
    }

    fn error(&self) -> Error {
        match self.problem {
            Problem::WrongType => anyhow!("{}: the value has the wrong JSON type", self.name()),
            Problem::OutOfRange => anyhow!("{}: {} is out of range", self.key, self.value),
            _ => anyhow!("{} is not supported; omit it", self.name()),
        }
    }
}

/// The fields that are left when a model is read.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Unread {
    /// Those of inner objects come first.
    pub fields: Vec<UnreadField>,
}

impl Unread {
    pub(super) fn add(&mut self, parent: &str, key: &str, value: Value, problem: Problem) {
        self.fields.push(UnreadField {
            parent: parent.to_owned(),
            key: key.to_owned(),
            value,
            problem,
        });
    }

    pub(super) fn add_rest(&mut self, fields: DockerFields, is_strict: bool) {
        let parent = fields.pointer.clone();
        let problem = if is_strict {
            Problem::Unsupported
        } else {
            Problem::Ignorable
        };
        for (key, value) in fields.rest() {
            self.add(&parent, &key, value, problem);
        }
    }

    /// Fails with the most serious problem, unless it is less serious than `least`.
    fn check(&self, least: Problem) -> Result<()> {
        let worst = self.fields.iter().min_by_key(|it| it.problem);
        let worst = worst.filter(|it| it.problem <= least);
        worst.map_or(Ok(()), |it| Err(it.error()))
    }

    /// Fails if a field has an invalid value. Its default must not be taken for what the client wrote.
    pub(crate) fn refuse_invalid(&self) -> Result<()> {
        self.check(Problem::OutOfRange)
    }

    /// Fails if there is any field.
    pub(crate) fn refuse(&self) -> Result<()> {
        self.check(Problem::Ignorable)
    }

    /// Returns the fields, if all may be ignored with a warning.
    pub(crate) fn ignorable(self) -> Result<Vec<UnreadField>> {
        self.check(Problem::Unsupported).map(|()| self.fields)
    }
}
