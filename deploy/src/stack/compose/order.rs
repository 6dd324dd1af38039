//! Topological sort of dependencies. Pure.

use std::collections::{BTreeMap, BTreeSet};

/// Sorts names so that each follows its dependencies, and otherwise by name. A dependency that is not a key is ignored.
///
/// # Errors
/// Returns the first cycle found, with its first name repeated at the end.
pub fn order(waits: &BTreeMap<String, Vec<String>>) -> Result<Vec<String>, Vec<String>> {
    let mut walk = Walk {
        waits,
        done: BTreeSet::new(),
        open: Vec::new(),
        order: Vec::new(),
    };
    for name in waits.keys() {
        walk.visit(name)?;
    }
    Ok(walk.order)
}

struct Walk<'a> {
    waits: &'a BTreeMap<String, Vec<String>>,
    done: BTreeSet<&'a str>,
    open: Vec<&'a str>,
    order: Vec<String>,
}

impl<'a> Walk<'a> {
    fn visit(&mut self, name: &'a str) -> Result<(), Vec<String>> {
        if self.done.contains(name) {
            return Ok(());
        }
        if let Some(at) = self.open.iter().position(|open| *open == name) {
            let circle = self.open.iter().skip(at).copied().chain([name]);
            return Err(circle.map(str::to_owned).collect());
        }
        let Some(waits) = self.waits.get(name) else {
            return Ok(());
        };
        self.open.push(name);
        for before in waits {
            self.visit(before)?;
        }
        self.open.pop();
        self.done.insert(name);
        self.order.push(name.to_owned());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waits(pairs: &[(&str, &[&str])]) -> BTreeMap<String, Vec<String>> {
        let owned = |(name, waits): &(&str, &[&str])| {
            let waits = waits.iter().map(ToString::to_string).collect();
            (name.to_string(), waits)
        };
        pairs.iter().map(owned).collect()
    }

    #[test]
    fn services_are_ordered_after_their_dependencies() {
        let waits = waits(&[("a", &["c"]), ("b", &[]), ("c", &["b", "gone"])]);
        assert_eq!(order(&waits).unwrap(), ["b", "c", "a"]);
    }

    #[test]
    fn a_dependency_cycle_is_named() {
        let waits = waits(&[("a", &["b"]), ("b", &["c"]), ("c", &["b"])]);
        assert_eq!(order(&waits).unwrap_err(), ["b", "c", "b"]);
    }
}
