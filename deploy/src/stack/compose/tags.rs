//! Applies `!reset` and `!override`. Pure.
//!
//! Both tags remove the value at their path from whatever the document is merged onto: earlier files, included files and
//! extended services. `!reset` also removes itself. They are taken out of a document before anything else changes it, so
//! they work at any depth, and no later step knows of them.

use std::collections::BTreeMap;

use super::tree::{Map, MergeTag, Node, Value};

/// The tagged paths below a map.
#[derive(Default, Debug)]
pub struct Tags {
    is_tagged: bool,
    below: BTreeMap<String, Tags>,
}

impl Tags {
    /// Takes the tags out of `node`, and removes the values with `!reset`.
    pub fn take(node: &mut Node) -> Self {
        let mut tags = Self {
            is_tagged: std::mem::take(&mut node.mark) != MergeTag::Merge,
            below: BTreeMap::new(),
        };

        match &mut node.value {
            Value::Map(map) => map.retain(|key, entry| {
                let is_reset = entry.node.mark == MergeTag::Reset;
                let below = Self::take(&mut entry.node);
                if below.is_tagged || !below.below.is_empty() {
                    clear_emptied_networks(key, &mut entry.node);
                    tags.below.insert(key.clone(), below);
                }
                !is_reset
            }),
            // An item has no path, so its tag removes nothing from another list.
            Value::List(list) => list.retain_mut(|item| {
                let is_reset = item.mark == MergeTag::Reset;
                Self::take(item);
                !is_reset
            }),
            Value::Null | Value::Text { .. } => {}
        }
        tags
    }

    /// Returns the tags within a service.
    pub fn of_service(&self, name: &str) -> Option<&Self> {
        self.below.get("services")?.below.get(name)
    }

    /// Removes the values at the tagged paths from `base`.
    pub fn remove_from(&self, base: &mut Node) {
        let Value::Map(map) = &mut base.value else {
            return;
        };
        for (key, tags) in &self.below {
            if tags.is_tagged {
                map.remove(key);
            } else if let Some(entry) = map.get_mut(key) {
                tags.remove_from(&mut entry.node);
                clear_emptied_networks(key, &mut entry.node);
            }
        }
    }
}

/// A service that loses its last network to a tag gets the default one, whereas `networks: {}` would give it none.
fn clear_emptied_networks(key: &str, node: &mut Node) {
    if key == "networks" && node.as_map().is_some_and(Map::is_empty) {
        node.value = Value::Null;
    }
}
