//! Normalizes every key to its long form, so that merging and conversion handle only one syntax. Pure.

mod lists;
mod ports;
mod volumes;

pub use lists::complete_dependency;
pub use ports::charge_ports;

use std::cell::RefCell;
use std::path::{Component, Path, PathBuf};

use super::keys::join;
use super::tree::{Entry, Map, Node, Value};
use crate::stack::location::ComposeError;

/// The base for resolving the relative paths of a file, and the warnings about its short forms.
#[derive(Clone, Debug)]
pub struct PathBase {
    /// The absolute directory of the compose file.
    pub directory: PathBuf,
    /// The home directory that `~` expands to.
    pub home: Option<String>,
    /// Whether the file was not interpolated.
    pub keeps_variables: bool,
    /// The warnings so far.
    pub warnings: RefCell<Vec<String>>,
}

impl PathBase {
    /// Returns whether a short form must stay, because its long form depends on a variable.
    fn is_unresolved(&self, node: &Node) -> bool {
        self.keeps_variables && node.as_text().is_some_and(|text| text.contains('$'))
    }

    fn warn(&self, node: &Node, path: &str, text: &str) {
        self.warnings
            .borrow_mut()
            .push(format!("{}: {path}: {text}", node.at));
    }

    /// Returns `path` as an absolute path without `.` and `..`.
    pub fn absolute(&self, path: &str) -> String {
        if self.keeps_variables && path.starts_with('$') {
            return path.to_owned();
        }
        let home = self.home.as_deref().unwrap_or("~");
        let path = match path.strip_prefix('~') {
            Some("") => PathBuf::from(home),
            Some(rest) if rest.starts_with('/') => PathBuf::from(format!("{home}{rest}")),
            _ => self.directory.join(path),
        };
        let mut out = PathBuf::new();
        for part in path.components() {
            match part {
                Component::ParentDir => {
                    out.pop();
                }
                Component::CurDir => {}
                part => out.push(part),
            }
        }
        out.to_string_lossy().into_owned()
    }
}

/// Normalizes a file to long forms.
///
/// # Errors
/// Fails if a short form is invalid.
pub fn file(root: &mut Node, base: &PathBase) -> Result<(), ComposeError> {
    let Value::Map(map) = &mut root.value else {
        return Err(root.unlike("the file", "a map"));
    };
    for (section, each) in [
        ("services", service as Normalizer),
        ("networks", network),
        ("volumes", volume),
        ("secrets", filed),
        ("configs", filed),
    ] {
        let Some(entry) = map.get_mut(section) else {
            continue;
        };
        match &mut entry.node.value {
            Value::Null => {}
            Value::Map(named) => {
                for (name, entry) in named {
                    each(&mut entry.node, &join(section, name), base)?;
                }
            }
            _ => return Err(entry.node.unlike(section, "a map keyed by name")),
        }
    }
    Ok(())
}

type Normalizer = fn(&mut Node, &str, &PathBase) -> Result<(), ComposeError>;

fn service(node: &mut Node, path: &str, base: &PathBase) -> Result<(), ComposeError> {
    let map = named(node, path)?;
    program(map, path, base)?;
    for key in ["post_start", "pre_stop"] {
        change(map, key, path, |node, path| hooks(node, path, base))?;
    }
    for key in ["labels", "sysctls"] {
        change(map, key, path, lists::table)?;
    }
    for key in [
        "dns",
        "dns_opt",
        "dns_search",
        "tmpfs",
        "group_add",
        "cap_add",
        "cap_drop",
        "profiles",
    ] {
        change(map, key, path, lists::texts)?;
    }
    change(map, "security_opt", path, |node, path| {
        lists::security_options(node, path, base)
    })?;
    for key in ["env_file", "label_file"] {
        change(map, key, path, |node, path| {
            lists::env_files(node, path, base)
        })?;
    }
    change(map, "extends", path, |node, path| {
        lists::extends(node, path, base)
    })?;
    change(map, "build", path, |node, path| build(node, path, base))?;
    change(map, "depends_on", path, lists::dependencies)?;
    change(map, "networks", path, lists::networks)?;
    change(map, "ports", path, |node, path| {
        ports::all(node, path, base)
    })?;
    change(map, "volumes", path, |node, path| {
        volumes::all(node, path, base)
    })?;
    change(map, "secrets", path, lists::uses)?;
    change(map, "configs", path, lists::uses)?;
    change(map, "extra_hosts", path, lists::hosts)?;
    change(map, "ulimits", path, lists::ulimits)?;
    let devices = map.get("devices").and_then(|entry| entry.node.as_list());
    if !devices.is_some_and(|all| all.iter().any(|device| base.is_unresolved(device))) {
        change(map, "devices", path, lists::devices)?;
    }
    within(map, "healthcheck", path, |map, path| {
        change(map, "test", path, lists::health_test)
    })?;
    within(map, "logging", path, |map, path| {
        change(map, "options", path, lists::table)
    })?;
    within(map, "deploy", path, |map, path| {
        change(map, "labels", path, lists::table)
    })
}

