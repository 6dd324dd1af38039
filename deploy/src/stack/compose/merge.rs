//! Merges a later compose file onto an earlier one. Pure.
//!
//! Maps merge by key and lists are appended. Commands and health tests are replaced; ports, mounts, secrets and configs
//! are matched by their target. Source: Compose Specification, "Merge and override".

use super::tree::{Map, Node, Value};

/// Merges `over` onto `base`; both are in long form.
pub fn merge(base: Node, over: Node) -> Node {
    join(base, over, &mut Vec::new())
}

/// Merges a service onto the service that it extends.
pub fn merge_service(base: Node, over: Node) -> Node {
    let mut path = vec!["services".to_owned(), "extended".to_owned()];
    join(base, over, &mut path)
}

fn join(base: Node, over: Node, path: &mut Vec<String>) -> Node {
    let rule = rule(path);
    let value = match (base.value, over.value) {
        // A null keeps the base value, except for a variable: there it means "take it from the environment".
        (base, Value::Null) if rule != Rule::Replace => base,
        (Value::Map(base), Value::Map(over)) if rule != Rule::Replace => {
            if rule == Rule::Driver && drivers_differ(&base, &over) {
                Value::Map(over)
            } else {
                Value::Map(join_maps(base, over, path))
            }
        }
        (Value::List(base), Value::List(over)) => match rule {
            Rule::Replace => Value::List(over),
            Rule::By(keys) => Value::List(join_by(base, over, |node| texts_of(node, keys))),
            Rule::Port => Value::List(join_by(base, over, port_key)),
            Rule::File(folder) => Value::List(join_by(base, over, |node| shown(node, folder))),
            Rule::Set => Value::List(join_set(base, over)),
            Rule::Natural | Rule::Driver => Value::List(base.into_iter().chain(over).collect()),
        },
        (_, over) => over,
    };
    Node::new(&over.at, value)
}

fn join_maps(base: Map, over: Map, path: &mut Vec<String>) -> Map {
    let mut out = base;
    for (key, mut entry) in over {
        if let Some(before) = out.remove(&key) {
            path.push(key.clone());
            entry.node = join(before.node, entry.node, path);
            path.pop();
        }
        out.insert(key, entry);
    }
    out
}

fn drivers_differ(base: &Map, over: &Map) -> bool {
    let driver = |map: &Map| {
        let driver = map.get("driver").and_then(|entry| entry.node.as_text());
        driver.map(str::to_owned)
    };
    driver(over).is_some_and(|over| driver(base).is_some_and(|base| base != over))
}

/// Merges lists; an item replaces one with the same target entirely, so options that it omits, such as `ro`, are
/// dropped.
fn join_by<T: PartialEq>(
    base: Vec<Node>,
    over: Vec<Node>,
    place: impl Fn(&Node) -> T,
) -> Vec<Node> {
    let mut out = base;
    for node in over {
        match out.iter_mut().find(|before| place(before) == place(&node)) {
            Some(before) => *before = node,
            None => out.push(node),
        }
    }
    out
}

fn texts_of(node: &Node, keys: &[&str]) -> Vec<Option<String>> {
    // A short form stays if it has a variable. Its last path is its target.
    if let Some(short) = node.as_text() {
        let target = short.rsplit(':').find(|part| part.starts_with('/'));
        return vec![Some(target.unwrap_or(short).to_owned())];
    }
    let text = |key: &&str| node.get(key).and_then(Node::as_text).map(str::to_owned);
    keys.iter().map(text).collect()
}

fn port_key(node: &Node) -> Vec<Option<String>> {
    let published = node.get("published").and_then(Node::as_text);
    match published.filter(|port| !matches!(*port, "" | "0")) {
        Some(_) => texts_of(node, &["host_ip", "published", "protocol"]),
        None => texts_of(node, &["host_ip", "target", "published", "protocol"]),
    }
}

/// Returns the path of a secret or config in the container.
fn shown(node: &Node, folder: &str) -> String {
    let text = |key| node.get(key).and_then(Node::as_text);
    let name = text("target")
        .or_else(|| text("source"))
        .unwrap_or_default();
    if name.starts_with('/') {
        return name.to_owned();
    }
    format!("{folder}{name}")
}

/// Returns whether two nodes are equal, ignoring their source locations.
pub fn same(one: &Node, other: &Node) -> bool {
    match (&one.value, &other.value) {
        (Value::Map(one), Value::Map(other)) => {
            let keys = one.keys().eq(other.keys());
            keys && one
                .values()
                .zip(other.values())
                .all(|(one, other)| same(&one.node, &other.node))
        }
        (Value::List(one), Value::List(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| same(one, other))
        }
        (Value::Text { text: one, .. }, Value::Text { text: other, .. }) => one == other,
        (one, other) => one == other,
    }
}

fn join_set(base: Vec<Node>, over: Vec<Node>) -> Vec<Node> {
    let mut out = base;
    for node in over {
        if !out.iter().any(|before| same(before, &node)) {
            out.push(node);
        }
    }
    out
}

/// How the values at a path are merged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule {
    /// Maps merge by key; lists are appended.
    Natural,
    /// The later value replaces the earlier one.
    Replace,
    /// A list of maps that are identified by these keys.
    By(&'static [&'static str]),
    /// A list of ports. Two cannot share a published port, so only one without that is identified by its target.
    Port,
    /// A list of files identified by their target path; a relative target is in this directory.
    File(&'static str),
    /// A list without duplicates.
    Set,
    /// Merged as a map if both have the same driver, otherwise replaced.
    Driver,
}

fn rule(path: &[String]) -> Rule {
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let rest = match &path[..] {
        ["services", _, rest @ ..] => rest,
        ["networks", _, "ipam", "config"] => return Rule::Replace,
        _ => return Rule::Natural,
    };
    match rest {
        ["command" | "entrypoint"]
        | ["healthcheck", "test"]
        | ["environment", _]
        | ["build", "args", _] => Rule::Replace,
        ["ports"] => Rule::Port,
        ["volumes"] => Rule::By(&["target"]),
        ["secrets"] => Rule::File("/run/secrets/"),
        ["configs"] => Rule::File("/"),
        ["devices"] => Rule::By(&["target"]),
        ["logging"] => Rule::Driver,
        [
            "cap_add" | "cap_drop" | "dns" | "dns_opt" | "dns_search" | "group_add" | "profiles"
            | "security_opt" | "tmpfs",
        ]
        | ["post_start" | "pre_stop"]
        | ["deploy", "placement" | "resources", ..]
        | ["networks", _, "aliases"]
        | ["build", "cache_from" | "tags"]
        | ["extra_hosts", _] => Rule::Set,
        _ => Rule::Natural,
    }
}
