//! Long forms of keys that may be a string, a list or a map. Pure.

use super::PathBase;
use crate::stack::compose::tree::{Entry, Map, Node, Value};
use crate::stack::location::ComposeError;

/// Normalizes a command; a string is split as a shell would.
pub fn words(node: Node, path: &str) -> Result<Node, ComposeError> {
    let Some(text) = node.as_text() else {
        return texts(node, path);
    };
    let words = shlex::split(text).ok_or_else(|| {
        ComposeError::new(
            &node.at,
            format!("{path}: the command has an unterminated quote, perhaps in a variable; write it as a list of words"),
        )
    })?;
    Ok(Node::texts(&node.at, words))
}

/// Normalizes a string or a list of strings to a list.
pub fn texts(node: Node, path: &str) -> Result<Node, ComposeError> {
    let at = node.at.clone();
    let list = match node.value {
        Value::Text { text, .. } => vec![Node::text(&at, text)],
        Value::List(list) => list
            .into_iter()
            .map(|item| match item.value {
                Value::Text { text, .. } => Ok(Node::text(&item.at, text)),
                _ => Err(item.unlike(path, "a string")),
            })
            .collect::<Result<_, _>>()?,
        _ => return Err(node.unlike(path, "a string or a list of strings")),
    };
    Ok(Node::new(&at, Value::List(list)))
}

/// Like [`variables`], but a bare name has an empty value.
pub fn table(node: Node, path: &str) -> Result<Node, ComposeError> {
    let mut node = variables(node, path)?;
    if let Value::Map(map) = &mut node.value {
        for entry in map.values_mut().filter(|entry| entry.node.is_null()) {
            let (text, quoted) = (String::new(), true);
            entry.node.value = Value::Text { text, quoted };
        }
    }
    Ok(node)
}

/// Normalizes a map or a list of `NAME=VALUE` to a map of strings. A bare name has a null value.
pub fn variables(node: Node, path: &str) -> Result<Node, ComposeError> {
    let mut map = Map::new();
    match node.value {
        Value::Map(entries) => {
            for (key, mut entry) in entries {
                entry.node.value = match entry.node.value {
                    Value::Text { text, .. } => Value::Text { text, quoted: true },
                    Value::Null => Value::Null,
                    _ => {
                        return Err(entry
                            .node
                            .unlike(&format!("{path}.{key}"), "a string, a number or null"));
                    }
                };
                map.insert(key, entry);
            }
        }
        Value::List(list) => {
            for item in list {
                let Some(text) = item.as_text() else {
                    return Err(item.unlike(path, "NAME=VALUE"));
                };
                let (name, value) = match text.split_once('=') {
                    Some((name, value)) => (name, Node::text(&item.at, value)),
                    None => (text, Node::new(&item.at, Value::Null)),
                };
                if name.is_empty() {
                    return Err(item.unlike(path, "NAME=VALUE"));
                }
                map.insert(name.to_owned(), Entry::new(value));
            }
        }
        _ => return Err(node.unlike(path, "a map or a list of NAME=VALUE")),
    }
    Ok(Node::new(&node.at, Value::Map(map)))
}

fn items(node: Node, path: &str) -> Result<Vec<Node>, ComposeError> {
    match node.value {
        Value::List(list) => Ok(list),
        _ => Err(node.unlike(path, "a list")),
    }
}

/// Normalizes `security_opt`, making the path of a seccomp profile absolute.
pub fn security_options(node: Node, path: &str, base: &PathBase) -> Result<Node, ComposeError> {
    let mut node = texts(node, path)?;
    if let Value::List(options) = &mut node.value {
        for option in options {
            if let Some(("seccomp", file)) = option
                .as_text()
                .and_then(|text| text.split_once([':', '=']))
                && !matches!(file, "" | "builtin" | "unconfined")
            {
                *option = Node::text(&option.at, format!("seccomp={}", base.absolute(file)));
            }
        }
    }
    Ok(node)
}

