//! The labels shown for a container. Pure.

use std::collections::BTreeMap;

use skep_proto::ids::NodeId;

use super::request::NAME;

/// Docker's label names and the skep labels that they map to.
const DOCKER: [(&str, &str); 4] = [
    ("com.docker.swarm.service.id", "skep.service"),
    ("com.docker.swarm.service.name", "skep.service.name"),
    ("com.docker.swarm.task.id", "skep.task"),
    ("com.docker.swarm.task.name", NAME),
];

/// Returns a container's labels, and Docker's names for those that identify its task and service.
pub(crate) fn with_docker_labels(own: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut all = own.clone();
    for (docker, ours) in DOCKER {
        if let Some(value) = own.get(ours) {
            all.insert(docker.to_owned(), value.clone());
        }
    }
    all
}

/// Returns a container's labels plus Docker's Swarm labels, which scripts use to find containers. They are derived on
/// demand, so containers started by an earlier release have them too.
pub(crate) fn shown(own: &BTreeMap<String, String>, node: NodeId) -> BTreeMap<String, String> {
    let mut shown = with_docker_labels(own);
    shown.insert("com.docker.swarm.node.id".to_owned(), node.to_string());
    shown.insert("com.docker.swarm.task".to_owned(), String::new());
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_has_the_docker_labels() {
        let own = [
            ("tier", "front"),
            ("skep.service", "s1"),
            ("skep.service.name", "web"),
            ("skep.task", "t1"),
            (NAME, "web.1.t1"),
        ];
        let own = own.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let node = NodeId::new(7);
        let shown = shown(&own.into(), node);
        for (name, value) in [
            ("tier", "front"),
            ("com.docker.swarm.service.id", "s1"),
            ("com.docker.swarm.service.name", "web"),
            ("com.docker.swarm.task.id", "t1"),
            ("com.docker.swarm.task.name", "web.1.t1"),
            ("com.docker.swarm.node.id", &node.to_string()),
        ] {
            assert_eq!(shown.get(name).map(String::as_str), Some(value), "{name}");
        }
    }
}
