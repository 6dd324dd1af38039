//! Fills in what the merged files of a project leave open. Pure.
//!
//! A default that was added before merging would override an earlier file. An included project is completed by itself,
//! with its own directory and variables.

use std::collections::BTreeMap;

use super::Loader;
use crate::stack::compose::canonical::{PathBase, complete_dependency};
use crate::stack::compose::tree::{Entry, Map, Node};
use crate::stack::desired::Blank;
use crate::stack::location::ComposeError;

/// The variables that secrets and configs take their content from. Their values are never shown.
#[derive(Clone, Default)]
pub(in crate::stack) struct Contents(BTreeMap<[String; 3], String>);

impl Contents {
    /// Returns the value that `variable` has for the object `key` of a section.
    pub(in crate::stack) fn get(&self, section: &str, key: &str, variable: &str) -> Option<&str> {
        let id = [section, key, variable].map(str::to_owned);
        self.0.get(&id).map(String::as_str)
    }
}

impl std::fmt::Debug for Contents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// Adds the defaults of dependencies and builds.
pub fn defaults(root: &mut Node, base: &PathBase) {
    for service in root
        .map_at("services")
        .into_iter()
        .flat_map(Map::values_mut)
    {
        let dependencies = service.node.map_at("depends_on");
        for dependency in dependencies.into_iter().flat_map(Map::values_mut) {
            complete_dependency(&mut dependency.node);
        }

        if let Some(build) = service.node.map_at("build")
            && build
                .get("context")
                .is_none_or(|entry| entry.node.is_null())
        {
            let context = Node::text(&service.at, base.absolute("."));
            build.insert("context".into(), Entry::new(context));
        }
    }
}

/// Looks up the variables that are named without a value. Those that are not set stay null.
pub fn variables(
    loader: &mut Loader<'_>,
    root: &mut Node,
    names: &BTreeMap<String, String>,
) -> Result<(), ComposeError> {
    for service in root
        .map_at("services")
        .into_iter()
        .flat_map(Map::values_mut)
    {
        fill(loader, service.node.map_at("environment"), names)?;
        let build = service
            .node
            .as_map_mut()
            .and_then(|keys| keys.get_mut("build"));
        fill(
            loader,
            build.and_then(|build| build.node.map_at("args")),
            names,
        )?;
    }

    for section in ["secrets", "configs"] {
        for (key, entry) in root
            .get(section)
            .and_then(Node::as_map)
            .into_iter()
            .flatten()
        {
            let variable = entry.node.get("environment").and_then(Node::as_text);
            if let Some((variable, value)) = variable.and_then(|name| names.get_key_value(name)) {
                loader.budget.charge(&entry.at, value.len())?;
                let id = [section, key, variable].map(str::to_owned);
                loader.contents.0.insert(id, value.clone());
            }
        }
    }
    Ok(())
}

fn fill(
    loader: &mut Loader<'_>,
    variables: Option<&mut Map>,
    names: &BTreeMap<String, String>,
) -> Result<(), ComposeError> {
    for (name, entry) in variables.into_iter().flatten() {
        if let Some(value) = names.get(name).filter(|_| entry.node.is_null()) {
            loader.budget.charge(&entry.at, value.len())?;
            loader.findings.used.insert(name.clone());
            entry.node = Node::text(&entry.node.at, value.clone());
        } else if entry.node.is_null() {
            loader.findings.blanks.push(Blank {
                at: entry.at.clone(),
                variable: name.clone(),
                key: name.clone(),
                text: String::new(),
            });
        }
    }
    Ok(())
}
