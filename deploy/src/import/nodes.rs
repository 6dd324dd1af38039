//! The Swarm's nodes. The same machines may join the new cluster, where they get different ids. Pure.

use std::collections::BTreeMap;

use serde_json::Value;
use skep_docker::model::NodeSpec;

use super::notes::Notes;
use super::steps::{labelled, quoted};

/// The constraint key whose values are meaningless in another cluster.
const ID: &str = "node.id";

/// Host names and labels by id.
pub struct Nodes(BTreeMap<String, (String, BTreeMap<String, String>)>);

impl Nodes {
    /// Reads the nodes as listed by the API.
    pub fn read(nodes: &[Value]) -> Self {
        let nodes = nodes.iter().filter_map(|node| {
            let host = node["Description"]["Hostname"].as_str()?.to_owned();
            let labels = super::read::<NodeSpec>(&node["Spec"]).0.labels;
            Some((node["ID"].as_str()?.to_owned(), (host, labels)))
        });
        Self(nodes.collect())
    }

    /// Rewrites a `node.id` constraint to use the host name, so that it works in another cluster.
    pub fn constraint(&self, text: &str) -> Result<String, String> {
        let operator = ["==", "!="].into_iter().find(|sign| text.contains(sign));
        let split = operator.and_then(|sign| Some((sign, text.split_once(sign)?)));
        let Some((sign, (_, id))) = split.filter(|(_, (key, _))| key.trim() == ID) else {
            return Ok(text.to_owned());
        };
        match self.0.get(id.trim()) {
            Some((host, _)) => Ok(format!("node.hostname{sign}{host}")),
            None => Err(format!("{text}: there is no such node in the Swarm")),
        }
    }

    /// Notes the commands that set node labels, which a compose file cannot hold.
    pub fn tell_labels(&self, notes: &mut Notes) {
        for (host, labels) in self.0.values().filter(|(_, labels)| !labels.is_empty()) {
            let command = format!(
                "skep node update{} {}",
                labelled("--label-add", labels),
                quoted(host)
            );
            notes.first(format!("node {host} has labels: {command}"));
        }
    }
}
