//! Keeps an SSH context working when its host is lost: learns the cluster's managers, and tries them in turn.

use std::collections::BTreeMap;

use anyhow::Context;
use skep_proto::node::Node;

use super::ssh::Destination;
use super::store::ContextFile;

/// Returns the SSH destination of a node: the one that it was added with, or else its address with the user and the port of
/// `like`.
pub(crate) fn destination_of(
    node: &Node,
    machines: &BTreeMap<String, String>,
    like: &Destination,
) -> anyhow::Result<Destination> {
    match machines.get(&node.id.to_string()) {
        Some(text) => text.parse().context("the context is corrupt"),
        None => Ok(like.at(node.address)),
    }
}

/// Returns the machines to try if the context's host does not work. Any that it has added may have been promoted since.
pub(crate) fn alternatives(file: &ContextFile, host: &Destination) -> Vec<Destination> {
    let Some(known) = file
        .managers
        .as_ref()
        .filter(|known| !known.cluster.is_empty())
    else {
        return Vec::new();
    };
    // Without another manager, no machine has the cluster's state.
    let machines = file.machines.values();
    let machines = machines.filter(|_| !known.destinations.is_empty());

    let mut found: Vec<Destination> = Vec::new();
    for text in known.destinations.iter().chain(machines) {
        let destination = text.parse().ok();
        let destination = destination.filter(|other| other != host && !found.contains(other));
        found.extend(destination);
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::store::KnownManagers;

    #[test]
    fn managers_come_before_other_machines_and_each_is_tried_once() {
        let mut file = ContextFile {
            machines: [("1", "a"), ("2", "worker"), ("3", "c")]
                .map(|(id, host)| (id.to_owned(), host.to_owned()))
                .into(),
            ..ContextFile::default()
        };
        let host = "a".parse().unwrap();
        assert_eq!(alternatives(&file, &host), []);

        file.managers = Some(KnownManagers {
            cluster: "cluster".to_owned(),
            destinations: vec!["c".to_owned(), "me@192.0.2.4".to_owned()],
            time: 0,
        });
        let found = alternatives(&file, &host);
        let found = Vec::from_iter(found.iter().map(ToString::to_string));
        assert_eq!(found, ["c", "me@192.0.2.4", "worker"]);
    }
}
