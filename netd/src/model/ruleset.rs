//! The content of netd's nftables tables in one namespace, in a form that compares desired with actual state.
//!
//! Pure. A rule cannot be edited in place, so it is identified by a fingerprint that netd stores as its comment.

use std::collections::BTreeMap;

use crate::names::digest;
use crate::nft::{Datum, Edit, Expr, Family, Policy};

/// netd's tables in a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ruleset {
    pub(crate) tables: BTreeMap<Family, TableContent>,
    /// Whether a table of another program filters or translates forwarded packets.
    pub(crate) foreign_forwarding: bool,
    /// Whether another program may drop incoming IPv4 packets.
    pub(crate) foreign_input: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TableContent {
    /// A dormant table sees no packets.
    pub(crate) dormant: bool,
    pub(crate) chains: BTreeMap<String, ChainContent>,
    /// By map and key.
    pub(crate) elements: BTreeMap<(String, Vec<u8>), Datum>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ChainContent {
    /// The priority and policy of a base chain.
    pub(crate) base: Option<(i32, Policy)>,
    /// The user data of each rule, in order.
    pub(crate) rules: Vec<Vec<u8>>,
}

/// Returns the user data of a rule: a comment in the format of the `nft` tool.
pub(crate) fn fingerprint(rule: &[Expr]) -> Vec<u8> {
    let text = format!("{:016x}\0", digest(&format!("{rule:?}")));
    // The type of a comment, and the length of the text.
    [0, 17].into_iter().chain(text.bytes()).collect()
}

impl Ruleset {
    /// Returns the content after edits that write tables in full.
    pub(crate) fn of(edits: &[Edit]) -> Self {
        let mut ruleset = Self::default();
        edits.iter().for_each(|edit| ruleset.edit(edit));
        ruleset
    }

    pub(crate) fn edit(&mut self, edit: &Edit) {
        let tables = &mut self.tables;
        match edit {
            Edit::AddTable(table) | Edit::HoldTable(table) => {
                tables.entry(table.family).or_default();
            }
            Edit::DropTable(table) => drop(tables.remove(&table.family)),
            Edit::AddChain { table, name, base } => {
                let chains = &mut tables.entry(table.family).or_default().chains;
                chains.entry(name.clone()).or_default().base =
                    base.as_ref().map(|base| (base.priority, base.policy));
            }
            Edit::AddRule { table, chain, rule } => {
                let chains = &mut tables.entry(table.family).or_default().chains;
                let rules = &mut chains.entry(chain.clone()).or_default().rules;
                rules.push(fingerprint(rule));
            }
            Edit::PutElement {
                table,
                map,
                key,
                value,
            } => {
                let elements = &mut tables.entry(table.family).or_default().elements;
                elements.insert(((*map).to_owned(), key.clone()), value.clone());
            }
            Edit::DropElement { table, map, key } => {
                let elements = &mut tables.entry(table.family).or_default().elements;
                elements.remove(&((*map).to_owned(), key.clone()));
            }
            Edit::AddMap { .. } => {}
        }
    }

    /// Returns whether it has the tables of `desired`. Additional regular chains do not count: no packet reaches them.
    pub(crate) fn has(&self, desired: &Self) -> bool {
        desired.tables.iter().all(|(family, desired)| {
            self.tables.get(family).is_some_and(|actual| {
                let same = |(name, chain)| actual.chains.get(name) == Some(chain);
                let known = |(name, chain): (&String, &ChainContent)| {
                    chain.base.is_none() || desired.chains.contains_key(name)
                };
                !actual.dormant
                    && actual.elements == desired.elements
                    && desired.chains.iter().all(same)
                    && actual.chains.iter().all(known)
            })
        })
    }
}
