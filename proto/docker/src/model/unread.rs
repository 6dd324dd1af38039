//! The fields of a document that its model does not hold. Pure.

use anyhow::{Error, Result, anyhow};
use serde_json::Value;

use crate::DockerFields;
use crate::fields::is_set;

/// Objects that hold most settings. Messages name one only for its own fields.
const IMPLIED: [&str; 3] = ["TaskTemplate", "ContainerSpec", "HostConfig"];

/// Why a field was not read, the most serious first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Problem {
    WrongType,
    OutOfRange,
    /// skep lacks it, and it must not be ignored.
    Unsupported,
    /// skep lacks it.
    Ignorable,
    /// Docker lacks it too, and drops it from a request.
    Unknown,
}

/// A field that is set and was not read.
#[derive(Debug)]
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
        let (name, key, value) = (self.name(), &self.key, &self.value);
        match self.problem {
            Problem::WrongType => anyhow!("{name}: the value has the wrong JSON type"),
            Problem::OutOfRange => anyhow!("{key}: {value} is out of range for {name}"),
            _ => anyhow!("{name} is not supported; omit it"),
        }
    }
}

/// The fields that are left when a model is read.
#[derive(Debug, Default)]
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

    /// Moves those of `keys` here that are set.
    pub(super) fn take(&mut self, fields: &mut DockerFields, keys: &[&str], problem: Problem) {
        for key in keys {
            if let Some(value) = fields.remove(key).filter(is_set) {
                self.add(&fields.pointer, key, value, problem);
            }
        }
    }

    pub(super) fn add_rest(&mut self, fields: DockerFields) {
        let parent = fields.pointer.clone();
        for (key, value) in fields.rest() {
            self.add(&parent, &key, value, Problem::Unknown);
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

    /// Fails if there is any field that Docker has.
    pub(crate) fn refuse(&self) -> Result<()> {
        self.check(Problem::Ignorable)
    }

    /// Removes a field that the caller reads itself.
    pub(crate) fn remove(&mut self, parent: &str, key: &str) -> Option<Value> {
        let at = self
            .fields
            .iter()
            .position(|it| it.parent == parent && it.key == key)?;
        Some(self.fields.remove(at).value)
    }

    /// Puts the fields that only get a warning back into their document.
    pub(crate) fn restore_ignorable(&self, document: &mut Value) {
        for it in self
            .fields
            .iter()
            .filter(|it| it.problem == Problem::Ignorable)
        {
            if let Some(Value::Object(parent)) = document.pointer_mut(&it.parent) {
                parent.insert(it.key.clone(), it.value.clone());
            }
        }
    }

    /// Returns the fields that need a warning, unless another must be refused.
    pub(crate) fn ignorable(mut self) -> Result<Vec<UnreadField>> {
        self.check(Problem::Unsupported)?;
        self.fields.retain(|it| it.problem == Problem::Ignorable);
        Ok(self.fields)
    }
}
