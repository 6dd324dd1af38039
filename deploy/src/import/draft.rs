//! Builds one entry of the compose file value by value, checking each against the `stack deploy` parser. Pure.

use std::time::Duration;

use skep_proto::unit;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use skep_docker::DockerFields;
use skep_docker::model::{Table, Unread, given};
use skep_proto::validate;

use super::keys::is_own_label;
use super::notes::Notes;
use crate::stack::{Entry, Map, Node, Project, ProjectEnv, SourceLocation, Value, convert};

/// Stack name used for validation if none is given.
const PLACEHOLDER_STACK: &str = "x";

/// A service, network or other entry under construction.
pub struct Draft<'a> {
    section: &'static str,
    key: String,
    stack: &'a str,
    at: SourceLocation,
    node: Node,
    /// The notes that accompany the file.
    pub notes: &'a mut Notes,
}

impl<'a> Draft<'a> {
    /// Creates an empty entry.
    pub fn new(
        section: &'static str,
        key: &str,
        stack: Option<&'a str>,
        notes: &'a mut Notes,
    ) -> Self {
        let at = SourceLocation::whole("Swarm");
        Self {
            section,
            key: key.to_owned(),
            stack: stack.unwrap_or(PLACEHOLDER_STACK),
            node: Node::new(&at, Value::Map(Map::new())),
            at,
            notes,
        }
    }

    /// Returns a string node.
    pub fn text(&self, text: impl Into<String>) -> Node {
        Node::text(&self.at, text)
    }

    /// Returns a plain scalar node: a number, `true` or `false`.
    pub fn plain(&self, text: impl ToString) -> Node {
        Node::plain(&self.at, text)
    }

    /// Returns a mapping node.
    pub fn map<'k>(&self, entries: impl IntoIterator<Item = (&'k str, Node)>) -> Node {
        Node::map(&self.at, entries)
    }

    /// Returns a list node of strings.
    pub fn texts(&self, texts: Vec<String>) -> Node {
        Node::texts(&self.at, texts)
    }

    /// Sets the value at a path. If `stack deploy` would reject it, omits it, adds a note and returns `false`.
    pub fn put(&mut self, path: &[&str], value: Node) -> bool {
        let before = self.node.clone();
        if let Value::Map(map) = &mut self.node.value {
            set(map, path, value);
        }
        let Err(reason) = self.check() else {
            return true;
        };
        self.node = before;
        self.lose(&path.join("."), &reason);
        false
    }

    /// Sets the string at a path, unless it is absent or empty.
    pub fn put_text(&mut self, path: &[&str], text: impl Into<Option<String>>) {
        if let Some(text) = text.into().and_then(given) {
            self.put(path, self.text(text));
        }
    }

    /// Sets the number at a path, if one is given.
    pub fn put_plain(&mut self, path: &[&str], number: Option<impl ToString>) {
        if let Some(number) = number {
            self.put(path, self.plain(number));
        }
    }

    /// Sets each entry of a string map below a path.
    pub fn put_table(&mut self, path: &[&str], table: Table) {
        for (name, text) in table {
            let path = [path, &[name.as_str()]].concat();
            self.put(&path, self.text(text));
        }
    }

    /// Sets the labels that are the user's.
    pub fn put_labels(&mut self, path: &[&str], mut labels: Table) {
        labels.retain(|name, _| is_own_label(name));
        self.put_table(path, labels);
    }

    /// Appends to the list at a path.
    pub fn push(&mut self, path: &[&str], item: Node) -> bool {
        let found = path
            .iter()
            .try_fold(&self.node, |node, key| node.get(key))
            .and_then(Node::as_list);
        let mut list = found.unwrap_or_default().to_vec();
        list.push(item);
        self.put(path, Node::new(&self.at, Value::List(list)))
    }

    /// Appends strings to the list at a path.
    pub fn push_texts(&mut self, path: &[&str], texts: Vec<String>) {
        for text in texts {
            self.push(path, self.text(text));
        }
    }

    /// Notes that a setting is omitted.
    pub fn lose(&mut self, what: &str, reason: &str) {
        let place = format!("{}.{}", self.section, self.key);
        // A validation error already starts with the full path of the key.
        if reason.starts_with(&place) {
            return self.notes.left_out(reason);
        }
        self.notes.left_out(match what {
            "" => format!("{place}: {reason}"),
            what => format!("{place}.{what}: {reason}"),
        });
    }

    /// Notes the fields that are set in `rest`, a part of a model, as omitted.
    pub fn lose_rest(&mut self, what: &str, rest: serde_json::Value) {
        for (name, value) in DockerFields::new(rest).rest() {
            self.lose("", &format!("Docker's {what}{name}, which is {value}"));
        }
    }

    /// Notes the fields that the models lack as omitted.
    pub fn lose_unread(&mut self, unread: Unread) {
        for it in unread.fields {
            self.lose(
                "",
                &format!("Docker's {}, which is {}", it.name(), it.value),
            );
        }
    }

    /// Returns the finished node.
    pub fn finish(self) -> Node {
        self.node
    }

    /// Checks that `stack deploy` would accept the entry.
    fn check(&self) -> Result<(), String> {
        let this = self.map([(self.key.as_str(), self.node.clone())]);
        let project = Project::of(self.map([(self.section, this)]));
        let around = ProjectEnv {
            read: &|_| Err(io::ErrorKind::NotFound.into()),
            variables: BTreeMap::new(),
            directory: PathBuf::new(),
        };
        let wanted = convert(self.stack, &project, &around).map_err(|problem| problem.text)?;
        let mut services = wanted.services.iter();
        services
            .try_for_each(|service| validate::service(&service.spec))
            .map_err(|invalid| invalid.reason)
    }
}

fn set(map: &mut Map, path: &[&str], value: Node) {
    match path {
        [] => {}
        [key] => {
            map.insert((*key).to_owned(), Entry::new(value));
        }
        [key, below @ ..] => {
            let empty = Node::new(&value.at, Value::Map(Map::new()));
            let entry = map
                .entry((*key).to_owned())
                .or_insert_with(|| Entry::new(empty));
            if let Value::Map(map) = &mut entry.node.value {
                set(map, below, value);
            }
        }
    }
}

/// Formats a duration, which Docker gives in nanoseconds.
pub fn duration(nanos: u64) -> String {
    let duration = Duration::from_nanos(nanos);
    match duration.subsec_nanos() % 1_000_000 {
        0 => unit::duration_text(duration),
        _ => format!("{nanos}ns"),
    }
}