/// Normalizes `env_file` or `label_file`, making paths absolute.
pub fn env_files(node: Node, path: &str, base: &PathBase) -> Result<Node, ComposeError> {
    let at = node.at.clone();
    let list = match node.value {
        Value::List(list) => list,
        _ => vec![node],
    };
    let mut out = Vec::new();
    for item in list {
        let (file, required, format) = match &item.value {
            Value::Text { text, .. } => (text.clone(), None, None),
            Value::Map(_) => {
                let file = item.get("path").and_then(Node::as_text);
                let file = file.ok_or_else(|| item.unlike(path, "a path"))?.to_owned();
                (
                    file,
                    item.get("required").cloned(),
                    item.get("format").cloned(),
                )
            }
            _ => return Err(item.unlike(path, "a path")),
        };
        let mut entries = vec![("path", Node::text(&item.at, base.absolute(&file)))];
        entries.extend(required.map(|required| ("required", required)));
        entries.extend(format.map(|format| ("format", format)));
        out.push(Node::map(&item.at, entries));
    }
    Ok(Node::new(&at, Value::List(out)))
}

/// Normalizes `extends`, which names the service to inherit from.
pub fn extends(node: Node, path: &str, base: &PathBase) -> Result<Node, ComposeError> {
    let at = node.at.clone();
    if let Some(service) = node.as_text() {
        let service = Node::text(&at, service);
        return Ok(Node::map(&at, [("service", service)]));
    }
    let Some(service) = node.get("service") else {
        return Err(node.unlike(path, "a service"));
    };
    let mut entries = vec![("service", service.clone())];
    if let Some(file) = node.get("file") {
        let text = file.as_text().ok_or_else(|| file.unlike(path, "a file"))?;
        entries.push(("file", Node::text(&file.at, base.absolute(text))));
    }
    Ok(Node::map(&at, entries))
}

/// Adds the fields that a dependency leaves out.
pub fn complete_dependency(dependency: &mut Node) {
    let defaults = [
        ("condition", Node::text(&dependency.at, "service_started")),
        ("required", Node::plain(&dependency.at, true)),
    ];
    if let Some(fields) = dependency.as_map_mut() {
        fields.retain(|key, entry| !key.starts_with("x-") && !entry.node.is_null());
        for (key, default) in defaults {
            fields.entry(key.into()).or_insert(Entry::new(default));
        }
    }
}

/// Normalizes `depends_on` to a map by service name. A name in a list stands for all default fields. A map stays as it is,
/// so that its fields merge singly.
pub fn dependencies(node: Node, path: &str) -> Result<Node, ComposeError> {
    let at = node.at.clone();
    let mut map = Map::new();
    match node.value {
        Value::List(list) => {
            for item in list {
                let name = item
                    .as_text()
                    .ok_or_else(|| item.unlike(path, "a service"))?;
                let mut dependency = Node::map(&item.at, []);
                complete_dependency(&mut dependency);
                map.insert(name.to_owned(), Entry::new(dependency));
            }
        }
        Value::Map(entries) => {
            for (name, mut entry) in entries {
                super::named(&mut entry.node, &format!("{path}.{name}"))?;
                map.insert(name, entry);
            }
        }
        _ => return Err(node.unlike(path, "a list or map of services")),
    }
    Ok(Node::new(&at, Value::Map(map)))
}

/// Normalizes a service's `networks` to a map by name.
pub fn networks(node: Node, path: &str) -> Result<Node, ComposeError> {
    let at = node.at.clone();
    let mut map = Map::new();
    let empty = |node: &Node| Node::new(&node.at, Value::Map(Map::new()));
    match node.value {
        Value::List(list) if list.is_empty() => return Ok(Node::new(&at, Value::Null)),
        Value::List(list) => {
            for item in list {
                let name = item
                    .as_text()
                    .ok_or_else(|| item.unlike(path, "a network"))?;
                map.insert(name.to_owned(), Entry::new(empty(&item)));
            }
        }
        Value::Map(entries) => {
            for (name, mut entry) in entries {
                match &entry.node.value {
                    Value::Null => entry.node = empty(&entry.node),
                    Value::Map(_) => {}
                    _ => return Err(entry.node.unlike(&format!("{path}.{name}"), "a map")),
                }
                map.insert(name, entry);
            }
        }
        _ => return Err(node.unlike(path, "a list or map of networks")),
    }
    Ok(Node::new(&at, Value::Map(map)))
}

