//! Reads typed values from a map. Errors and warnings name the path, file, line and column. Pure.
//!
//! As in Docker, an empty string is the same as no value: it is what an unset variable leaves.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::unit;

use crate::stack::compose::tree::{Map, Node, Value, yaml_integer};
use crate::stack::location::{ComposeError, SourceLocation, nearest};

/// A map and its path in the file.
#[derive(Clone)]
pub struct Fields<'a> {
    map: &'a Map,
    at: &'a SourceLocation,
    path: String,
    warnings: &'a RefCell<Vec<String>>,
}

impl<'a> Fields<'a> {
    /// Wraps the map at `path`.
    pub fn new(
        node: &'a Node,
        path: impl Into<String>,
        warnings: &'a RefCell<Vec<String>>,
    ) -> Result<Self, ComposeError> {
        let path = path.into();
        let map = node.as_map().ok_or_else(|| node.unlike(&path, "a map"))?;
        let at = &node.at;
        Ok(Self {
            map,
            at,
            path,
            warnings,
        })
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

    /// Returns the error for one item of a list.
    pub fn wrong_item(&self, key: &str, item: &Node, reason: String) -> ComposeError {
        ComposeError::new(&item.at, format!("{}: {reason}", self.path_of(key)))
    }

    /// Adds a warning about the value of a key.
    pub fn warn(&self, key: &str, reason: impl std::fmt::Display) {
        let warning = self.wrong_at(key, reason).to_string();
        self.warnings.borrow_mut().push(warning);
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

    /// Reads a string that is not empty.
    pub fn text(&self, key: &str) -> Result<Option<&'a str>, ComposeError> {
        Ok(self.any_text(key)?.filter(|text| !text.is_empty()))
    }

    /// Reads a string that may be empty.
    pub fn any_text(&self, key: &str) -> Result<Option<&'a str>, ComposeError> {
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
        let Some(node) = self.get(key) else {
            return Ok(false);
        };
        Ok(node.flag(&self.path_of(key))?.unwrap_or(false))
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

    /// Whether the value of a key has no quotes, so that YAML may read it as a number.
    fn is_plain(&self, key: &str) -> bool {
        matches!(
            self.get(key).map(|node| &node.value),
            Some(Value::Text { quoted: false, .. })
        )
    }

    /// Reads an integer.
    pub fn number<T: TryFrom<i128>>(&self, key: &str) -> Result<Option<T>, ComposeError> {
        self.read(key, |text| {
            let number = if self.is_plain(key) {
                yaml_integer(text)
            } else {
                text.parse().ok()
            };
            let number = number.and_then(|number| T::try_from(number).ok());
            number.ok_or_else(|| format!("\"{text}\" is not a whole number in the allowed range"))
        })
    }

    /// Reads a path inside the container, and resolves `..` in it as Docker does.
    pub fn container_path(&self, key: &str) -> Result<Option<String>, ComposeError> {
        self.read(key, |text| {
            if !text.starts_with('/') {
                return Err(format!("\"{text}\" must begin with /"));
            }
            // Another spelling of the same path would replace the tasks.
            if !text.split('/').any(|part| part == "..") {
                return Ok(text.to_owned());
            }
            let mut parts = Vec::new();
            for part in text.split('/').filter(|part| !matches!(*part, "" | ".")) {
                match part {
                    ".." => drop(parts.pop()),
                    _ => parts.push(part),
                }
            }
            Ok(format!("/{}", parts.join("/")))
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

    /// Reads permission bits. A string is octal; a number is YAML's, so decimal unless it has a leading zero.
    pub fn mode(&self, key: &str) -> Result<Option<u32>, ComposeError> {
        self.read(key, |text| {
            let in_range = |bits: &u32| *bits <= 0o7777;
            let octal = u32::from_str_radix(text.trim_prefix("0o"), 8)
                .ok()
                .filter(in_range);
            let bits = match self.is_plain(key) {
                true => yaml_integer(text)
                    .and_then(|number| u32::try_from(number).ok())
                    .filter(in_range),
                false => octal,
            };
            let bits = bits.ok_or_else(|| {
                format!("\"{text}\" is not a file mode such as 0444, with its leading zero")
            })?;
            if octal.is_some_and(|octal| octal != bits && (is_usual(octal) || !is_usual(bits))) {
                self.warn(
                    key,
                    format!(
                        "{text} is decimal and gives the mode 0{bits:o}; did you mean 0{text}?"
                    ),
                );
            }
            Ok(bits)
        })
    }

    /// Reads the permission bits of a tmpfs, which `docker stack` does not know. Files of `import swarm` have `1777`.
    pub fn tmpfs_mode(&self, key: &str) -> Result<Option<u32>, ComposeError> {
        let text = self
            .text(key)?
            .filter(|text| self.is_plain(key) && text.len() == 4);
        let octal = text.and_then(|text| u32::from_str_radix(text, 8).ok());
        let Some(bits) = octal.filter(|bits| *bits > 0o777 && is_usual(bits & 0o777)) else {
            return self.mode(key);
        };
        self.warn(
            key,
            format!(
                "{bits:o} is read as octal; Compose would read it as decimal, so write 0{bits:o}"
            ),
        );
        Ok(Some(bits))
    }

    /// Reads one of several keywords.
    pub fn word<T: Copy>(&self, key: &str, words: &[(&str, T)]) -> Result<Option<T>, ComposeError> {
        self.read(key, |text| {
            let found = words
                .iter()
                .find(|(word, _)| word.eq_ignore_ascii_case(text));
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
            .filter(|(text, _)| !text.is_empty())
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
        node.map(|node| Fields::new(node, self.path_of(key), self.warnings))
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
            .map(|item| Fields::new(item, path.clone(), self.warnings))
            .collect()
    }

    /// Reads a map from names to maps; absent is empty.
    pub fn named(&self, key: &str) -> Result<Vec<(&'a str, Fields<'a>)>, ComposeError> {
        let Some(fields) = self.below(key)? else {
            return Ok(Vec::new());
        };
        let path = fields.path;
        let entries = fields.map.iter().map(|(name, entry)| {
            let below = Fields::new(&entry.node, format!("{path}.{name}"), self.warnings)?;
            Ok((name.as_str(), below))
        });
        entries.collect()
    }
}

/// Whether people choose this mode: whoever has a right can read, and has no right that the class before lacks.
fn is_usual(mode: u32) -> bool {
    let [owner, group, other] = [6, 3, 0].map(|shift| (mode >> shift) & 7);
    let reads = |class: u32| class == 0 || class >= 4;
    let special = mode > 0o777 && mode != 0o1777;
    !special
        && owner >= 4
        && reads(group)
        && reads(other)
        && group & !owner == 0
        && other & !group == 0
}
