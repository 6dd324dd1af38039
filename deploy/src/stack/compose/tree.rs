//! A compose file as a tree in which every value has its source location. Pure.
//!
//! Scalars stay strings: `0444`, `1.10` and `22:22` are interpreted by their key, not by YAML's type inference.

use std::collections::BTreeMap;

use crate::stack::location::{ComposeError, NO_BREAK_SPACE, SourceLocation};

/// A value with its source location.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    /// Where it starts.
    pub at: SourceLocation,
    /// The value.
    pub value: Value,
    /// How it merges with an earlier file.
    pub mark: MergeTag,
}

/// How a value merges with the value from an earlier file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum MergeTag {
    /// By the rules of its key.
    #[default]
    Merge,
    /// `!reset`: removes the earlier value.
    Reset,
    /// `!override`: replaces the earlier value.
    Override,
}

/// A value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Value {
    /// `null`, `~` or an empty value.
    Null,
    /// A scalar.
    Text {
        /// As written, without quotes.
        text: String,
        /// Whether it was quoted or generated, and so is a string even if it looks like a number.
        quoted: bool,
    },
    /// A list.
    List(Vec<Node>),
    /// A mapping.
    Map(Map),
}

/// A mapping, sorted by key.
pub type Map = BTreeMap<String, Entry>;

/// An entry of a mapping.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The location of the key.
    pub at: SourceLocation,
    /// The value.
    pub node: Node,
}

impl Entry {
    /// Creates an entry whose key has the same location as its value.
    pub fn new(node: Node) -> Self {
        Self {
            at: node.at.clone(),
            node,
        }
    }
}

impl Node {
    /// Creates a node without a merge tag.
    pub fn new(at: &SourceLocation, value: Value) -> Self {
        Self {
            at: at.clone(),
            value,
            mark: MergeTag::Merge,
        }
    }

    /// Creates a string node.
    pub fn text(at: &SourceLocation, text: impl Into<String>) -> Self {
        let text = text.into();
        Self::new(at, Value::Text { text, quoted: true })
    }

    /// Creates a plain scalar node: a number, `true` or `false`.
    pub fn plain(at: &SourceLocation, text: impl ToString) -> Self {
        let text = text.to_string();
        let quoted = false;
        Self::new(at, Value::Text { text, quoted })
    }

    /// Creates a list of strings.
    pub fn texts(at: &SourceLocation, texts: impl IntoIterator<Item = String>) -> Self {
        let texts = texts.into_iter().map(|text| Self::text(at, text));
        Self::new(at, Value::List(texts.collect()))
    }

    /// Creates a mapping at one location.
    pub fn map<'a>(
        at: &SourceLocation,
        entries: impl IntoIterator<Item = (&'a str, Node)>,
    ) -> Self {
        let entries = entries
            .into_iter()
            .map(|(key, node)| (key.to_owned(), Entry::new(node)));
        Self::new(at, Value::Map(entries.collect()))
    }

    /// Returns the text, if this is a scalar.
    pub fn as_text(&self) -> Option<&str> {
        match &self.value {
            Value::Text { text, .. } => Some(text),
            _ => None,
        }
    }

    /// Returns the entries, if this is a mapping.
    pub fn as_map(&self) -> Option<&Map> {
        match &self.value {
            Value::Map(map) => Some(map),
            _ => None,
        }
    }

    /// Returns the items, if this is a list.
    pub fn as_list(&self) -> Option<&[Node]> {
        match &self.value {
            Value::List(list) => Some(list),
            _ => None,
        }
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &str) -> Option<&Node> {
        self.as_map()?.get(key).map(|entry| &entry.node)
    }

    /// Returns the entries for changing them, if this is a mapping.
    pub fn as_map_mut(&mut self) -> Option<&mut Map> {
        match &mut self.value {
            Value::Map(map) => Some(map),
            _ => None,
        }
    }

    /// Returns the entries of the mapping at a key, for changing them.
    pub fn map_at(&mut self, key: &str) -> Option<&mut Map> {
        self.as_map_mut()?.get_mut(key)?.node.as_map_mut()
    }

    /// Reads a boolean in any of YAML's spellings. Null and the empty string are no value.
    ///
    /// # Errors
    /// Fails on any other value.
    pub fn flag(&self, path: &str) -> Result<Option<bool>, ComposeError> {
        if self.is_null() {
            return Ok(None);
        }
        let text = self.as_text();
        let text = text.ok_or_else(|| self.unlike(path, "true or false"))?;
        match text.to_ascii_lowercase().as_str() {
            "" => Ok(None),
            "true" | "yes" | "on" | "y" => Ok(Some(true)),
            "false" | "no" | "off" | "n" => Ok(Some(false)),
            _ => Err(ComposeError::new(
                &self.at,
                format!("{path}: \"{text}\" is neither true nor false"),
            )),
        }
    }

    /// Returns whether this is `null`.
    pub fn is_null(&self) -> bool {
        self.value == Value::Null
    }

    /// Returns the kind of value, for error messages.
    pub fn kind(&self) -> &'static str {
        match &self.value {
            Value::Null => "nothing",
            Value::Text { .. } => "a string",
            Value::List(_) => "a list",
            Value::Map(_) => "a map",
        }
    }

    /// Returns the error for a value of the wrong kind. It does not quote the value, which may hold a password.
    pub fn unlike(&self, path: &str, expected: &str) -> ComposeError {
        let has_odd_space = self
            .as_text()
            .is_some_and(|text| text.contains(NO_BREAK_SPACE));
        let found = if has_odd_space {
            format!("a string with {NO_BREAK_SPACE}")
        } else {
            self.kind().to_owned()
        };
        ComposeError::new(
            &self.at,
            format!("{path}: expected {expected}, found {found}"),
        )
    }
}

/// Parses an integer as Docker's YAML parser does: `0x1f`, `0o17`, `017`, `0b11`, `1_000`, `2.0`.
pub fn yaml_integer(text: &str) -> Option<i128> {
    let text = text.trim_suffix(".0").replace('_', "").to_ascii_lowercase();
    let radixes = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)];
    let prefixed = radixes
        .iter()
        .find_map(|(prefix, radix)| i128::from_str_radix(text.strip_prefix(prefix)?, *radix).ok());
    prefixed.or_else(|| text.parse().ok())
}