/// Normalizes a service's `secrets` or `configs`.
pub fn uses(node: Node, path: &str) -> Result<Node, ComposeError> {
    let at = node.at.clone();
    let mut out = Vec::new();
    for item in items(node, path)? {
        out.push(match &item.value {
            Value::Text { text, .. } => {
                Node::map(&item.at, [("source", Node::text(&item.at, text.clone()))])
            }
            Value::Map(map) if map.contains_key("source") => item,
            Value::Map(_) => {
                return Err(ComposeError::new(
                    &item.at,
                    format!("{path}: source is missing"),
                ));
            }
            _ => return Err(item.unlike(path, "a name or a map")),
        });
    }
    Ok(Node::new(&at, Value::List(out)))
}

/// Normalizes `extra_hosts` to a map from name to addresses.
pub fn hosts(node: Node, path: &str) -> Result<Node, ComposeError> {
    let at = node.at.clone();
    let mut map = Map::new();
    let mut add = |name: &str, address: Node| {
        let entry = map
            .entry(name.trim().to_owned())
            .or_insert_with(|| Entry::new(Node::new(&address.at, Value::List(Vec::new()))));
        if let Value::List(list) = &mut entry.node.value {
            list.push(address);
        }
    };
    let address = |node: &Node, text: &str| {
        let bare = text.trim().trim_start_matches('[').trim_end_matches(']');
        Node::text(&node.at, bare)
    };
    match node.value {
        Value::List(list) => {
            for item in list {
                let text = item.as_text().unwrap_or_default();
                let split = text.split_once('=').or_else(|| text.split_once(':'));
                let Some((name, value)) = split else {
                    return Err(item.unlike(path, "NAME=ADDRESS"));
                };
                add(name, address(&item, value));
            }
        }
        Value::Map(entries) => {
            for (name, entry) in entries {
                let node = texts(entry.node, path)?;
                for item in node.as_list().unwrap_or_default() {
                    add(&name, address(item, item.as_text().unwrap_or_default()));
                }
            }
        }
        _ => return Err(node.unlike(path, "a list or map of hosts")),
    }
    Ok(Node::new(&at, Value::Map(map)))
}

/// Normalizes `ulimits`; a single number is both the soft and the hard limit.
pub fn ulimits(node: Node, path: &str) -> Result<Node, ComposeError> {
    let at = node.at.clone();
    let Value::Map(mut map) = node.value else {
        return Err(node.unlike(path, "a map of limits"));
    };
    for entry in map.values_mut() {
        if let Some(text) = entry.node.as_text() {
            let limit = Node::plain(&entry.node.at, text);
            entry.node = Node::map(&entry.node.at, [("soft", limit.clone()), ("hard", limit)]);
        }
    }
    Ok(Node::new(&at, Value::Map(map)))
}

/// Normalizes `devices`: `SOURCE[:TARGET[:PERMISSIONS]]`.
pub fn devices(node: Node, path: &str) -> Result<Node, ComposeError> {
    let at = node.at.clone();
    let mut out = Vec::new();
    for item in items(node, path)? {
        let Some(text) = item.as_text() else {
            if item.get("source").is_none() {
                return Err(item.unlike(path, "SOURCE:TARGET:PERMISSIONS"));
            }
            out.push(item);
            continue;
        };
        let mut parts = text.split(':');
        let source = parts.next().unwrap_or_default();
        let target = parts.next().unwrap_or(source);
        let permissions = parts.next().unwrap_or("rwm");
        let text = |text: &str| Node::text(&item.at, text);
        let entries = [
            ("source", text(source)),
            ("target", text(target)),
            ("permissions", text(permissions)),
        ];
        out.push(Node::map(&item.at, entries));
    }
    Ok(Node::new(&at, Value::List(out)))
}

/// Normalizes a health check's `test`; a string is a shell command.
pub fn health_test(node: Node, path: &str) -> Result<Node, ComposeError> {
    if let Some(text) = node.as_text() {
        let words = ["CMD-SHELL".to_owned(), text.to_owned()];
        return Ok(Node::texts(&node.at, words));
    }
    texts(node, path)
}
