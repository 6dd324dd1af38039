//! A node in the format of Docker's API.

use anyhow::Context;
use serde_json::Value;
use skep_proto::node::Node;
use skep_proto::wire;

use crate::model::{self, given, to_json};
use crate::service::generic;
use crate::values::rfc3339;

/// Converts a node entry.
///
/// # Errors
/// Fails if the entry is malformed.
pub fn node(entry: &wire::NodeEntry) -> anyhow::Result<Value> {
    let it = Node::try_from(entry.node.clone().context("the response has no node")?)?;
    let manager = it.manager.map(|manager| model::ManagerStatus {
        leader: entry.leader,
        reachability: if entry.reachable {
            "reachable"
        } else {
            "unreachable"
        },
        address: manager.address.to_string(),
    });
    let described = it.description;
    let memory = described.usable_memory();
    Ok(to_json(&model::Node {
        id: it.id.to_string(),
        version: it.version.into(),
        created: rfc3339(it.created),
        spec: model::NodeSpec {
            name: given(it.spec.name),
            labels: it.spec.labels,
            role: it.spec.role.to_string(),
            availability: it.spec.availability.to_string(),
        },
        description: model::NodeDescription {
            hostname: described.hostname,
            platform: model::Platform {
                arch: described.arch,
                os: described.os,
            },
            resources: model::Resources {
                nano_cpus: described.resources.nano_cpus,
                memory,
                generic: given(described.generic).as_ref().map(generic),
            },
            engine: model::Engine {
                version: described.engine,
                labels: described.labels,
            },
        },
        status: model::NodeStatus {
            state: it.status.state.to_string(),
            message: it.status.message,
            address: it.address.to_string(),
        },
        manager,
    }))
}
