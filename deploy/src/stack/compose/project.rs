//! The last steps of loading: profiles, the default network and reference checks. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::network::Predefined;
use skep_proto::option::ROUTE;
use skep_proto::route::Route;

use super::keys;
use super::order::order;
use super::service_files::{ServiceFiles, is_optional};
use super::tree::{Entry, Map, Node, Value};
use crate::stack::location::{ComposeError, SourceLocation, nearest};

/// The network for services that specify none.
pub const DEFAULT: &str = "default";

/// Finishes a merged project.
///
/// # Errors
/// Fails on a reference to something undefined.
pub fn finish(
    mut root: Node,
    profiles: &BTreeSet<String>,
    files: &ServiceFiles<'_>,
    warnings: &mut Vec<String>,
) -> Result<Node, ComposeError> {
    warnings.extend(version(&root));
    let at = root.at.clone();
    let Value::Map(map) = &mut root.value else {
        return Err(root.unlike("the file", "a map"));
    };
    map.remove("version");
    map.retain(|_, entry| !entry.node.is_null() && !entry.node.as_map().is_some_and(Map::is_empty));
    let Some(Value::Map(services)) = map.get_mut("services").map(|entry| &mut entry.node.value)
    else {
        return Err(ComposeError::new(&at, "there are no services"));
    };
    let all: BTreeSet<String> = services.keys().cloned().collect();
    select(services, profiles);
    if services.is_empty() {
        let text = "every service has a profile and none of the profiles is enabled; use --profile";
        return Err(ComposeError::new(&at, text));
    }
    for (name, entry) in services.iter_mut() {
        let at = entry.at.clone();
        service_name(name, &at)?;
        if let Value::Map(service) = &mut entry.node.value {
            files.read(service, name, warnings)?;
            warnings.extend(empty_values(service, name, &files.around.variables));
            add_default_network(service, &at);
        }
        remove_nulls(&mut entry.node);
    }
    dependencies(services, &all, warnings)?;
    let services = services.clone();
    references(map, &services)?;
    remove_nulls(&mut root);
    keys::refuse(&mut root)?;
    Ok(root)
}

/// A key without a value counts as absent.
fn remove_nulls(node: &mut Node) {
    match &mut node.value {
        Value::Map(map) => {
            map.retain(|_, entry| !entry.node.is_null());
            for entry in map.values_mut() {
                remove_nulls(&mut entry.node);
            }
        }
        Value::List(list) => list.iter_mut().for_each(remove_nulls),
        Value::Null | Value::Text { .. } => {}
    }
}

fn version(root: &Node) -> Option<String> {
    let node = root.get("version")?;
    let text = node
        .as_text()
        .filter(|text| !text.starts_with(['2', '3']))?;
    Some(format!(
        "{}: version \"{text}\" is not known and is ignored",
        node.at
    ))
}

fn service_name(name: &str, at: &SourceLocation) -> Result<(), ComposeError> {
    let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    // The stack's name comes before it.
    if name.chars().all(good) && name.ends_with(|c: char| c.is_ascii_alphanumeric()) {
        return Ok(());
    }
    Err(ComposeError::new(
        at,
        format!(
            "services: \"{name}\" may contain only letters, digits, \"-\", \"_\" and \".\", and must end with a \
             letter or digit"
        ),
    ))
}

/// Keeps the services that have no profile or an enabled one.
fn select(services: &mut Map, enabled: &BTreeSet<String>) {
    services.retain(|_, entry| {
        let service = entry.node.as_map_mut();
        let Some(profiles) = service.and_then(|service| service.remove("profiles")) else {
            return true;
        };
        let profiles = profiles.node.as_list().unwrap_or_default();
        let mut names = profiles.iter().filter_map(Node::as_text);
        profiles.is_empty() || enabled.contains("*") || names.any(|name| enabled.contains(name))
    });
}

/// `docker stack` takes an empty variable from the caller's environment, as it does one without a value.
fn empty_values(service: &Map, name: &str, outside: &BTreeMap<String, String>) -> Option<String> {
    let environment = &service.get("environment")?.node;
    let variables = environment.as_map()?.iter();
    let empty = variables
        .filter(|(_, entry)| entry.node.as_text() == Some(""))
        .map(|(name, _)| name.as_str());
    let set: Vec<&str> = empty
        .filter(|name| outside.get(*name).is_some_and(|value| !value.is_empty()))
        .collect();
    (!set.is_empty()).then(|| format!(
        "{}: services.{name}.environment: these stay empty, as in Compose; docker stack would take them from your \
         environment: {}",
        environment.at,
        set.join(", ")
    ))
}

fn add_default_network(service: &mut Map, at: &SourceLocation) {
    let mode = service
        .get("network_mode")
        .and_then(|entry| entry.node.as_text());
    // `networks: {}` stays: it is how an imported service without a network is written.
    let networks = service.get("networks");
    if networks.is_none_or(|entry| entry.node.is_null())
        && mode.and_then(Predefined::named).is_none()
    {
        let empty = Node::new(at, Value::Map(Map::new()));
        let node = Node::map(at, [(DEFAULT, empty)]);
        service.insert("networks".into(), Entry::new(node));
    }
}

