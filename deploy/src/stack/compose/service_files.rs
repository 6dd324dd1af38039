//! Reads the `env_file` and `label_file` of a service into its `environment` and `labels`. Pure.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use super::budget::Budget;
use super::input::{ProjectEnv, decode, unreadable};
use super::tree::{Entry, Map, Node, Value};
use super::variables::EnvFile;
use crate::stack::desired::Blank;
use crate::stack::location::ComposeError;

/// What reading these files needs.
pub struct ServiceFiles<'a> {
    /// Access to the files.
    pub around: &'a ProjectEnv<'a>,
    /// The project's variables.
    pub variables: &'a BTreeMap<String, String>,
    /// The project's budget.
    pub budget: &'a Budget,
    /// Receives the values that lack an unset variable.
    pub(in crate::stack) blanks: &'a RefCell<Vec<Blank>>,
}

impl ServiceFiles<'_> {
    /// Replaces the files of a service by their content. Its own entries take precedence, even those without a value.
    ///
    /// # Errors
    /// Fails if a file is missing or invalid.
    pub fn read(
        &self,
        service: &mut Map,
        name: &str,
        warnings: &mut Vec<String>,
    ) -> Result<(), ComposeError> {
        let none = BTreeMap::new();
        for (key, target) in [("env_file", "environment"), ("label_file", "labels")] {
            let Some(files) = service.remove(key).filter(|files| !files.node.is_null()) else {
                continue;
            };
            let own = match service.remove(target).map(|entry| entry.node.value) {
                Some(Value::Map(own)) => own,
                _ => Map::new(),
            };
            let own_values = BTreeMap::from_iter(own.iter().filter_map(|(name, entry)| {
                Some((name.clone(), entry.node.as_text()?.to_owned()))
            }));

            // A label file can refer only to labels from files, those of earlier files first.
            let is_environment = key == "env_file";
            let path = format!("services.{name}.{key}");
            let mut found = Map::new();
            let mut earlier = BTreeMap::new();
            for item in files.node.as_list().unwrap_or_default() {
                let source = EnvFile {
                    file: item.get("path").and_then(Node::as_text).unwrap_or_default(),
                    known: if is_environment {
                        self.variables
                    } else {
                        &earlier
                    },
                    service: if is_environment { &own_values } else { &none },
                    earlier: &earlier,
                    budget: self.budget,
                    blanks: self.blanks,
                };
                let Some(content) = self.content(item, source.file, &path)? else {
                    continue;
                };
                let entries = match item.get("format").and_then(Node::as_text) {
                    None if is_environment => source.env_file(&content, warnings)?,
                    None => source.dotenv(&content, warnings)?,
                    Some("raw") => source.raw(&content, warnings)?,
                    Some(other) => {
                        let text = format!(
                            "{path}: unknown format \"{other}\"; the only supported format is raw"
                        );
                        return Err(ComposeError::new(&item.at, text));
                    }
                };
                for (name, value) in entries {
                    earlier.insert(name.clone(), value.clone());
                    found.insert(name, Entry::new(Node::text(&item.at, value)));
                }
            }

            found.extend(own);
            let node = Node::new(&files.at, Value::Map(found));
            service.insert(target.into(), Entry::new(node));
        }
        Ok(())
    }

    /// Returns the text of a file, or `None` if it is optional and absent.
    fn content(&self, item: &Node, file: &str, path: &str) -> Result<Option<String>, ComposeError> {
        let is_optional = is_optional(item, path)?;
        match (self.around.read)(Path::new(file)) {
            Ok(bytes) => decode(&bytes, file).map(Some),
            Err(error)
                if is_optional
                    && matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Ok(None)
            }
            Err(error) => {
                let problem = unreadable(&item.at, file, &error);
                let text = format!("{path}: {}", problem.text);
                Err(ComposeError::new(&item.at, text))
            }
        }
    }
}

/// Returns whether a file or a dependency has `required: false`.
pub fn is_optional(node: &Node, path: &str) -> Result<bool, ComposeError> {
    let Some(required) = node.get("required") else {
        return Ok(false);
    };
    Ok(required.flag(&format!("{path}.required"))? == Some(false))
}
