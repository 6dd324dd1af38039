//! Reads typed values from a map. Errors name the path, file, line and column. Pure.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use skep_proto::unit;

use crate::stack::compose::tree::{Map, Node, Value};
use crate::stack::location::{ComposeError, SourceLocation, nearest};

/// A map and its path in the file.
#[derive(Clone)]
pub struct Fields<'a> {
    map: &'a Map,
    at: &'a SourceLocation,
    path: String,
}

impl<'a> Fields<'a> {
    /// Wraps the map at `path`.
    pub fn new(node: &'a Node, path: impl Into<String>) -> Result<Self, ComposeError> {
        let path = path.into();
        let map = node.as_map().ok_or_else(|| node.unlike(&path, "a map"))?;
        let at = &node.at;
        Ok(Self { map, at, path })
    }

    /// Returns the map's source location.
    pub fn place(&self) -> &'a SourceLocation {
        self.at
    }

    /// Returns an error about the map itself.
    pub fn wrong(&self, reason: impl std::fmt::Display) -> ComposeError {
        ComposeError::new(self.at, format!("{}: {reason}", self.path))
    }

    /// Returns an error about the value of a key.
    pub fn wrong_at(&self, key: &str, reason: impl std::fmt::Display) -> ComposeError {
        let at = self.map.get(key).map_or(self.at, |entry| &entry.node.at);
        ComposeError::new(at, format!("{}: {reason}", self.path_of(key)))
    }

    /// Returns the value of a key, if present.
    pub fn get(&self, key: &str) -> Option<&'a Node> {
        self.map.get(key).map(|entry| &entry.node)
    }

    fn path_of(&self, key: &str) -> String {
        if self.path.is_empty() {
            return key.to_owned();
        }
        format!("{}.{key}", self.path)
    }

    /// Reads a string.
    pub fn text(&self, key: &str) -> Result<Option<&'a str>, ComposeError> {
        let Some(node) = self.get(key) else {
            return Ok(None);
        };
        let text = node.as_text();
        text.map(Some)
            .ok_or_else(|| node.unlike(&self.path_of(key), "a string"))
    }

    /// Reads a string as an owned value.
    pub fn owned(&self, key: &str) -> Result<Option<String>, ComposeError> {
        Ok(self.text(key)?.map(str::to_owned))
    }

    /// Reads a required string.
    pub fn needed(&self, key: &str) -> Result<&'a str, ComposeError> {
        self.text(key)?
            .ok_or_else(|| self.wrong(format!("{key} is missing")))
    }

    /// Reads a boolean; absent is `false`.
    pub fn flag(&self, key: &str) -> Result<bool, ComposeError> {
        let Some(text) = self.text(key)? else {
            return Ok(false);
        };
        match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "y" => Ok(true),
            "false" | "no" | "off" | "n" => Ok(false),
            _ => Err(self.wrong_at(key, format!("\"{text}\" is neither true nor false"))),
        }
    }

    /// Reads a value with the parser `read`.
    pub fn read<T>(
        &self,
        key: &str,
        read: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ComposeError> {
        let text = self.text(key)?;
        let value = text.map(read).transpose();
        value.map_err(|reason| self.wrong_at(key, reason))
    }

    /// Reads an integer.
    pub fn number<T: FromStr>(&self, key: &str) -> Result<Option<T>, ComposeError> {
        self.read(key, |text| {
            let number = text.parse();
            number.map_err(|_| format!("\"{text}\" is not a whole number in the allowed range"))
        })
    }

    /// Reads a duration in Docker's units.
    pub fn duration(&self, key: &str) -> Result<Option<Duration>, ComposeError> {
        self.read(key, unit::duration)
    }

    /// Reads a size in Docker's units.
    pub fn bytes(&self, key: &str) -> Result<Option<u64>, ComposeError> {
        self.read(key, unit::bytes)
    }

    /// Reads a number of CPUs.
    pub fn cpus(&self, key: &str) -> Result<Option<u64>, ComposeError> {
        self.read(key, unit::cpus)
    }

    /// Reads permission bits: octal with or without a leading zero, as Docker users write them.
    pub fn mode(&self, key: &str) -> Result<Option<u32>, ComposeError> {
        self.read(key, |text| {
            let digits = text.strip_prefix("0o").unwrap_or(text);
            let bits = u32::from_str_radix(digits, 8).ok();
            bits.filter(|bits| *bits <= 0o7777)
                .ok_or_else(|| format!("\"{text}\" is not a file mode such as 0444"))
        })
    }

    /// Reads one of several keywords.
    pub fn word<T: Copy>(&self, key: &str, words: &[(&str, T)]) -> Result<Option<T>, ComposeError> {
        self.read(key, |text| {
            let found = words.iter().find(|(word, _)| *word == text);
            found.map(|(_, value)| *value).ok_or_else(|| {
                let all: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
                let near = nearest(text, all.iter().copied());
                format!("\"{text}\" is none of {}{near}", all.join(", "))
            })
        })
    }

    /// Reads a list of strings with their locations; absent is empty.
    pub fn texts(&self, key: &str) -> Result<Vec<(&'a str, &'a SourceLocation)>, ComposeError> {
        let Some(node) = self.get(key) else {
            return Ok(Vec::new());
        };
        let path = self.path_of(key);
        let list = node
            .as_list()
            .ok_or_else(|| node.unlike(&path, "a list of strings"))?;
        list.iter()
            .map(|item| match item.as_text() {
                Some(text) => Ok((text, &item.at)),
                None => Err(item.unlike(&path, "a string")),
            })
            .collect()
    }

    /// Reads a list of owned strings.
    pub fn words(&self, key: &str) -> Result<Vec<String>, ComposeError> {
        let texts = self.texts(key)?.into_iter();
        Ok(texts.map(|(text, _)| text.to_owned()).collect())
    }

    /// Reads a list of values with the parser `read`.
    pub fn each<T>(
        &self,
        key: &str,
        read: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Vec<T>, ComposeError> {
        let texts = self.texts(key)?.into_iter();
        texts
            .map(|(text, at)| {
                read(text).map_err(|reason| {
                    ComposeError::new(at, format!("{}: {reason}", self.path_of(key)))
                })
            })
            .collect()
    }

    /// Reads a map of strings; a key without a value maps to an empty string.
    pub fn table(&self, key: &str) -> Result<BTreeMap<String, String>, ComposeError> {
        let Some(fields) = self.below(key)? else {
            return Ok(BTreeMap::new());
        };
        let entries = fields.map.iter().map(|(name, entry)| {
            let value = match &entry.node.value {
                Value::Text { text, .. } => text.clone(),
                Value::Null => String::new(),
                _ => return Err(fields.wrong_at(name, "expected a string")),
            };
            Ok((name.clone(), value))
        });
        entries.collect()
    }

    /// Reads a nested map.
    pub fn below(&self, key: &str) -> Result<Option<Fields<'a>>, ComposeError> {
        let node = self.get(key);
        node.map(|node| Fields::new(node, self.path_of(key)))
            .transpose()
    }

    /// Reads a list of maps; absent is empty.
    pub fn items(&self, key: &str) -> Result<Vec<Fields<'a>>, ComposeError> {
        let Some(node) = self.get(key) else {
            return Ok(Vec::new());
        };
        let path = self.path_of(key);
        let list = node.as_list().ok_or_else(|| node.unlike(&path, "a list"))?;
        list.iter()
            .map(|item| Fields::new(item, path.clone()))
            .collect()
    }

    /// Reads a map from names to maps; absent is empty.
    pub fn named(&self, key: &str) -> Result<Vec<(&'a str, Fields<'a>)>, ComposeError> {
        let Some(fields) = self.below(key)? else {
            return Ok(Vec::new());
        };
        let path = fields.path;
        let entries = fields.map.iter().map(|(name, entry)| {
            let below = Fields::new(&entry.node, format!("{path}.{name}"))?;
            Ok((name.as_str(), below))
        });
        entries.collect()
    }
}
