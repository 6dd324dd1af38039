//! Long forms of ports. Pure.

use skep_proto::port::{self, ParsedPort};

use super::PathBase;
use crate::stack::compose::budget::{Budget, Extent, VALUE};
use crate::stack::compose::tree::{Map, Node, Value};
use crate::stack::location::ComposeError;

/// Values and keys in the long form of a port.
const LONG_FORM: usize = 10;

/// Charges what the ranges of a file's ports expand to, before they are expanded.
pub fn charge_ports(file: &Node, budget: &Budget) -> Result<(), ComposeError> {
    let services = file.get("services").and_then(Node::as_map);
    let services = services.into_iter().flat_map(Map::values);
    let lists = services.filter_map(|service| service.node.get("ports")?.as_list());
    for item in lists.flatten() {
        let text = item.get("published").unwrap_or(item).as_text();
        let count = port::count(text.unwrap_or_default());
        let each = LONG_FORM * VALUE + Extent::of(item).bytes;
        budget.charge(&item.at, count.saturating_mul(each))?;
    }
    Ok(())
}

/// Normalizes `ports` to a list of maps with one target port each.
pub fn all(node: Node, path: &str, base: &PathBase) -> Result<Node, ComposeError> {
    let at = node.at.clone();
    let Value::List(list) = node.value else {
        return Err(node.unlike(path, "a list of ports"));
    };
    let mut out = Vec::new();
    for item in list {
        let first = out.len();
        match &item.value {
            _ if base.is_unresolved(&item) => out.push(item.clone()),
            Value::Text { text, .. } => {
                let ports = port::ports(text).map_err(|reason| {
                    ComposeError::new(&item.at, format!("{path}: \"{text}\" {reason}"))
                })?;
                out.extend(ports.iter().map(|port| written(port, &item)));
            }
            Value::Map(map) => out.extend(each_published(long(&item, map, path)?)),
            _ => return Err(item.unlike(path, "a port")),
        }
        let target = |at: usize| out.get(at)?.get("target")?.as_text();
        if target(first + 1).is_some_and(|next| Some(next) == target(first)) {
            base.warn(
                &item,
                path,
                "every port of the range is published, as in docker stack; Compose would pick one",
            );
        }
    }
    Ok(Node::new(&at, Value::List(out)))
}

/// Expands a range in `published`. An invalid one is reported when the port is converted.
fn each_published(port: Node) -> Vec<Node> {
    let range = port.get("published").and_then(Node::as_text);
    let ports = range
        .filter(|text| text.contains('-') && !text.contains([':', '/']))
        .and_then(|range| port::ports(range).ok());
    let (Some(ports), Some(map)) = (ports, port.as_map()) else {
        return vec![port];
    };
    let each = ports.iter().map(|one| {
        let mut map = map.clone();
        let published = Node::text(&port.at, one.target.to_string());
        map.insert("published".to_owned(), super::Entry::new(published));
        Node::new(&port.at, Value::Map(map))
    });
    each.collect()
}

fn long(item: &Node, map: &Map, path: &str) -> Result<Node, ComposeError> {
    let mut map = map.clone();
    if !map.contains_key("target") {
        let text = format!("{path}: target is missing: the port inside the container");
        return Err(ComposeError::new(&item.at, text));
    }
    for (key, default) in [("protocol", "tcp"), ("mode", "ingress")] {
        map.entry(key.to_owned())
            .or_insert_with(|| super::Entry::new(Node::text(&item.at, default)));
    }
    for (key, entry) in &mut map {
        if let Value::Text { quoted, .. } = &mut entry.node.value {
            *quoted = key != "target";
        }
    }
    Ok(Node::new(&item.at, Value::Map(map)))
}

fn written(port: &ParsedPort, item: &Node) -> Node {
    let text = |text: &str| Node::text(&item.at, text);
    let mut entries = vec![
        ("target", Node::plain(&item.at, port.target)),
        ("protocol", text(&port.protocol)),
        ("mode", text("ingress")),
    ];
    let published = port.published.map(|published| published.to_string());
    entries.extend(published.map(|published| ("published", text(&published))));
    let address = port.address.as_ref();
    entries.extend(address.map(|address| ("host_ip", text(address))));
    Node::map(&item.at, entries)
}
