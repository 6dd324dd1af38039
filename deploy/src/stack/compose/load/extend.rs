//! Resolves `extends`: a service starts as a copy of another one. Pure.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use skep_proto::limits::YAML_DEPTH;

use super::{Document, Loader};
use crate::stack::compose::budget::Extent;
use crate::stack::compose::canonical::directory_of;
use crate::stack::compose::merge;
use crate::stack::compose::tags::Tags;
use crate::stack::compose::tree::{Map, Node, Value};
use crate::stack::location::{ComposeError, SourceLocation, nearest};

/// Merges every service of a document onto the service that it extends.
pub fn apply(
    loader: &mut Loader<'_>,
    document: &mut Document,
    path: &Path,
    names: &BTreeMap<String, String>,
) -> Result<(), ComposeError> {
    let mut extended = Vec::new();
    for (name, entry) in services(document).into_iter().flatten() {
        if entry.node.get("extends").is_some() {
            let node = resolved(loader, document, name, path, names, &mut Vec::new())?;
            extended.push((name.clone(), node));
        }
    }

    for (name, node) in extended {
        let services = document.root.map_at("services");
        if let Some(entry) = services.and_then(|services| services.get_mut(&name)) {
            entry.node = node;
        }
    }
    Ok(())
}

fn services(document: &Document) -> Option<&Map> {
    document.root.get("services")?.as_map()
}

fn resolved(
    loader: &mut Loader<'_>,
    document: &Document,
    name: &str,
    path: &Path,
    names: &BTreeMap<String, String>,
    seen: &mut Vec<(PathBuf, String)>,
) -> Result<Node, ComposeError> {
    let Some(entry) = services(document).and_then(|services| services.get(name)) else {
        let at = SourceLocation::whole(&path.to_string_lossy());
        let known = services(document).into_iter().flat_map(Map::keys);
        let near = nearest(name, known.map(String::as_str));
        return Err(ComposeError::new(
            &at,
            format!("there is no service \"{name}\" to extend{near}"),
        ));
    };
    if seen.len() > YAML_DEPTH.max {
        return Err(ComposeError::new(&entry.at, YAML_DEPTH.exceeded()));
    }
    loader
        .budget
        .charge(&entry.at, Extent::of(&entry.node).bytes)?;
    let mut node = entry.node.clone();
    let Value::Map(map) = &mut node.value else {
        return Ok(node);
    };
    let Some(extends) = map.remove("extends").filter(|entry| !entry.node.is_null()) else {
        return Ok(node);
    };
    seen.push((path.to_path_buf(), name.to_owned()));
    let text = |key| extends.node.get(key).and_then(Node::as_text);
    let Some(base) = text("service") else {
        return Err(extends.node.unlike("extends", "a service"));
    };
    let file = text("file").map_or_else(|| path.to_path_buf(), PathBuf::from);
    if seen.iter().any(|(at, name)| *at == file && name == base) {
        let chain: Vec<&str> = seen.iter().map(|(_, name)| name.as_str()).collect();
        return Err(ComposeError::new(
            &extends.at,
            format!("services extend each other: {} → {base}", chain.join(" → ")),
        ));
    }
    let elsewhere;
    let source = if file == path {
        document
    } else {
        elsewhere = load(loader, &file, names)?;
        &elsewhere
    };
    let mut below = match resolved(loader, source, base, &file, names, seen) {
        Ok(below) => below,
        Err(problem) if problem.at.line == 0 => {
            return Err(ComposeError::new(
                &extends.at,
                format!("extends: {}", problem.text),
            ));
        }
        Err(problem) => return Err(problem),
    };
    seen.pop();

    if let Some(tags) = document.tags.of_service(name) {
        tags.remove_from(&mut below);
    }
    Ok(merge::merge_service(below, node))
}

/// Loads another file, without what it includes. Its relative paths resolve against its own directory.
fn load(
    loader: &mut Loader<'_>,
    file: &Path,
    names: &BTreeMap<String, String>,
) -> Result<Document, ComposeError> {
    let mut whole = Document {
        root: Node::map(&SourceLocation::whole(&file.to_string_lossy()), []),
        tags: Tags::default(),
    };
    for root in loader.parse(file)?.documents {
        let Document { root, tags } = loader.normalize(root, &directory_of(file), names)?;
        tags.remove_from(&mut whole.root);
        whole.root = merge::merge(whole.root, root);
        whole.tags = tags;
    }
    Ok(whole)
}
