//! Resolves `include`: other projects, each with its own directory and variables, lie below a document. Pure.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use skep_proto::limits::INCLUDE_DEPTH;

use super::{Document, Loader};
use crate::stack::compose::tree::{Node, Value};
use crate::stack::compose::{canonical, merge};
use crate::stack::location::ComposeError;

/// Merges a document onto the projects that it includes.
pub fn apply(
    loader: &mut Loader<'_>,
    mut document: Document,
    directory: &Path,
    names: &BTreeMap<String, String>,
) -> Result<Document, ComposeError> {
    let root = document.root.as_map_mut();
    let Some(entry) = root.and_then(|root| root.remove("include")) else {
        return Ok(document);
    };
    let items = match entry.node.value {
        Value::List(list) => list,
        Value::Null => Vec::new(),
        _ => return Err(entry.node.unlike("include", "a list of files")),
    };
    loader.depth += 1;
    if loader.depth > INCLUDE_DEPTH.max {
        return Err(ComposeError::new(
            &entry.at,
            format!("include: files are nested more than {INCLUDE_DEPTH} deep; is there a cycle?"),
        ));
    }

    let mut all = Node::map(&entry.at, []);
    for item in items {
        let included = Included::read(&item, directory)?;
        let known = loader.variables(&included.directory, &included.env_files, names)?;
        let files = loader.parse_all(&included.files)?;
        let mut project = loader.merge(files, &included.directory, &known)?;
        if let Some(sections) = project.as_map_mut() {
            sections.remove("name");
        }
        remove_repeated(&mut project, &all, &mut loader.notes);
        all = merge::merge(project, all);
    }
    loader.depth -= 1;

    document.tags.remove_from(&mut all);
    document.root = merge::merge(all, document.root);
    Ok(document)
}

/// Removes the definitions that `earlier` has too, as when two files include a third. Warns of those that differ.
fn remove_repeated(project: &mut Node, earlier: &Node, warnings: &mut Vec<String>) {
    for section in ["services", "networks", "volumes", "secrets", "configs"] {
        let Some(definitions) = project.map_at(section) else {
            continue;
        };
        definitions.retain(|name, entry| {
            let Some(before) = earlier.get(section).and_then(|all| all.get(name)) else {
                return true;
            };
            let differs = !merge::same(before, &entry.node);
            if differs && entry.node.at != before.at {
                warnings.push(format!(
                    "{}: {section}.{name}: another included file defines it too, at {}, and takes precedence where they differ",
                    entry.at, before.at
                ));
            }
            differs
        });
    }
}

struct Included {
    files: Vec<PathBuf>,
    directory: PathBuf,
    env_files: Vec<PathBuf>,
}

impl Included {
    fn read(item: &Node, directory: &Path) -> Result<Self, ComposeError> {
        let paths = |node: Option<&Node>| -> Result<Vec<PathBuf>, ComposeError> {
            let Some(node) = node else {
                return Ok(Vec::new());
            };
            let one = std::slice::from_ref(node);
            let list = node.as_list().unwrap_or(one).iter();
            list.map(|node| match node.as_text() {
                Some(text) if text.contains("://") || text.starts_with("git@") => {
                    let reason = "include: a remote project is not supported; download it, and name its file";
                    Err(ComposeError::new(&node.at, reason))
                }
                Some(text) => Ok(directory.join(text)),
                None => Err(node.unlike("include", "a file")),
            })
            .collect()
        };
        let files = match &item.value {
            Value::Text { .. } => paths(Some(item))?,
            _ => paths(item.get("path"))?,
        };
        let Some(first) = files.first() else {
            return Err(item.unlike("include", "a file, or a map with path"));
        };
        let own = canonical::directory_of(first);
        let named = paths(item.get("project_directory"))?.into_iter().next();
        Ok(Self {
            directory: named.unwrap_or(own),
            env_files: paths(item.get("env_file"))?,
            files,
        })
    }
}