/// Normalizes what a service and a hook both have.
fn program(map: &mut Map, path: &str, base: &PathBase) -> Result<(), ComposeError> {
    for key in ["command", "entrypoint"] {
        if !map
            .get(key)
            .is_some_and(|entry| base.is_unresolved(&entry.node))
        {
            change(map, key, path, lists::words)?;
        }
    }
    change(map, "environment", path, lists::variables)
}

fn hooks(mut node: Node, path: &str, base: &PathBase) -> Result<Node, ComposeError> {
    let Value::List(hooks) = &mut node.value else {
        return Err(node.unlike(path, "a list, as in [{command: warm-up}]"));
    };
    for hook in hooks {
        program(named(hook, path)?, path, base)?;
    }
    Ok(node)
}

fn build(mut node: Node, path: &str, base: &PathBase) -> Result<Node, ComposeError> {
    let at = node.at.clone();
    if node.as_text().is_some() {
        node = Node::map(&at, [("context", node)]);
    }
    let map = named(&mut node, path)?;
    change(map, "context", path, |node, path| match node.as_text() {
        Some(text) if text.contains("://") || text.starts_with("git@") => Ok(node),
        Some(text) => Ok(Node::text(&node.at, base.absolute(text))),
        None => Err(node.unlike(path, "a directory")),
    })?;
    change(map, "additional_contexts", path, |node, path| {
        let mut node = lists::table(node, path)?;
        for entry in named(&mut node, path)?.values_mut() {
            // An image, a service and a URL all have a colon.
            if let Some(text) = entry.node.as_text().filter(|text| !text.contains(':')) {
                entry.node = Node::text(&entry.node.at, base.absolute(text));
            }
        }
        Ok(node)
    })?;
    change(map, "args", path, lists::variables)?;
    change(map, "labels", path, lists::table)?;
    change(map, "secrets", path, lists::uses)?;
    Ok(node)
}

fn network(node: &mut Node, path: &str, _: &PathBase) -> Result<(), ComposeError> {
    let map = named(node, path)?;
    external(map, path)?;
    change(map, "driver_opts", path, lists::table)?;
    change(map, "labels", path, lists::table)
}

fn volume(node: &mut Node, path: &str, base: &PathBase) -> Result<(), ComposeError> {
    network(node, path, base)
}

fn filed(node: &mut Node, path: &str, base: &PathBase) -> Result<(), ComposeError> {
    let map = named(node, path)?;
    external(map, path)?;
    change(map, "labels", path, lists::table)?;
    change(map, "file", path, |node, path| match node.as_text() {
        Some(file) => Ok(Node::text(&node.at, base.absolute(file))),
        None => Err(node.unlike(path, "a file")),
    })
}

/// Returns the map of an entry that may be declared by its name alone.
fn named<'a>(node: &'a mut Node, path: &str) -> Result<&'a mut Map, ComposeError> {
    if node.is_null() {
        node.value = Value::Map(Map::new());
    }
    if node.as_map().is_none() {
        return Err(node.unlike(path, "a map"));
    }
    let Value::Map(map) = &mut node.value else {
        return Err(ComposeError::new(
            &node.at,
            format!("{path}: expected a map"),
        ));
    };
    Ok(map)
}

/// `external: {name: X}` is equivalent to `external: true` with `name: X`.
fn external(map: &mut Map, path: &str) -> Result<(), ComposeError> {
    let Some(entry) = map.get_mut("external") else {
        return Ok(());
    };
    let name = entry.node.get("name").cloned();
    if entry.node.as_map().is_some() {
        entry.node = Node::plain(&entry.node.at, "true");
    }
    let at = entry.at.clone();
    if let Some(name) = name
        && map.insert("name".into(), Entry::new(name)).is_some()
    {
        return Err(ComposeError::new(
            &at,
            format!("{path}: both name and external.name are set"),
        ));
    }
    Ok(())
}

/// Replaces a key's value if it is present and not null.
fn change(
    map: &mut Map,
    key: &str,
    path: &str,
    new: impl FnOnce(Node, &str) -> Result<Node, ComposeError>,
) -> Result<(), ComposeError> {
    let Some(entry) = map.get_mut(key) else {
        return Ok(());
    };
    if !entry.node.is_null() {
        entry.node = new(entry.node.clone(), &join(path, key))?;
    }
    Ok(())
}

/// Calls `next` on a key's map, if the key is present.
fn within(
    map: &mut Map,
    key: &str,
    path: &str,
    next: impl FnOnce(&mut Map, &str) -> Result<(), ComposeError>,
) -> Result<(), ComposeError> {
    let Some(entry) = map.get_mut(key) else {
        return Ok(());
    };
    let path = join(path, key);
    match &mut entry.node.value {
        Value::Map(map) => next(map, &path),
        Value::Null => Ok(()),
        _ => Err(entry.node.unlike(&path, "a map")),
    }
}

/// Returns the directory that contains `file`.
pub fn directory_of(file: &Path) -> PathBuf {
    file.parent().map_or_else(PathBuf::new, Path::to_path_buf)
}