/// Drops the dependencies that cannot be waited for, with a warning: `docker stack` ignores `depends_on`.
fn dependencies(
    services: &mut Map,
    all: &BTreeSet<String>,
    warnings: &mut Vec<String>,
) -> Result<(), ComposeError> {
    let active: BTreeSet<String> = services.keys().cloned().collect();
    let mut waits = BTreeMap::new();
    for (name, entry) in services.iter_mut() {
        let Value::Map(service) = &mut entry.node.value else {
            continue;
        };
        let Some(entry) = service.get_mut("depends_on") else {
            waits.insert(name.clone(), Vec::new());
            continue;
        };
        let Value::Map(map) = &mut entry.node.value else {
            continue;
        };
        for (other, entry) in map.iter() {
            let path = format!("services.{name}.depends_on");
            let optional = is_optional(&entry.node, &format!("{path}.{other}"))?;
            if active.contains(other) {
                continue;
            }
            if optional {
                let text = format!(
                    "services.{name}: optional dependency {other} is not available; it does not wait for it"
                );
                warnings.push(text);
                continue;
            }
            if all.contains(other) {
                let text = format!("{path}: service \"{other}\" has a profile that is not enabled");
                return Err(ComposeError::new(&entry.at, text));
            }
            let near = nearest(other, active.iter().map(String::as_str));
            warnings.push(format!(
                "{}: {path}: there is no service \"{other}\", so it is not waited for{near}",
                entry.at
            ));
        }
        map.retain(|other, _| active.contains(other));
        waits.insert(name.clone(), map.keys().cloned().collect());
    }
    while let Err(circle) = order(&waits) {
        let [.., name, _] = &circle[..] else { break };
        waits.insert(name.clone(), Vec::new());
        if let Some(Value::Map(service)) = services.get_mut(name).map(|entry| &mut entry.node.value)
            && let Some(entry) = service.remove("depends_on")
        {
            warnings.push(format!(
                "{}: services.{name}.depends_on is ignored, since services wait for each other: {}",
                entry.at,
                circle.join(" → ")
            ));
        }
    }
    Ok(())
}

/// Checks that the networks, volumes, secrets and configs that services use are defined, and removes the unused ones.
fn references(root: &mut Map, services: &Map) -> Result<(), ComposeError> {
    for section in ["networks", "volumes", "secrets", "configs"] {
        let mut used = BTreeMap::new();
        for (name, entry) in services {
            for (target, at) in uses(&entry.node, section) {
                used.entry(target).or_insert((name.clone(), at));
            }
        }
        if section == "networks" && used.contains_key(DEFAULT) {
            let (_, at) = &used[DEFAULT];
            let empty = || Node::new(at, Value::Map(Map::new()));
            let entry = root
                .entry(section.into())
                .or_insert_with(|| Entry::new(empty()));
            if let Value::Map(map) = &mut entry.node.value {
                map.entry(DEFAULT.into())
                    .or_insert_with(|| Entry::new(empty()));
            }
        }
        let defined = root.get(section).and_then(|entry| entry.node.as_map());
        for (target, (service, at)) in &used {
            if !defined.is_some_and(|map| map.contains_key(target)) {
                let names = defined.into_iter().flat_map(Map::keys).map(String::as_str);
                return Err(ComposeError::new(
                    at,
                    format!(
                        "services.{service}.{section}: \"{target}\" is not defined under {section}{}",
                        nearest(target, names)
                    ),
                ));
            }
        }
        if let Some(Value::Map(map)) = root.get_mut(section).map(|entry| &mut entry.node.value) {
            let routes = services.values().filter(|_| section == "secrets");
            let routes = Vec::from_iter(routes.flat_map(|service| routes_of(&service.node)));
            let routed = BTreeSet::from_iter(routes.iter().flat_map(Route::secrets));
            map.retain(|name, _| used.contains_key(name) || routed.contains(name));
            if map.is_empty() {
                root.remove(section);
            }
        }
    }
    Ok(())
}

/// Returns the routes under a service's `x-skep`. The conversion reports those that are invalid.
fn routes_of(service: &Node) -> Vec<Route> {
    let Some(node) = service
        .get("x-skep")
        .and_then(|options| options.get(ROUTE.key))
    else {
        return Vec::new();
    };
    let items = node.as_list().unwrap_or(std::slice::from_ref(node)).iter();
    let lists = items.filter_map(|item| Route::list(&super::route::route_text(item).ok()?).ok());
    lists.flatten().collect()
}

/// Returns the entries of a section that a service uses, with the location of each reference.
fn uses(service: &Node, section: &str) -> Vec<(String, SourceLocation)> {
    let Some(node) = service.get(section) else {
        return Vec::new();
    };
    if let Some(map) = node.as_map() {
        let used = map
            .iter()
            .map(|(name, entry)| (name.clone(), entry.at.clone()));
        return used.collect();
    }
    let items = node.as_list().unwrap_or_default().iter();
    let used = items.filter(|item| {
        let kind = item.get("type").and_then(Node::as_text);
        section != "volumes" || kind == Some("volume")
    });
    used.filter_map(|item| {
        let source = item.get("source")?;
        let name = source
            .as_text()
            .filter(|name| !name.is_empty() || section != "volumes")?;
        Some((name.to_owned(), source.at.clone()))
    })
    .collect()
}
