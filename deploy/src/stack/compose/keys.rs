//! Checks the keys of a compose file: each is supported, ignored, refused or unknown. Pure.
//!
//! The names are those of the Compose Specification and of schema 3.x.

mod refused;
mod table;

use refused::Refused;

use super::tree::{Map, MergeTag, Node, Value};
use crate::stack::location::{ComposeError, nearest};

/// The keys that a map may have.
pub struct MapSchema {
    /// The supported keys, with the schema of their values.
    applies: &'static [(&'static str, ValueSchema)],
    /// Keys that the specification defines but that do not apply to a cluster.
    ignored: &'static [&'static str],
    /// Keys that change what runs, and that cannot be applied.
    refused: &'static [Refused],
}

/// The schema of a key's value.
pub enum ValueSchema {
    /// Any value; it is validated where it is used.
    Value,
    /// A map with this schema.
    Map(&'static MapSchema),
    /// A map from names to maps with this schema.
    Named(&'static MapSchema),
    /// A list of maps with this schema.
    Listed(&'static MapSchema),
}

/// Removes the ignored keys, except those in `kept`, and returns their paths.
///
/// # Errors
/// Fails at the first unknown key, suggesting the nearest known one.
pub fn check(root: &mut Node, kept: &[&str]) -> Result<Vec<String>, ComposeError> {
    let mut ignored = Vec::new();
    walk(root, &table::FILE, "", &mut |map, shape, path| {
        known(map, shape, path)?;
        map.retain(|key, entry| {
            let drop = shape.ignored.contains(&key.as_str()) && !kept.contains(&key.as_str());
            if drop && entry.node.mark != MergeTag::Reset {
                ignored.push(join(path, key));
            }
            !drop
        });
        Ok(())
    })?;
    Ok(ignored)
}

/// Checks a merged project for refused keys. One that a later file resets, or that only a disabled service has, is gone by
/// then.
///
/// # Errors
/// Fails at the first such key, with the edit.
pub fn refuse(root: &mut Node) -> Result<(), ComposeError> {
    walk(root, &table::FILE, "", &mut |map, shape, path| {
        for refused in shape.refused {
            if let Some(entry) = map.remove(refused.key)
                && refused.has_effect(&entry.node)
            {
                let path = join(path, refused.key);
                let text = format!("{path} is not supported: {}", refused.advice);
                return Err(ComposeError::new(&entry.at, text));
            }
        }
        Ok(())
    })
}

/// Gets a map with its schema and its path.
type Visitor<'a> = dyn FnMut(&mut Map, &'static MapSchema, &str) -> Result<(), ComposeError> + 'a;

fn walk(
    node: &mut Node,
    shape: &'static MapSchema,
    path: &str,
    visit: &mut Visitor<'_>,
) -> Result<(), ComposeError> {
    // Short forms are validated where they are used.
    let Value::Map(map) = &mut node.value else {
        return Ok(());
    };
    visit(map, shape, path)?;
    for (key, below) in shape.applies {
        let Some(entry) = map.get_mut(*key) else {
            continue;
        };
        let path = join(path, key);
        match (below, &mut entry.node.value) {
            (ValueSchema::Map(shape), Value::Map(_)) => walk(&mut entry.node, shape, &path, visit)?,
            (ValueSchema::Named(shape), Value::Map(named)) => {
                for (name, entry) in named {
                    if name.starts_with("x-") && path != "services" {
                        continue;
                    }
                    walk(&mut entry.node, shape, &join(&path, name), visit)?;
                }
            }
            (ValueSchema::Listed(shape), Value::List(list)) => {
                for node in list {
                    walk(node, shape, &path, visit)?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

fn known(map: &Map, shape: &'static MapSchema, path: &str) -> Result<(), ComposeError> {
    let names = || {
        let applies = shape.applies.iter().map(|(name, _)| *name);
        let refused = shape.refused.iter().map(|refused| refused.key);
        applies.chain(shape.ignored.iter().copied()).chain(refused)
    };
    for (key, entry) in map {
        // Other tools own the other extensions, but a misplaced one of skep's would be silently without effect.
        let is_foreign = key.starts_with("x-") && key != "x-skep" && !path.contains("x-skep");
        if !is_foreign && !names().any(|name| name == key) {
            let place = if path.is_empty() {
                String::new()
            } else {
                format!("{path}: ")
            };
            let near = nearest(key, names());
            return Err(ComposeError::new(
                &entry.at,
                format!("{place}unknown key \"{key}\"{near}"),
            ));
        }
    }
    Ok(())
}

/// Returns the dotted path of `key` below `path`.
pub fn join(path: &str, key: &str) -> String {
    if path.is_empty() {
        key.to_owned()
    } else {
        format!("{path}.{key}")
    }
}
